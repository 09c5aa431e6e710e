//! The metrics port of a broker's process.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use mq_test_support::eventually_blocking;

use crate::process::{MqProcess, TIMEOUT};
use crate::wire::WireClient;

pub(crate) fn get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

/// Starts a broker with metrics, and returns it with the address of its metrics port.
pub(crate) fn start_with_metrics(directory: &std::path::Path) -> (MqProcess, SocketAddr) {
    let conf = directory.join("broker.conf");
    std::fs::write(&conf, "metricsExporterType=PROM\nmetricsPromExporterPort=0\n").expect("written");
    let mq = MqProcess::up(&directory.join("store"), &["-c", conf.to_str().expect("plain")]);
    let address = metrics_address(&mq);
    (mq, address)
}

pub(crate) fn metrics_address(mq: &MqProcess) -> SocketAddr {
    let url = mq.stdout_lines.iter().find_map(|line| line.strip_prefix("metrics      http://")).expect("it says where");
    url.trim_end_matches("/metrics").parse().expect("an address")
}

/// Reads until the peer closes or resets the connection.
fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    stream.set_read_timeout(Some(TIMEOUT)).expect("set");
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Err(error) if error.kind() != std::io::ErrorKind::ConnectionReset => panic!("it is not closed: {error}"),
        _ => bytes,
    }
}

#[test]
fn slow_or_oversized_scrapes_are_disconnected() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mq, address) = start_with_metrics(directory.path());
    let mut slow = TcpStream::connect(address).expect("it listens");
    slow.write_all(b"GET /metrics HTTP/1.1\r\nHost: a").expect("sent");
    assert!(!read_until_closed(&mut slow).starts_with(b"HTTP/1.1 200"), "a head that never ends");
    let mut long = TcpStream::connect(address).expect("it listens");
    // It may be closed before all of it is sent.
    let _ = write!(long, "GET /metrics HTTP/1.1\r\nHost: {}\r\n\r\n", "a".repeat(64 << 10));
    assert!(!read_until_closed(&mut long).starts_with(b"HTTP/1.1 200"), "a head beyond the limit");
    assert!(mq.stop().success());
}

#[test]
fn scrape_beyond_the_connection_limit_is_disconnected() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mq, address) = start_with_metrics(directory.path());
    let scrape_beside = |idle_connections: usize| {
        let connect = || TcpStream::connect(address).expect("it listens");
        let _idle: Vec<TcpStream> = (0..idle_connections).map(|_| connect()).collect();
        let mut stream = connect();
        // It may be closed already.
        let _ = write!(stream, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n");
        read_until_closed(&mut stream)
    };
    // On a busy machine, the idle connections may time out first.
    eventually_blocking("the 17th connection gets no response", || scrape_beside(16).is_empty());
    // Their slots are free a moment after they are closed.
    eventually_blocking("the 16th connection is served", || scrape_beside(15).starts_with(b"HTTP/1.1 200"));
    assert!(mq.stop().success());
}

#[test]
fn metrics_are_served_only_when_enabled() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mq, address) = start_with_metrics(directory.path());
    WireClient::connect(mq.broker()).send("orders", "one");
    let response = get(address, "/metrics");
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("text/plain; version=0.0.4"), "{response}");
    // Counted by the store's own thread, a moment after the send is acknowledged.
    eventually_blocking("the message is counted", || {
        get(address, "/metrics").contains("rocketmq_messages_in_total{cluster=\"DefaultCluster\"")
    });
    assert!(get(address, "/else").starts_with("HTTP/1.1 404"));
    assert!(mq.stop().success());

    let mq = MqProcess::up(&directory.path().join("store"), &[]);
    assert!(!mq.stdout_lines.iter().any(|line| line.starts_with("metrics")));
    assert!(mq.stop().success());
}

#[test]
fn name_server_has_the_metrics_of_the_reference() {
    let directory = tempfile::tempdir().expect("a directory");
    let controller = directory.path().to_str().expect("plain");
    let mut mq = MqProcess::start(&["namesrv", "--port", "0", "--controller", controller, "--metrics", "127.0.0.1:0"]);
    mq.wait_until_ready();
    let address = metrics_address(&mq);
    eventually_blocking("the name server leads", || {
        get(address, "/metrics").contains("checkback_controller_is_leader{node_type=\"namesrv\"} 1\n")
    });
    let response = get(address, "/metrics");
    let served: Vec<&str> =
        response.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" gauge")).collect();
    let page = include_str!("../../../../../docs/reference/metrics.md");
    let section = page.split_once("\n## Name servers\n").expect("the section").1;
    let names = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    assert_eq!(served, names.filter(|name| name.starts_with("checkback_")).collect::<Vec<_>>());
}
