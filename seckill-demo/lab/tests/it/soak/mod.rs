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

#[test]
fn thirty_seconds_of_kills_lose_double_and_strand_nothing() {
    let program = shop_launcher("shop-lab").unwrap();
    let (output, text) = soak(&program, &["--minutes", "0.5"], &[]);
    assert!(output.status.success(), "{text}");
    println!("{text}");
}
