//! Variables that hold a whole file, as those from a Secret of Kubernetes do. They end with its line break.

use std::process::Stdio;

use mq_test_support::eventually;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{ADMIN_HEADER, http_client};
use shop_platform::signature::Secret;
use tokio::process::Command;

use crate::shop::cluster;
use crate::support::free_address;

const SESSION_KEY: &str = "a key of more than sixteen bytes";
const ADMIN_TOKEN: &str = "a token of more than sixteen bytes";

#[tokio::test(flavor = "multi_thread")]
async fn service_works_when_its_variables_end_with_a_line_break() {
    let cluster = cluster().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("points.db");
    let listen = free_address();
    let mut service = Command::new(env!("CARGO_BIN_EXE_order-service"))
        .arg("points")
        .env("LISTEN", format!("{listen}\n"))
        .env("NAMESRV_ADDR", format!("{}\n", cluster.name_servers()))
        .env("DATABASE_URL", format!("sqlite://{}?mode=rwc\n", file.display()))
        .env("SESSION_KEY", format!("{SESSION_KEY}\n"))
        .env("ADMIN_TOKEN", format!("{ADMIN_TOKEN}\r\n"))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let get = |path: &str| http_client().get(format!("http://{listen}/{path}"));
    eventually("the service responds", async || {
        assert_eq!(service.try_wait().unwrap(), None, "the service ended");
        get("readyz").send().await.is_ok()
    })
    .await;
    assert!(file.exists());
    assert_eq!(get("points/totals").header(ADMIN_HEADER, ADMIN_TOKEN).send().await.unwrap().status(), 200);
    let session = AccessControl::new(Clock::system(), Secret::new(SESSION_KEY), None).session("ann");
    assert_eq!(get("points").bearer_auth(session.token).send().await.unwrap().status(), 200);
}
