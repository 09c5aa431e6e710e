//! A short soak of the real processes, and whether the soak catches mutants.

mod mutants;
mod scaling;

use std::path::Path;
use std::process::{Command, Output};

use mq_testkit::process::shop_launcher;

fn soak(program: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> (Output, String) {
    let mut command = Command::new(program);
    command.arg("soak").args(arguments).envs(variables.iter().copied()).env("RUST_LOG", "warn");
    let output = command.output().unwrap();
    let text = [&output.stdout[..], &output.stderr].concat();
    (output, String::from_utf8(text).unwrap())
}

/// Half a minute does not always have every fault of the gateway. Each soak must pass, and together they must have all faults.
#[test]
#[ignore = "needs Redis, nginx and MariaDB, and is slow"]
fn thirty_seconds_of_kills_lose_double_and_strand_nothing() {
    const MAX_SOAKS: usize = 10;
    let program = shop_launcher("shop-lab").unwrap();
    let mut unseen = vec![
        "declined payments: ",
        "failed refunds: ",
        "repeated webhooks: ",
        "reordered webhooks: ",
        "creations with status 500: ",
        "charges with status 500: ",
        "refunds with status 500: ",
    ];
    for _ in 0..MAX_SOAKS {
        let (output, text) = soak(&program, &["--minutes", "0.5"], &[]);
        assert!(output.status.success(), "{text}");
        println!("{text}");
        unseen.retain(|fault| text.lines().filter_map(|line| line.strip_prefix(fault)).all(|times| times == "0"));
        if unseen.is_empty() {
            return;
        }
    }
    panic!("no soak had these faults: {unseen:?}");
}
