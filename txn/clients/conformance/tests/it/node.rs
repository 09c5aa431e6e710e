//! The two programs of 0.1.0's guide for Node.js, which users have copied. They use `pg` and Apache's gRPC client.
//!
//! `txn/clients/conformance/releases/Makefile` installs them from the release, and runs this test.

use std::process::Command;

use mq_testkit::database::DatabaseKind;
use mq_testkit::process::service_directory;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::ServiceProcess;

use super::database::ServiceDatabase;
use super::deployment::Deployment;

const ORDER: &str = "order-7";

fn node(deployment: &Deployment, program: &str) -> Command {
    let mut node = Command::new("node");
    node.arg(service_directory("node").join(program));
    node.env("DATABASE_URL", &deployment.database.proxy().url);
    node.env("CHECKBACK_BROKER", &deployment.brokers);
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn released_programs_write_a_receipt() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, "").await;
    let directory = tempfile::tempdir().unwrap();
    // Neither the programs nor the relay name a producer group.
    let arguments = ["--database", &deployment.database.url, "--namesrv", &deployment.name_server, "--create-tables"];
    let mut relay = RelayProcess::new(directory.path(), &arguments).unwrap();
    relay.start().unwrap();

    let output = tokio::process::Command::from(node(&deployment, "publish.mjs")).arg(ORDER).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    deployment.wait_for_message("ORDER_PAID", ORDER).await;

    let mut consumer = ServiceProcess::start(node(&deployment, "consume.mjs")).await;
    assert_eq!(consumer.responses("handled", 1).await, [ORDER]);
    assert_eq!(deployment.database.texts("SELECT order_key FROM receipts").await, [ORDER]);
}
