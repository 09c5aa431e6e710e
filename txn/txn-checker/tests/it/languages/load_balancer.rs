//! The gRPC libraries behind an nginx with default settings, which sends GOAWAY after 1,000 requests on a connection.
//! grpclib 0.4.9 then fails its open calls: `findings/grpclib-graceful-goaway-fails-open-calls.sh`.

use std::net::{Ipv4Addr, SocketAddr};

use mq_testkit::database::DatabaseKind;
use mq_testkit::nginx;
use mq_testkit::process::free_ports;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::Deployment;
use super::test_rows;

const ROUNDS: usize = 140;
const CONCURRENT_TRANSACTIONS: usize = 8;

test_rows!(no_publish_fails_at_the_request_limit: go(GO_PGX, Postgres), python(PYTHON_SQLALCHEMY, Postgres));

async fn no_publish_fails_at_the_request_limit(variant: Variant, kind: DatabaseKind) {
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _checker = deployment.start_checker();
    let directory = tempfile::tempdir().unwrap();
    let [address] = free_ports().unwrap().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let server = format!("server {{ listen {address} http2; location / {{ grpc_pass {}; }} }}", deployment.brokers);
    let _nginx = nginx::start(directory.path(), &server, address).unwrap();
    deployment.brokers = address.to_string();

    let mut service = deployment.driver(variant).await;
    for round in 0..ROUNDS {
        let keys: Vec<String> = (0..CONCURRENT_TRANSACTIONS).map(|index| format!("order-{round}-{index}")).collect();
        for key in &keys {
            service.send("commit", key);
        }
        for key in &keys {
            assert_eq!(service.responses(key, 1).await, ["done"], "{key}");
        }
    }
}
