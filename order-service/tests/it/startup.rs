//! A service restarts if it loses its database during startup.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mq_test_support::eventually;
use tokio::io::copy_bidirectional;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;

use crate::support::{DatabaseEngine, EmptyDatabase};

/// Connections that end at once, as those to a server that was killed.
const LOST: usize = 2;

#[tokio::test]
#[ignore = "needs MariaDB"]
async fn service_restarts_when_its_database_is_lost_during_startup() {
    let empty = EmptyDatabase::new(DatabaseEngine::MariaDb).await;
    let (address, socket) = empty.url.split_once("?socket=").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let before_it = directory.path().join("socket");
    let connections = Arc::new(AtomicUsize::new(0));
    tokio::spawn(lose_some(UnixListener::bind(&before_it).unwrap(), socket.to_owned(), connections.clone()));

    let cluster = crate::shop::cluster().await;
    let source = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    order_service::schemas::ORDERS.migrate(&source.connect().await).await.unwrap();
    let listen = crate::support::free_address();
    let mut service = Command::new(env!("CARGO_BIN_EXE_order-service"))
        .args(["analytics", "--listen", &listen.to_string(), "--source-url", &source.url])
        .args(["--database-url", &format!("{address}?socket={}", before_it.display())])
        .args(["--namesrv-addr", &cluster.name_servers(), "--session-key", "a key of more than sixteen bytes"])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let is_ready =
        async || shop_platform::http::http_client().get(format!("http://{listen}/readyz")).send().await.is_ok();
    eventually("the service is ready", async || {
        assert_eq!(service.try_wait().unwrap(), None, "the service ended");
        is_ready().await
    })
    .await;
    assert!(connections.load(Ordering::Relaxed) > LOST);
}

/// Forwards connections to the database, except for the first ones.
async fn lose_some(listener: UnixListener, database: String, connections: Arc<AtomicUsize>) {
    while let Ok((mut client, _)) = listener.accept().await {
        if connections.fetch_add(1, Ordering::Relaxed) >= LOST {
            let mut server = UnixStream::connect(&database).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    }
}
