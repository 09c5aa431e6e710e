//! `mq doctor` on the machine that runs the tests.

use mq_protocol::codes::response;

use crate::process::{MqProcess, render_at_width, run_mq};
use crate::wire::WireClient;

#[test]
fn running_broker_is_detected_by_its_lock_and_ports() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().join("store");
    let path = store.to_str().expect("a plain path");
    let running = MqProcess::up(&store, &[]);
    let [port, namesrv] = [running.broker(), running.address("name server")].map(|address| address.port().to_string());
    let arguments = ["doctor", "--store", path, "--port", &port, "--namesrv-port", &namesrv, "--json"];
    let (_, output, _) = run_mq(&arguments);
    let findings: Vec<serde_json::Value> = serde_json::from_str(&output).expect("JSON");
    let verdict = |what: &str, text: &str| {
        let mut those = findings.iter().filter(|finding| finding["what"] == what);
        those
            .find(|finding| finding["found"].as_str().expect("text").contains(text))
            .map(|found| found["verdict"].clone())
    };
    assert_eq!(verdict("store", "is open in another process"), Some("WARN".into()), "{output}");
    assert_eq!(verdict("port", &format!("{port} for the broker is in use")), Some("WARN".into()), "{output}");
    assert_eq!(verdict("consumers", "no group is more than"), Some("OK".into()), "{output}");
    assert!(verdict("fdatasync", "4 KiB in").is_some(), "{output}");
    let narrow = render_at_width(100, &arguments[..7]);
    assert!(narrow.contains("fdatasync") && narrow.lines().all(|line| line.chars().count() <= 100), "{narrow}");
    assert!(running.stop().success());
}

#[test]
fn async_flush_is_reported_only_where_it_applies() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    for (role, warns) in [("brokerRole=ASYNC_MASTER", true), ("brokerRole=SYNC_MASTER", false)] {
        let (_, output, _) =
            run_mq(&["doctor", "--store", store, "--set", "flushDiskType=ASYNC_FLUSH", "--set", role, "--json"]);
        assert!(output.contains("fdatasync"), "{output}");
        assert_eq!(output.contains("set flushDiskType=SYNC_FLUSH"), warns, "{role}: {output}");
    }
}

#[test]
fn duplicate_broker_name_is_reported_by_brokers_name_server_and_doctor() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("a plain path").to_owned();
    let errors = ["namesrv", "one", "other"].map(|name| directory.path().join(format!("{name}.log")));
    let namesrv = MqProcess::ready_with_stderr(&["namesrv", "--port", "0"], &errors[0]);
    let at = namesrv.address("name server ");
    let broker = |name: &str, errors| {
        MqProcess::ready_with_stderr(&["broker", "--store", &path(name), "--port", "0", "-n", &at.to_string()], errors)
    };
    let (one, other) = (broker("one", &errors[1]), broker("other", &errors[2]));
    // A broker registers again as soon as it has a new topic.
    for (nth, broker) in [&one, &other].into_iter().enumerate() {
        let topic = format!("topic-{nth}");
        WireClient::connect(broker.broker()).send(&topic, "hello");
        WireClient::connect(at).wait_for_route_code(&topic, response::SUCCESS);
    }
    let both = [&one, &other].map(|broker| broker.broker().to_string());
    let warns = |text: &str| text.contains("two brokers register as") && both.iter().all(|one| text.contains(one));
    let port = at.port().to_string();
    let (_, output, _) = run_mq(&["doctor", "--store", &path("none"), "--port", "0", "--namesrv-port", &port]);
    assert!(output.contains("registration") && output.contains("another brokerName"), "{output}");
    assert!([other, one, namesrv].into_iter().all(|mq| mq.stop().success()));
    for log in errors {
        let text = std::fs::read_to_string(&log).expect("its stderr");
        assert!(warns(&text), "{}: {text}", log.display());
    }
}

#[test]
fn doctor_fails_without_creating_the_store_when_a_port_cannot_be_bound() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().join("store");
    let conf = directory.path().join("broker.conf");
    // This machine does not have this address.
    std::fs::write(&conf, "bindAddress=192.0.2.1").expect("written");
    let [free] = mq_net::free_ports().expect("a port").map(|port| port.to_string());
    let texts = [&conf, &store].map(|path| path.to_str().expect("a plain path"));
    let (success, output, error) = run_mq(&["doctor", "-c", texts[0], "--store", texts[1], "--port", &free]);
    assert!(!success);
    assert!(output.contains("FAIL") && output.contains("choose another address or port"), "{output}");
    assert!(error.contains("checks failed"), "{error}");
    assert!(!store.exists());
}

#[test]
fn doctor_asks_named_name_servers_and_checks_no_port_for_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let running = MqProcess::up(&directory.path().join("running"), &[]);
    let namesrv = running.address("name server").to_string();
    let store = directory.path().join("store");
    let (_, output, error) = run_mq(&["doctor", "--store", store.to_str().unwrap(), "--port", "0", "-n", &namesrv]);
    assert!(output.contains("no group is more than") && !output.contains("for the name server"), "{output}{error}");
    assert!(running.stop().success());
}
