//! `mq crash-test` on services in Python and TypeScript, which publish through the test's relay and consume over gRPC.

use std::process::Command;

use mq_test_support::workspace;
use mq_testkit::process::{mq_binary, service_directory};

/// The command of `crash_test_shop.py`.
const PYTHON: &str = "\"$PYTHON\" \"$SHOP\"";
/// The command of the same service in TypeScript, `crash-test-shop.ts` beside its driver.
const TYPESCRIPT: &str = "\"$TYPESCRIPT_SHOP\"";

/// Returns the exit code and the output of a crash test of the service with the command `shop`.
fn crash_test(shop: &str, mistake: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut mq = Command::new(mq_binary().unwrap());
    mq.args(["crash-test", "--database", "sqlite://shop.db", "--group", "orders", "--reset", "rm -f shop.db*"]);
    for (flag, action) in [("--run", "serve"), ("--drive", "drive"), ("--check", "check")] {
        mq.arg(flag).arg(format!("{shop} {action}"));
    }
    mq.env("PYTHON", workspace().join("target/contract-python/venv/bin/python"));
    mq.env("PYTHONPATH", workspace().join("txn/clients/python/src"));
    mq.env("PYTHONPYCACHEPREFIX", workspace().join("target/contract-python/bytecode"));
    mq.env("SHOP", workspace().join("txn/clients/conformance/tests/it/crash_test_shop.py"));
    mq.env("TYPESCRIPT_SHOP", service_directory("typescript").join("crash-test-shop"));
    mq.env("MISTAKE", mistake).envs(variables.iter().copied());
    let output = mq.current_dir(directory.path()).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_passes(shop: &str, mistake: &str, variables: &[(&str, &str)]) {
    let (code, output) = crash_test(shop, mistake, variables);
    assert!(
        code == Some(0) && output.contains("passed in 5 of 5 rounds") && !output.contains("Not tested"),
        "{output}"
    );
}

fn assert_fails(shop: &str, mistake: &str, round: &str, hint: &str) {
    let (code, output) = crash_test(shop, mistake, &[]);
    assert!(code == Some(1) && output.contains(&format!("{round}: FAILED")) && output.contains(hint), "{output}");
}

/// Makes a module `$claim` with a test for each service, which calls `$assertion` with the service's command and the arguments.
macro_rules! in_each_shop {
    ($claim:ident: $assertion:ident($($argument:expr),+)) => {
        mod $claim {
            #[test]
            #[ignore = "needs the services in other languages"]
            fn python() {
                super::$assertion(super::PYTHON, $($argument),+);
            }

            #[test]
            #[ignore = "needs the services in other languages"]
            fn typescript() {
                super::$assertion(super::TYPESCRIPT, $($argument),+);
            }
        }
    };
}

in_each_shop!(right_service_passes_although_it_inherits_another_broker:
    assert_passes("", &[("CHECKBACK_BROKER", "127.0.0.1:1"), ("MQ_CA_FILE", "/no/such/file")])
);
in_each_shop!(handler_that_retries_until_its_predecessor_arrives_passes:
    assert_passes("no-order-key", &[("RETRIES_EARLY_PAYMENT", "1")])
);
in_each_shop!(missing_order_key_fails:
    assert_fails("no-order-key", "reversed", "a handler relies on the order of its messages")
);
in_each_shop!(ordered_consumer_passes: assert_passes("", &[("ORDERED", "1")]));
in_each_shop!(timer_that_closes_a_paid_order_fails: assert_fails("timer-without-check", "in-order", "until a timer fired"));
