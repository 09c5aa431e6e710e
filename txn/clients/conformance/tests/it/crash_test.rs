//! `mq crash-test` on a Python service, which publishes through the test's relay and consumes over gRPC.

use std::process::Command;

use mq_test_support::workspace;
use mq_testkit::process::mq_binary;

/// Returns the exit code and the output of a crash test of `crash_test_shop.py`.
fn crash_test(mistake: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut mq = Command::new(mq_binary().unwrap());
    mq.args(["crash-test", "--database", "sqlite://shop.db", "--group", "orders", "--reset", "rm -f shop.db*"]);
    for (flag, action) in [("--run", "serve"), ("--drive", "drive"), ("--check", "check")] {
        mq.arg(flag).arg(format!("\"$PYTHON\" \"$SHOP\" {action}"));
    }
    mq.env("PYTHON", workspace().join("target/contract-python/venv/bin/python"));
    mq.env("PYTHONPATH", workspace().join("txn/clients/python/src"));
    mq.env("PYTHONPYCACHEPREFIX", workspace().join("target/contract-python/bytecode"));
    mq.env("SHOP", workspace().join("txn/clients/conformance/tests/it/crash_test_shop.py"));
    mq.env("MISTAKE", mistake).envs(variables.iter().copied());
    let output = mq.current_dir(directory.path()).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_passes(mistake: &str, variables: &[(&str, &str)]) {
    let (code, output) = crash_test(mistake, variables);
    assert!(
        code == Some(0) && output.contains("passed in 5 of 5 rounds") && !output.contains("Not tested"),
        "{output}"
    );
}

fn assert_fails(mistake: &str, round: &str, hint: &str) {
    let (code, output) = crash_test(mistake, &[]);
    assert!(code == Some(1) && output.contains(&format!("{round}: FAILED")) && output.contains(hint), "{output}");
}

#[test]
#[ignore = "needs the services in other languages"]
fn right_service_passes_although_it_inherits_another_broker() {
    assert_passes("", &[("CHECKBACK_BROKER", "127.0.0.1:1"), ("MQ_CA_FILE", "/no/such/file")]);
}

#[test]
#[ignore = "needs the services in other languages"]
fn handler_that_retries_until_its_predecessor_arrives_passes() {
    assert_passes("no-order-key", &[("RETRIES_EARLY_PAYMENT", "1")]);
}

#[test]
#[ignore = "needs the services in other languages"]
fn missing_order_key_fails() {
    assert_fails("no-order-key", "reversed", "a handler relies on the order of its messages");
}

#[test]
#[ignore = "needs the services in other languages"]
fn ordered_consumer_passes() {
    assert_passes("", &[("ORDERED", "1")]);
}

#[test]
#[ignore = "needs the services in other languages"]
fn timer_that_closes_a_paid_order_fails() {
    assert_fails("timer-without-check", "in-order", "until a timer fired");
}
