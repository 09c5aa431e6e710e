//! A consumer behind an nginx with default settings, which sends GOAWAY after 1,000 requests on a connection.
//! grpclib 0.4.9 then fails its open calls.

use std::net::{Ipv4Addr, SocketAddr};

use mq_test_support::{equal, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::nginx;
use mq_testkit::process::free_ports;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment};
use super::test_rows;

/// Each pair of messages takes at least one request to receive, and one to acknowledge.
const MESSAGES: usize = 1100;

test_rows!(no_delivery_fails_at_the_request_limit:
    python(PYTHON_SQLALCHEMY, Postgres),
    spring(SPRING_JDBC, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);

async fn no_delivery_fails_at_the_request_limit(variant: Variant, kind: DatabaseKind) {
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let directory = tempfile::tempdir().unwrap();
    let [address] = free_ports().unwrap().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let server = format!("server {{ listen {address} http2; location / {{ grpc_pass {}; }} }}", deployment.brokers);
    let _nginx = nginx::start(directory.path(), &server, address).unwrap();
    deployment.brokers = address.to_string();

    deployment.forbid_retries().await;
    deployment.send_numbers(0..MESSAGES, None).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume batch=2", CONSUMER_GROUP).await, "done");
    eventually("each message has its effect", async || equal(deployment.database.effects().await.len(), MESSAGES))
        .await;
}
