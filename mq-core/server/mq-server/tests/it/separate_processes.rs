//! Name server and broker as processes of their own.

use std::net::TcpListener;

use mq_protocol::codes::response;

use crate::process::MqProcess;
use crate::wire::WireClient;

#[test]
fn broker_registers_with_a_late_or_restarted_name_server_and_unregisters() {
    let directory = tempfile::tempdir().expect("a directory");
    // Free when it is dropped; the name server comes back to the same port.
    let port = TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("bound").port().to_string();
    let at = format!("127.0.0.1:{port}");
    let store = directory.path().to_str().expect("a plain path");
    let mut broker = MqProcess::start(&["broker", "--store", store, "--port", "0", "-n", &at]);
    let name_server = || {
        let mut mq = MqProcess::start(&["namesrv", "--port", &port]);
        mq.wait_until_ready();
        mq
    };

    let first = name_server();
    let mut client = WireClient::connect(first.address("name server "));
    client.wait_for_route_code("TBW102", response::SUCCESS);
    broker.wait_until_ready();
    WireClient::connect(broker.broker()).send("orders", "one");
    client.wait_for_route_code("orders", response::SUCCESS);

    first.kill();
    let second = name_server();
    let mut client = WireClient::connect(second.address("name server "));
    client.wait_for_route_code("orders", response::SUCCESS);

    assert!(broker.stop().success());
    assert_eq!(client.route("orders"), response::TOPIC_NOT_EXIST, "it unregistered before it ended");
    assert!(second.stop().success());
}

#[test]
fn broker_serves_with_a_warning_when_it_has_no_name_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    let mut broker = MqProcess::start(&["broker", "--store", store, "--port", "0"]);
    broker.wait_until_ready();
    assert!(
        broker.stdout_lines.iter().any(|line| line.starts_with("registered   nowhere")),
        "{:?}",
        broker.stdout_lines
    );
    assert_eq!(WireClient::connect(broker.broker()).send("orders", "one").queue_offset.0, 0);
    assert!(broker.stop().success());
}
