//! `mq crash-test` on the manual's first program, with the commands that the guide shows, and on services with mistakes.

use std::{fs, os::unix::fs::symlink, process::Command};

use mq_testkit::process::{example_binary, free_ports, mq_binary, workspace};
use tempfile::TempDir;

const GUIDE: &str = "docs/develop/testing.md";
/// The check of the mistake `call-without-key`: the provider has sent at most one text.
const AT_MOST_ONE_TEXT: &str = "test \"$(cat texts.log | wc -l)\" -le 1";

/// A directory like the first program's package, whose `target/debug/shop` is an example.
struct ShopPackage {
    directory: TempDir,
    listen: String,
    mistake: &'static str,
}

impl ShopPackage {
    fn new(example: &str, mistake: &'static str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let programs = directory.path().join("target/debug");
        fs::create_dir_all(&programs).unwrap();
        symlink(example_binary(example).unwrap(), programs.join("shop")).unwrap();
        symlink(mq_binary().unwrap(), programs.join("mq")).unwrap();
        let [port] = free_ports().unwrap();
        Self { directory, listen: format!("127.0.0.1:{port}"), mistake }
    }

    /// Returns the guide's commands of the crash test, without the build.
    fn guide_commands(&self) -> String {
        let guide = read(GUIDE);
        let block = guide.split("```").find(|block| block.contains("\nmq crash-test ")).unwrap();
        let (_, commands) = block.split_once("txn-sdk/failpoints\n").unwrap();
        commands.replace("localhost:8080", &self.listen)
    }

    /// Returns the exit code and the output of a script.
    fn run(&self, script: &str) -> (Option<i32>, String) {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("PATH=$PWD/target/debug:$PATH\n{script}")]).current_dir(self.directory.path());
        let output = shell.env("LISTEN", &self.listen).env("MISTAKE", self.mistake).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(workspace().join(path)).unwrap()
}

/// Returns the crashes of the rounds that have this result.
fn rounds<'t>(output: &'t str, result: &str) -> Vec<&'t str> {
    output.lines().filter_map(|line| line.split_once("] ")?.1.strip_suffix(result)?.strip_suffix(": ")).collect()
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn service_of_the_tutorial_passes_after_each_crash() {
        let shop = ShopPackage::new("axum_sqlx", "");
        let (code, output) = shop.run(&shop.guide_commands());
        assert_eq!(code, Some(0), "{output}");
        let last_points: Vec<_> = rounds(&output, "ok").iter().filter_map(|at| at.split(',').next_back()).collect();
        for point in
            ["txn-after-half", "txn-commit-sent", "txn-between-commit-and-end", "inbox-after-effect", "check-decided"]
        {
            assert!(last_points.contains(&point), "no crash at {point}:\n{output}");
        }
        let guide = read(GUIDE);
        for point in last_points.iter().filter_map(|point| point.split(':').next()) {
            assert!(guide.contains(&format!("`{point}`")), "the guide does not explain {point}");
        }
    }

    /// A point such as `txn-commit-sent` aborts a moment after its request, so a fast machine may show the mistake there already.
    fn assert_is_found(mistake: &'static str, points: &[&str]) -> (ShopPackage, String) {
        let shop = ShopPackage::new("mistakes", mistake);
        let (code, output) = shop.run(&shop.guide_commands());
        assert_eq!(code, Some(1), "{output}");
        assert!(matches!(rounds(&output, "FAILED")[..], [point] if points.contains(&point)), "{output}");
        let (_, report) = output.split_once(": FAILED\n").unwrap();
        assert!(report.contains("missing packets: ") && report.contains("not in one transaction"), "{output}");
        assert!(report.contains("has received no message") && report.contains("--check has failed"), "{output}");
        (shop, output)
    }

    #[test]
    #[ignore = "slow"]
    fn write_on_a_second_connection_fails_again_with_the_printed_command() {
        let (shop, output) = assert_is_found("second-connection", &["txn-begun"]);
        let command = output.lines().find_map(|line| line.strip_prefix("To repeat it: ")).unwrap();
        let (code, output) = shop.run(command);
        assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec!["txn-begun"]), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn publish_after_the_commit_fails() {
        assert_is_found("publish-after-commit", &["txn-commit-sent", "send-before"]);
    }

    #[test]
    #[ignore = "slow"]
    fn partner_call_without_a_key_fails() {
        let shop = ShopPackage::new("mistakes", "call-without-key");
        let commands = shop
            .guide_commands()
            .replace("\nEND\n", &format!(" && {AT_MOST_ONE_TEXT}\nEND\n"))
            .replace("rm -f", "rm -f texts.log")
            .replace("mq crash-test", "mq crash-test --at inbox-after-effect");
        let (code, output) = shop.run(&commands);
        assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec!["inbox-after-effect"]), "{output}");
        assert!(output.contains("The timeline of order-7:"), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn dead_letter_fails_the_test_although_the_check_passes() {
        let shop = ShopPackage::new("axum_sqlx", "");
        let (code, output) = shop.run(&format!(
            "sqlite3 shop.db 'CREATE TABLE packets (order_id INTEGER CHECK (order_id < 0))'
             mq crash-test --run 'mq admin group create red-packets --retry-max-times 1; shop' \
             --drive 'curl -f -X POST {}/orders/7/pay' --check 'mq admin group dead | grep red-packets'",
            shop.listen
        ));
        assert!(code == Some(1) && output.contains("group red-packets has a dead letter"), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn error_says_what_to_do_if_the_service_cannot_be_crashed() {
        let cases = [
            ("--run shop --drive 'curl localhost:8080/no-such-path'", "has received no message"),
            ("--run 'echo no database; exit 3' --drive false", "no database"),
            (
                "--run shop --drive 'curl -f -X POST localhost:8080/orders/7/pay' --reset 'rm -f shop.db*' --at typo",
                "only 0 of 1 planned crashes",
            ),
        ];
        std::thread::scope(|scope| {
            for (flags, expected) in cases {
                scope.spawn(move || {
                    let shop = ShopPackage::new("axum_sqlx", "");
                    let flags = flags.replace("localhost:8080", &shop.listen);
                    let (code, output) = shop.run(&format!("mq crash-test --check true {flags}"));
                    assert!(code == Some(1) && output.contains(expected), "{flags}:\n{output}");
                });
            }
        });
    }
}

/// The rounds that need no crash point, on the example `order_mistakes`.
mod deliveries {
    use super::*;

    const ORDER_HINT: &str = "one topic and an order key";
    /// Each paid order is still paid, also in the ledger. Each of the two events has sent at most one text.
    const CHECK: &str = r#"
        wrong=$(sqlite3 shop.db "SELECT count(*) FROM payments WHERE id NOT IN
            (SELECT id FROM orders JOIN entries USING (id, state) WHERE state = 'paid')")
        test "$wrong" = 0 && test "$(cat texts.log | wc -l)" -le 2 && ! grep unknown texts.log"#;

    fn crash_test(mistake: &'static str, flags: &str) -> (ShopPackage, Option<i32>, String) {
        let shop = ShopPackage::new("order_mistakes", mistake);
        fs::write(shop.directory.path().join("check.sh"), CHECK).unwrap();
        let (code, output) = shop.run(&format!(
            "mq crash-test --run shop --check 'sh check.sh' --reset 'rm -f shop.db* texts.log' {flags} \
             --drive 'curl -f -X POST $LISTEN/orders/7/place && curl -f -X POST $LISTEN/orders/7/pay'"
        ));
        (shop, code, output)
    }

    fn assert_fails(mistake: &'static str, round: &str, hint: &str) -> (ShopPackage, String) {
        let (shop, code, output) = crash_test(mistake, "");
        assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec![round]), "{output}");
        let cause = output.lines().find(|line| line.starts_with("The likely cause: "));
        assert!(cause.is_some_and(|cause| cause.contains(hint)), "{output}");
        (shop, output)
    }

    #[test]
    #[ignore = "slow"]
    fn right_service_passes_each_round() {
        let (_, code, output) = crash_test("", "--max-visits 1");
        assert_eq!(code, Some(0), "{output}");
        assert_eq!(rounds(&output, "ok")[..5], ["in-order", "reversed", "twice", "restart", "kill-in-handler"]);
    }

    #[test]
    #[ignore = "slow"]
    fn missing_order_key_fails_again_with_the_printed_command() {
        let (shop, output) = assert_fails("no-order-key", "reversed", ORDER_HINT);
        let command = output.lines().find_map(|line| line.strip_prefix("To repeat it: ")).unwrap();
        let (code, output) = shop.run(command);
        assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec!["reversed"]), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn timer_that_closes_a_paid_order_fails() {
        let (_, output) = assert_fails("timer-without-check", "in-order", "until a timer fired");
        assert!(output.contains("its handler must check the state"), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn timers_are_mentioned_but_not_blamed_if_the_check_failed_before_them() {
        let shop = ShopPackage::new("order_mistakes", "");
        let (_, output) =
            shop.run("mq crash-test --run shop --drive 'curl -f -X POST $LISTEN/orders/7/place' --check false");
        assert!(output.contains("This round has fired timers") && !output.contains("likely cause"), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn consumer_without_an_inbox_fails() {
        assert_fails("no-inbox", "twice", "duplicate");
    }

    #[test]
    #[ignore = "slow"]
    fn handler_that_relies_on_memory_gets_a_hint_about_memory() {
        assert_fails("memory", "restart", "relies on its memory");
    }

    #[test]
    #[ignore = "slow"]
    fn mistake_is_found_in_its_own_round() {
        for (mistake, round) in [("cache", "restart"), ("delay-level-without-check", "in-order")] {
            let (_, code, output) = crash_test(mistake, &format!("--at {round}"));
            assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec![round]), "{output}");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn summary_names_a_round_whose_requests_needed_a_withheld_message() {
        let shop = ShopPackage::new("order_mistakes", "");
        let drive = "curl -f -X POST $LISTEN/orders/7/place &&
            until sqlite3 shop.db 'SELECT id FROM entries' | grep 7; do sleep 0.1; done";
        fs::write(shop.directory.path().join("drive.sh"), drive).unwrap();
        let (code, output) = shop
            .run("mq crash-test --run shop --drive 'sh drive.sh' --check true --reset 'rm -f shop.db*' --at reversed");
        assert!(code == Some(0) && output.contains("Tested only in part: reversed, because --drive"), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn summary_names_each_subscription_without_a_message() {
        let (_, code, output) = crash_test("timer-without-check", "--no-early-timers --at in-order");
        let prefix = "Not tested, because it got no message: ";
        let unserved: Vec<_> = output.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
        let expected = vec!["group closer, topic PAYMENT_DUE", "group ledger, topic ORDERS, tag PAID_BY_VOUCHER"];
        assert_eq!((code, unserved), (Some(0), expected), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn summary_names_a_crash_that_was_missed_twice() {
        // The script takes over the crash points of the service, and aborts at two of its three.
        const RUN: &str = r#"
            printf 'a\nb\nnever\n' >> "$CRASH_TEST_VISITS"
            case "$FAILPOINTS" in a=*|b=*) kill -ABRT $$;; esac
            exec env -u CRASH_TEST_VISITS -u FAILPOINTS shop"#;
        let shop = ShopPackage::new("axum_sqlx", "");
        fs::write(shop.directory.path().join("run.sh"), RUN).unwrap();
        let (code, output) = shop.run(
            "mq crash-test --run 'sh run.sh' --drive 'curl -f -X POST $LISTEN/orders/7/pay' --check true \
             --reset 'rm -f shop.db*'",
        );
        assert_eq!((code, rounds(&output, "not reached, trying again")), (Some(0), vec!["never"]), "{output}");
        assert!(output.contains("the crash did not happen in two attempts: never\n"), "{output}");
    }
}
