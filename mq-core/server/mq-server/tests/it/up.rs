//! `mq up`: name server and broker in one process.

use std::net::{Ipv4Addr, TcpListener};

use mq_protocol::codes::request;
use mq_protocol::command::Command;

use crate::process::MqProcess;
use crate::wire::WireClient;

const ANONYMOUS_KIB: u64 = 100 * 1024;

/// `make bench ARGS=apache` measures how soon it does.
#[test]
fn empty_store_accepts_its_first_send_with_little_memory() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(&directory.path().join("store"), &[]);
    let sent = WireClient::connect(mq.broker()).send("orders", "first");
    assert_eq!(sent.queue_offset.0, 0);
    let used = mq.anonymous_memory_kib();
    assert!(used < ANONYMOUS_KIB, "{used} KiB");
    assert!(mq.stop().success());
}

#[test]
fn messages_topics_groups_and_offsets_survive_an_orderly_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let mut client = WireClient::connect(mq.broker());
    for (text, offset) in [("one", 0), ("two", 1)] {
        assert_eq!(client.send("orders", text).queue_offset.0, offset);
    }
    client.subscribe("g", "orders");
    client.commit("g", "orders", 1);
    WireClient::connect(mq.address("name server ")).wait_for_route_code("orders", 0);
    assert!(mq.stop().success());

    let mq = MqProcess::up(directory.path(), &[]);
    let mut client = WireClient::connect(mq.broker());
    assert_eq!(client.texts("orders"), ["one", "two"]);
    assert_eq!(client.committed("g", "orders"), 1);
    assert_eq!(client.send("orders", "three").queue_offset.0, 2);
    let mut name_server = WireClient::connect(mq.address("name server "));
    for topic in ["orders", "%RETRY%g", "TBW102"] {
        assert_eq!(name_server.route(topic), 0, "{topic} is registered before ready");
    }
    assert!(mq.stop().success());
}

#[test]
fn acknowledged_messages_survive_kill_9() {
    let directory = tempfile::tempdir().expect("a directory");
    for (round, text) in ["one", "two", "three"].into_iter().enumerate() {
        let mq = MqProcess::up(directory.path(), &[]);
        let mut client = WireClient::connect(mq.broker());
        assert_eq!(client.send("orders", text).queue_offset.0, round as u64);
        assert_eq!(client.texts("orders"), ["one", "two", "three"][..=round]);
        mq.kill();
    }
}

#[test]
fn banner_shows_flush_mode_and_store_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().join("store");
    let conf = directory.path().join("broker.conf");
    for (text, flush) in [
        ("brokerName=b\nbrokerClusterName=C", "SYNC_FLUSH: a send is acknowledged once it is on disk"),
        ("flushDiskType=ASYNC_FLUSH", "ASYNC_FLUSH: SENDS ARE ACKNOWLEDGED BEFORE THEY ARE ON DISK"),
    ] {
        std::fs::write(&conf, text).expect("written");
        let mq = MqProcess::up(&store, &["-c", conf.to_str().expect("a plain path")]);
        let output = mq.stdout_lines.join("\n");
        assert!(output.contains(flush), "{output}");
        assert!(output.contains(&format!("store        {}", store.display())), "{output}");
        assert!(output.contains("(b of C)"), "{output}");
        assert!(mq.stop().success());
    }
    // Settings that a tool changed take precedence over broker.conf here, too.
    std::fs::write(&conf, "flushDiskType=SYNC_FLUSH").expect("written");
    std::fs::write(store.join("config/broker.properties"), "flushDiskType=ASYNC_FLUSH\n").expect("written");
    let mq = MqProcess::up(&store, &["-c", conf.to_str().expect("a plain path")]);
    assert!(
        mq.stdout_lines.join("\n").contains("ASYNC_FLUSH: SENDS ARE ACKNOWLEDGED BEFORE"),
        "{}",
        mq.stdout_lines.join("\n")
    );
    assert!(mq.stop().success());
}

/// A listener, and a free port two above it.
fn port_above_a_taken_one() -> (TcpListener, u16) {
    let [port] = mq_net::free_ports().expect("a port");
    (TcpListener::bind((Ipv4Addr::LOCALHOST, port - 2)).expect("the port is left to this broker"), port)
}

#[test]
fn vip_port_is_served_unless_it_is_taken() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, errors) = (directory.path().join("store"), directory.path().join("stderr"));
    let (taken, port) = port_above_a_taken_one();
    let mq = MqProcess::up_with_stderr(&store, port, &errors);
    assert_eq!(WireClient::connect(mq.broker()).send("orders", "one").queue_offset.0, 0);
    let output = std::fs::read_to_string(&errors).expect("text");
    let vip = taken.local_addr().expect("bound");
    assert!(output.contains(&format!("the VIP port cannot bind {vip}")), "{output}");
    assert!(mq.stop().success());

    drop(taken);
    let mq = MqProcess::up_with_stderr(&store, port, &errors);
    assert_eq!(WireClient::connect(vip).send("orders", "two").queue_offset.0, 1);
    assert!(mq.stop().success());
}

#[test]
fn metrics_that_a_tool_switched_on_are_served_from_the_next_start_on() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::create_dir_all(directory.path().join("config")).expect("made");
    let changed = "metricsExporterType=PROM\nmetricsPromExporterPort=0\nnamesrvAddr=127.0.0.1:1\n";
    std::fs::write(directory.path().join("config/broker.properties"), changed).expect("written");
    let mq = MqProcess::up(directory.path(), &[]);
    assert!(mq.stdout_lines.iter().any(|line| line.starts_with("metrics      http://")), "{:?}", mq.stdout_lines);
    // The name server of the same process is the one that counts.
    assert_eq!(WireClient::connect(mq.address("name server ")).route("TBW102"), 0);
    assert!(mq.stop().success());
}

#[test]
fn rejected_one_way_request_is_logged() {
    let directory = tempfile::tempdir().expect("a directory");
    let errors = directory.path().join("stderr");
    let mq = MqProcess::up_with_stderr(&directory.path().join("store"), 0, &errors);
    for server in [mq.broker(), mq.address("name server ")] {
        let mut client = WireClient::connect(server);
        client.post(Command::request(request::SEND_MESSAGE_V2).oneway());
        // Its response comes after the line.
        client.call(Command::request(request::GET_BROKER_CONFIG));
    }
    let output = std::fs::read_to_string(&errors).expect("text");
    assert_eq!(
        output.matches("a one-way request is rejected, and its sender gets no response: ").count(),
        2,
        "{output}"
    );
    assert!(mq.stop().success());
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs a network namespace"]
    fn broker_advertises_its_routable_address_when_bound_to_all() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name).to_str().expect("a plain path").to_owned();
        std::fs::write(path("broker.conf"), "bindAddress=0.0.0.0").expect("written");
        // A machine of its own, with one address and a default route.
        let host = "ip link set lo up && ip address add 10.1.2.3 dev lo && ip route add default dev lo src 10.1.2.3 && exec \"$0\" \"$@\"";
        let (conf, store) = (path("broker.conf"), path("store"));
        let arguments = ["up", "--insecure", "-c", &conf, "--store", &store, "--port", "0", "--namesrv-port", "0"];
        let mq = MqProcess::up_in_namespace(host, &arguments);
        for server in [mq.broker(), mq.address("name server ")] {
            assert_eq!(server.ip().to_string(), "10.1.2.3");
        }
        assert!(mq.stop().success());
    }
}
