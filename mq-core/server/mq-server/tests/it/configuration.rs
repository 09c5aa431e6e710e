//! Settings from flags and the environment, the JSON log, and the generated completions and man pages.

use std::fs;

use mq_test_support::eventually_blocking;
use serde_json::Value;

use crate::process::{MqProcess, run_mq, run_mq_with_environment};

fn objects(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let conf = directory.path().join("broker.conf");
    fs::write(&conf, "brokerName=file\nbrokerClusterName=file").unwrap();
    let variables = [
        ("MQ_CONFIG", conf.to_str().unwrap()),
        ("MQ_STORE", directory.path().to_str().unwrap()),
        ("MQ_BIND", "192.0.2.1"),
        ("MQ_CONF_brokerName", "variable"),
        ("MQ_CONF_BROKER_CLUSTER_NAME", "variable"),
        ("MQ_CONF_listenPort", "0"),
        // Kubernetes sets this for a Service named `mq`.
        ("MQ_PORT", "tcp://10.0.0.1:10911"),
    ];
    let arguments = ["up", "--namesrv-port", "0", "--set", "brokerName=flag", "--set", "bindAddress=127.0.0.1"];
    let mq = MqProcess::ready_with_environment(&arguments, &variables);
    assert!(mq.stdout_lines.iter().any(|line| line.ends_with("(flag of variable)")), "{:?}", mq.stdout_lines);
    assert!(mq.stop().success());
}

#[test]
fn tools_cannot_override_a_flag() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("config")).unwrap();
    fs::write(directory.path().join("config/broker.properties"), "brokerName=saved").unwrap();
    let mq = MqProcess::up(directory.path(), &["--set", "brokerName=flag"]);
    assert!(mq.stdout_lines.iter().any(|line| line.contains("(flag of ")), "{:?}", mq.stdout_lines);
    let namesrv = mq.address("name server").to_string();
    let (success, _, error) = run_mq(&["admin", "-n", &namesrv, "broker", "set", "brokerName=tool"]);
    assert!(!success && error.contains("brokerName is set by a flag or an environment variable"), "{error}");
    assert!(mq.stop().success());
}

#[test]
fn store_keeps_the_names_of_its_first_start() {
    let directory = tempfile::tempdir().unwrap();
    for flags in [&["--set", "brokerName=old-host", "--set", "brokerClusterName=C"][..], &[][..]] {
        let mq = MqProcess::up(directory.path(), flags);
        assert!(mq.stdout_lines.iter().any(|line| line.ends_with("(old-host of C)")), "{:?}", mq.stdout_lines);
        assert!(mq.stop().success());
    }
    let store = directory.path().to_str().unwrap();
    for setting in ["brokerName=other", "brokerClusterName=other"] {
        let (success, _, error) = run_mq(&["broker", "--store", store, "--port", "0", "--set", setting]);
        assert!(!success && error.contains("is other, but this store belongs to"), "{error}");
    }
}

#[test]
fn replica_keeps_only_the_name_of_its_group_until_it_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().to_str().unwrap();
    let (success, _, error) = run_mq(&["cluster", "init", "--store", store, "--set", "brokerName=g"]);
    assert!(success, "{error}");
    let arguments = ["broker", "--store", store, "--port", "0", "-n", "127.0.0.1:1", "--set", "haListenPort=0"];
    for cluster in ["typo", "C"] {
        let variables = [("MQ_CONF_enableControllerMode", "true"), ("MQ_CONF_brokerClusterName", cluster)];
        let mq = MqProcess::ready_with_environment(&arguments, &variables);
        let names = format!("(g of {cluster})");
        assert!(mq.stdout_lines.iter().any(|line| line.ends_with(&names)), "{:?}", mq.stdout_lines);
        assert!(mq.stop().success());
    }
}

#[test]
fn misspelt_key_in_a_flag_is_an_error_with_a_suggestion() {
    let (success, _, error) = run_mq(&["broker", "--set", "flushDiskTyp=ASYNC_FLUSH"]);
    assert!(!success && error.contains("did you mean flushDiskType?"), "{error}");
}

#[test]
fn help_names_variables_without_their_values() {
    let (_, help, _) = run_mq_with_environment(&["broker", "--help"], &[("MQ_TLS_KEY", "hunter2")]);
    assert!(help.contains("MQ_TLS_KEY") && !help.contains("hunter2"), "{help}");
}

#[test]
fn json_log_has_only_objects() {
    let directory = tempfile::tempdir().unwrap();
    let [store, log] = ["store", "log"].map(|name| directory.path().join(name));
    let arguments = ["up", "--port=0", "--namesrv-port=0", "--log-format=json", "--log-level=debug", "--store"];
    let mut mq = MqProcess::start_with_stderr(&[&arguments[..], &[store.to_str().unwrap()]].concat(), &log);
    while objects(&mq.line())[0]["message"] != "ready" {}
    assert!(mq.stop().success());
    let log = fs::read_to_string(log).unwrap();
    assert!(objects(&log).iter().any(|line| line["message"] == "store opened"), "{log}");
    assert!(!log.contains("Some("), "{log}");
}

#[test]
fn fatal_error_is_an_object_in_the_json_log() {
    for arguments in [["broker", "--config", "/dev/null/missing"], ["broker", "--port", "x"]] {
        let (success, _, error) = run_mq_with_environment(&arguments, &[("MQ_LOG_FORMAT", "json")]);
        assert!(!success && objects(&error)[0]["level"] == "ERROR", "{error}");
    }
}

#[test]
fn broker_that_waits_for_its_name_stops_on_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let [store, log] = ["store", "log"].map(|name| directory.path().join(name));
    // A label of more than 63 bytes fails without a query to a DNS server.
    let name = format!("brokerIP1={}.invalid", "a".repeat(64));
    let mq = MqProcess::start_with_stderr(&["broker", "--store", store.to_str().unwrap(), "--set", &name], &log);
    eventually_blocking("the broker waits", || fs::read_to_string(&log).unwrap().find("does not resolve"));
    assert!(mq.stop().success());
    assert!(!store.join("commitlog").exists());
}

#[test]
fn completions_have_the_flags_of_subcommands() {
    let (success, script, error) = run_mq(&["completions", "bash"]);
    assert!(success && script.contains("--grpc-port"), "{error}");
}

#[test]
fn each_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    let (success, _, error) = run_mq(&["manpages", directory.path().to_str().unwrap()]);
    assert!(success, "{error}");
    for page in ["mq.1", "mq-broker.1", "mq-admin-topic-list.1"] {
        assert!(directory.path().join(page).exists(), "{page}");
    }
}
