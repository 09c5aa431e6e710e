//! More connections than the process has descriptors: the log and the tables keep theirs.

use std::net::{SocketAddr, TcpStream};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::process::MqProcess;
use crate::wire::WireClient;

const DESCRIPTORS: u64 = 1_024;
const IDLE: usize = 1_100;
/// More than one segment of the log holds.
const MESSAGES: usize = 40;

fn idle(address: SocketAddr) -> Vec<TcpStream> {
    (0..IDLE).map(|_| TcpStream::connect(address).expect("the backlog has room")).collect()
}

#[test]
fn idle_connections_leave_descriptors_for_segments_and_new_topics() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("as many as this user may have");
    let directory = tempfile::tempdir().expect("a directory");
    let conf = directory.path().join("broker.conf");
    std::fs::write(&conf, "mappedFileSizeCommitLog=65536\n").expect("written");
    let mq = MqProcess::up_with_descriptors(&directory.path().join("store"), &conf, DESCRIPTORS);
    let (mut client, namesrv) = (WireClient::connect(mq.broker()), mq.address("name server "));
    client.send("before", "connected");
    let (_to_broker, _to_name_server) = (idle(mq.broker()), idle(namesrv));
    let body: &str = "x".repeat(4 << 10).leak();
    for topic in 0..MESSAGES {
        client.send(&format!("topic-{topic}"), body);
    }
    assert!(mq.stop().success());
}
