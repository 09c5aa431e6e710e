//! The examples as programs of their own on a broker in this process, and the page that shows one of them.

use std::{fs::File, net::SocketAddr, process::Stdio, sync::Arc, time::Duration};

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, ReceivedMessage};
use mq_test_support::try_eventually;
use mq_testkit::{
    cluster::{Cluster, ClusterOptions},
    process::{example_binary, example_sources, free_ports, workspace},
};
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::{Child, Command},
};

use crate::producer::LONG;

/// Only a bug waits for it.
const TIMEOUT: Duration = Duration::from_secs(180);

/// A running example, killed when dropped.
struct ExampleProcess {
    child: Child,
    http: SocketAddr,
    directory: TempDir,
}

impl ExampleProcess {
    async fn start(name: &'static str, cluster: &Cluster) -> Self {
        let program = tokio::task::spawn_blocking(|| example_binary(name)).await.unwrap().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let [port] = free_ports().unwrap();
        let http = SocketAddr::from(([127, 0, 0, 1], port));
        let log = File::create(directory.path().join("log")).unwrap();
        let child = Command::new(program)
            .env("NAMESRV_ADDR", cluster.name_servers())
            .env("DATABASE_URL", url(&directory))
            .env("LISTEN", http.to_string())
            .current_dir(directory.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self { child, http, directory }
    }

    /// The status of a response; 0 while there is none.
    async fn request_status(&self, method: &str, path: &str) -> u16 {
        let asking = async {
            let mut stream = TcpStream::connect(self.http).await?;
            let request =
                format!("{method} {path} HTTP/1.1\r\nHost: it\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            std::io::Result::Ok(response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0))
        };
        asking.await.unwrap_or(0)
    }

    async fn until(&mut self, what: &str, mut holds: impl AsyncFnMut(&Self) -> bool) {
        let path = self.directory.path().join("log");
        let log = || std::fs::read_to_string(&path).unwrap_or_default();
        let waited = try_eventually(what, async || {
            assert_eq!(self.child.try_wait().unwrap(), None, "{what}: the example has ended\n{}", log());
            holds(self).await
        });
        waited.await.unwrap_or_else(|error| panic!("{error}\n{}", log()));
    }

    async fn count(&self, sql: &'static str) -> i64 {
        let pool = SqlitePool::connect(&url(&self.directory)).await.unwrap();
        let count = sqlx::query_scalar(sql).fetch_one(&pool).await.unwrap();
        pool.close().await;
        count
    }

    /// Sends a signal, given as an option of `kill`, and expects a successful exit.
    async fn stop(&mut self, signal: &str) {
        let id = self.child.id().expect("it runs").to_string();
        assert!(Command::new("kill").args([signal, &id]).status().await.unwrap().success());
        let ended = tokio::time::timeout(TIMEOUT, self.child.wait()).await.expect("an end").unwrap();
        assert!(ended.success(), "{ended}");
    }
}

fn url(directory: &TempDir) -> String {
    format!("sqlite://{}?mode=rwc", directory.path().join("shop.db").display())
}

/// Pays an order twice: once it is taken, once rejected, and there is one red packet. The example is ready when a GET of
/// `path` has this status.
async fn pays_once_and_issues_one_packet(name: &'static str, path: &str, status: u16) {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let mut shop = ExampleProcess::start(name, &cluster).await;
    shop.until("ready", async |shop| shop.request_status("GET", path).await == status).await;
    assert_eq!(shop.request_status("POST", "/orders/7/pay").await, 200);
    assert_eq!(shop.request_status("POST", "/orders/7/pay").await, 409);
    shop.until("a packet", async |shop| shop.count("SELECT count(*) FROM packets").await == 1).await;
    assert_eq!(shop.count("SELECT count(*) FROM payments").await, 1);
    shop.stop("-TERM").await;
    cluster.stop().await.unwrap();
}

/// The keys of the messages that some topics show.
pub(crate) struct PublishedKeys {
    keys: Arc<Mutex<Vec<String>>>,
    _reader: PushConsumer,
}

impl PublishedKeys {
    pub(crate) fn sorted_keys(&self) -> Vec<String> {
        let mut keys = self.keys.lock().clone();
        keys.sort();
        keys
    }
}

pub(crate) async fn published(name_servers: &str, topics: &[&str]) -> PublishedKeys {
    let keys: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = keys.clone();
    let reader = PushConsumer::builder(name_servers).group("reader").consume_from(ConsumeFrom::First);
    let reader = topics
        .iter()
        .fold(reader, |reader, topic| reader.subscribe(*topic, Filter::all()))
        .concurrent(move |batch: Vec<ReceivedMessage>| {
            seen.lock().extend(batch.iter().flat_map(|message| message.keys().map(str::to_owned).collect::<Vec<_>>()));
            std::future::ready(ConsumeAction::Ack)
        })
        .start()
        .await
        .unwrap();
    PublishedKeys { keys, _reader: reader }
}

#[test]
fn the_first_program_is_a_whole_service_that_is_compiled_here() {
    let read = |path| std::fs::read_to_string(workspace().join(path)).unwrap();
    let page = read("docs/develop/rust.md");
    // The page leaves out the file's comment, and its exception from this workspace's lints.
    let example: String = read("txn/txn-sdk/examples/axum_sqlx.rs")
        .split_inclusive('\n')
        .skip_while(|line| line.starts_with("//!") || line.starts_with("#![allow("))
        .collect();
    let shown = page.split("```rust\n").nth(1).and_then(|text| text.split("```").next()).unwrap();
    assert_eq!(shown, example, "the page's main.rs is txn/txn-sdk/examples/axum_sqlx.rs: copy it");
    let manifest = page.split("```toml\n").nth(1).and_then(|text| text.split("```").next()).unwrap();
    for used in ["anyhow", "axum", "sqlx", "tokio", "tracing-subscriber", "txn-sdk"] {
        assert!(manifest.contains(&format!("\n{used} = ")), "{used} is in the manifest");
    }
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow: it runs the examples"]
    async fn axum_sqlx_pays_once_and_issues_one_packet() {
        pays_once_and_issues_one_packet("axum_sqlx", "/", 404).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow: it runs the examples"]
    async fn axum_sea_orm_pays_once_and_issues_one_packet() {
        pays_once_and_issues_one_packet("axum_sea_orm", "/readyz", 200).await;
    }

    #[tokio::test]
    #[ignore = "slow: it runs the examples"]
    async fn each_concept_prints_the_output_that_its_file_shows() {
        let program = example_binary("concepts").unwrap();
        for file in std::fs::read_dir(example_sources().join("concepts")).unwrap() {
            let path = file.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            if name == "main" {
                continue;
            }
            let source = std::fs::read_to_string(&path).unwrap().replace("//! ", "");
            let shown = source.split("```text\n").nth(1).and_then(|text| text.split("```").next()).unwrap();
            let running = Command::new(&program).arg(name).kill_on_drop(true).output();
            let output = tokio::time::timeout(TIMEOUT, running).await.expect(name).unwrap();
            assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
            assert_eq!(String::from_utf8_lossy(&output.stdout), shown, "{name}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow: it runs the examples"]
    async fn outbox_takes_payments_while_the_broker_is_away() {
        let mut cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
        Producer::builder(cluster.name_servers())
            .send_timeout(LONG)
            .build()
            .await
            .unwrap()
            .send(Message::new("ORDER_PAID", r#"{"order":0}"#).key("order-0")) // the topic is there
            .await
            .unwrap();
        cluster.stop_broker().await.unwrap();
        let mut shop = ExampleProcess::start("outbox", &cluster).await;
        shop.until("ready", async |shop| shop.request_status("GET", "/readyz").await == 200).await;
        for (order, status) in [("/orders/1/pay", 200), ("/orders/2/pay", 200), ("/orders/1/pay", 409)] {
            assert_eq!(shop.request_status("POST", order).await, status, "{order}");
        }
        assert_eq!(shop.count("SELECT count(*) FROM checkback_outbox").await, 2);
        cluster.restart().await.unwrap();
        let paid = published(&cluster.name_servers(), &["ORDER_PAID"]).await;
        shop.until("relayed", async |_| paid.keys.lock().len() == 3).await;
        assert_eq!(paid.sorted_keys(), ["order-0", "order-1", "order-2"]);
        assert_eq!(
            (shop.request_status("GET", "/metrics").await, shop.count("SELECT count(*) FROM payments").await),
            (200, 2)
        );
        shop.stop("-INT").await;
        cluster.stop().await.unwrap();
    }
}
