//! `mq crash-test` on the tutorial's service and on three mistakes, with the commands that the tutorial shows.

use std::{fs, os::unix::fs::symlink, process::Command};

use mq_testkit::process::{example_binary, free_ports, mq_binary, workspace};
use tempfile::TempDir;

/// The check of the mistake `call-without-key`: the provider has sent at most one text.
const AT_MOST_ONE_TEXT: &str = "test \"$(cat texts.log | wc -l)\" -le 1";

/// A directory like the tutorial's package, whose `target/debug/shop` is an example.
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

    /// Returns the tutorial's commands of the crash test, without the build.
    fn tutorial_commands(&self) -> String {
        let tutorial = read("docs/tutorial.md");
        let block = tutorial.split("```").find(|block| block.contains("\nmq crash-test ")).unwrap();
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
        let (code, output) = shop.run(&shop.tutorial_commands());
        assert_eq!(code, Some(0), "{output}");
        let last_points: Vec<_> = rounds(&output, "ok").iter().filter_map(|at| at.split(',').next_back()).collect();
        for point in
            ["txn-after-half", "txn-commit-sent", "txn-between-commit-and-end", "inbox-after-effect", "check-decided"]
        {
            assert!(last_points.contains(&point), "no crash at {point}:\n{output}");
        }
        let guide = read("docs/how-to/rust/crash-test.md");
        for point in last_points.iter().filter_map(|point| point.split(':').next()) {
            assert!(guide.contains(&format!("`{point}`")), "the guide does not explain {point}");
        }
    }

    /// A point such as `txn-commit-sent` aborts a moment after its request, so a fast machine may show the mistake there already.
    fn assert_is_found(mistake: &'static str, points: &[&str], explanation: &str) -> (ShopPackage, String) {
        let shop = ShopPackage::new("mistakes", mistake);
        let mut commands = shop.tutorial_commands();
        if mistake == "call-without-key" {
            commands = commands
                .replace("\nEND\n", &format!(" && {AT_MOST_ONE_TEXT}\nEND\n"))
                .replace("rm -f", "rm -f texts.log");
        }
        let (code, output) = shop.run(&commands);
        assert_eq!(code, Some(1), "{output}");
        assert!(matches!(rounds(&output, "FAILED")[..], [point] if points.contains(&point)), "{output}");
        let (_, report) = output.split_once(": FAILED\n").unwrap();
        assert!(report.contains("missing packets: ") && report.contains("The usual cause"), "{output}");
        assert!(report.contains(explanation) && report.contains("--check has failed"), "{output}");
        (shop, output)
    }

    #[test]
    #[ignore = "slow"]
    fn write_on_a_second_connection_fails_again_with_the_printed_command() {
        let (shop, output) = assert_is_found("second-connection", &["txn-begun"], "has received no message");
        let command = output.lines().find_map(|line| line.strip_prefix("To repeat it: ")).unwrap();
        let (code, output) = shop.run(command);
        assert_eq!((code, rounds(&output, "FAILED")), (Some(1), vec!["txn-begun"]), "{output}");
    }

    #[test]
    #[ignore = "slow"]
    fn publish_after_the_commit_fails() {
        assert_is_found("publish-after-commit", &["txn-commit-sent", "send-before"], "has received no message");
    }

    #[test]
    #[ignore = "slow"]
    fn partner_call_without_a_key_fails() {
        assert_is_found(
            "call-without-key",
            &["txn-end-sent", "txn-after-end", "inbox-after-effect"],
            "The timeline of order-7:",
        );
    }

    #[test]
    #[ignore = "slow"]
    fn second_delivery_reveals_a_consumer_that_forgets_its_inbox() {
        let shop = ShopPackage::new("mistakes", "call-without-key");
        let (code, output) = shop.run(&format!(
            "mq crash-test --run 'sqlite3 shop.db \"DELETE FROM checkback_inbox; DELETE FROM packets\"; shop' \
             --drive 'curl -f -X POST {}/orders/7/pay' --check 'test -f texts.log && {AT_MOST_ONE_TEXT}'",
            shop.listen
        ));
        assert!(
            code == Some(1) && output.contains("when each message was delivered again: --check has failed"),
            "{output}"
        );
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
            (
                "--run 'env -u CRASH_TEST_VISITS shop' --drive true",
                "build it with `cargo build --features txn-sdk/failpoints`",
            ),
            ("--run shop --drive 'curl localhost:8080/no-such-path'", "--drive has reached no crash point"),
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
