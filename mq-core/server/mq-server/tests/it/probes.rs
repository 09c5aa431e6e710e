//! The exit status of `mq probe` and `mq admin broker health`.

use mq_test_support::{eventually_blocking, matching};

use crate::process::{MqProcess, run_mq_for_stderr};

#[test]
fn unregistered_replica_is_alive_and_fails_the_checks_of_readiness() {
    let directory = tempfile::tempdir().unwrap();
    let [controller, store, conf] =
        ["controller", "store", "broker.conf"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&conf, "enableControllerMode=true\nmappedFileSizeCommitLog=33554432\n").unwrap();
    let mut name_server = MqProcess::start(&["namesrv", "--port", "0", "--controller", &controller]);
    name_server.wait_until_ready();
    let namesrv = name_server.address("name server").to_string();
    let mut replica = MqProcess::start(&["broker", "-n", &namesrv, "-c", &conf, "--store", &store, "--port", "0"]);
    replica.wait_until_ready();
    let address = replica.broker().to_string();

    eventually_blocking("the name server is ready", || run_mq_for_stderr(&["probe", "ready", &namesrv]).0);
    eventually_blocking("the replica is alive", || run_mq_for_stderr(&["probe", "live", &address]).0);
    let probe = ["probe", "ready", address.as_str()];
    let health = ["admin", "-n", namesrv.as_str(), "broker", "health", "--broker", address.as_str()];
    for arguments in [probe.as_slice(), health.as_slice()] {
        eventually_blocking(arguments.join(" "), || {
            matching(run_mq_for_stderr(arguments), |(success, error)| !success && error.contains("is not registered"))
        });
    }
}
