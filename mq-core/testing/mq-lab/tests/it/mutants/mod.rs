//! Mutation tests of the servers and the relay. Each mutant has to fail the test that it names. These mutants and those of the
//! simulation are built into one copy of the sources, and `PROOF_MUTANT` switches one on.

mod auth;
mod broker;
mod grpc;
mod relay;
mod rules;
mod tier;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use mq_testkit::mutation::{self, MUTANT_VARIABLE, SourceEdit};
use mq_testkit::process::workspace;

use crate::proof::mutants as simulation;

struct Mutant {
    name: &'static str,
    edits: &'static [SourceEdit],
    /// The test that has to fail.
    test: &'static str,
    /// A part of that test's message, so that a failure for another reason does not count.
    message: &'static str,
}

/// The tests of one crate, and the mutants that they have to catch.
struct MutantSuite {
    manifest: &'static str,
    /// The copy builds the crate's tests under this name, so that it does not build those of all other crates.
    name: &'static str,
    mutants: &'static [Mutant],
}

const SUITES: [MutantSuite; 6] = [rules::SUITE, broker::SUITE, grpc::SUITE, tier::SUITE, auth::SUITE, relay::SUITE];
/// The copy builds the simulation alone, as the test `mutants`. The mutants nest its futures deeper than rustc looks by
/// default.
const SIMULATION_FILE: &str = "mq-core/testing/mq-lab/tests/mutants.rs";
const SIMULATION_TEXT: &str = r#"#![recursion_limit = "256"]
#![allow(dead_code)]
#[path = "it/proof/mod.rs"]
mod proof;
"#;

fn mutants() -> impl Iterator<Item = &'static Mutant> {
    SUITES.iter().flat_map(|suite| suite.mutants)
}

fn mutated_files() -> BTreeMap<String, String> {
    let edits = mutants().flat_map(|mutant| mutant.edits.iter().map(|edit| (mutant.name, edit)));
    let mut files = mutation::mutated_files(edits.chain(simulation::edits()));
    files.insert(SIMULATION_FILE.to_owned(), SIMULATION_TEXT.to_owned());
    for MutantSuite { manifest, name, .. } in SUITES {
        let text = fs::read_to_string(workspace().join(manifest)).unwrap();
        let target = format!("\n[[test]]\nname = \"{name}\"\npath = \"tests/it/main.rs\"\n");
        files.insert(manifest.to_owned(), text + &target);
    }
    files
}

#[test]
fn every_mutant_applies_to_the_sources_and_is_documented() {
    drop(mutated_files());
    let page = fs::read_to_string(workspace().join("docs/internals/proof.md")).unwrap();
    for Mutant { name, test, .. } in mutants() {
        let (_, test) = test.rsplit_once("::").unwrap();
        let is_row =
            |line: &str| line.starts_with(&format!("| `{name}` | ")) && line.ends_with(&format!(" `{test}` |"));
        assert!(page.lines().any(is_row), "docs/internals/proof.md does not say that {name} is caught by {test}");
    }
}

mod proof {
    use super::*;

    /// Runs one test with a mutant, and returns what it has printed. The empty name is no mutant.
    fn run(program: &Path, test: &str, mutant: &str) -> String {
        let variables = [(MUTANT_VARIABLE, mutant), ("MODEL_SEEDS", "0..20000"), ("LONG_LIFE_SEEDS", "0..1")];
        let output = mutation::test_command(program, test).envs(variables).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[test]
    #[ignore = "needs Apache RocketMQ, and compiles a copy of the sources"]
    fn every_mutant_fails_its_test() {
        let mut table = Vec::new();
        let mut wrong = Vec::new();
        let mut targets = SUITES.map(|suite| ["--test", suite.name]).to_vec();
        targets.push(["--test", "mutants"]);
        // The model plays 20,000 seeds for each mutant. At level 1 it would use the unoptimised generics of other
        // crates.
        let command = ["test", "--no-run", "--config", "profile.dev.package.mq-replica.opt-level=2"];
        let mut programs = mutation::build("proof", mutated_files(), &command, &targets);
        // The copy's tests look for Apache's jars in the copy.
        let target = workspace().join("target");
        std::os::unix::fs::symlink(&target, target.join("proof/sources/target")).unwrap();
        simulation::assert_caught_by(&programs.pop().unwrap());
        for (suite, program) in SUITES.iter().zip(programs) {
            for test in suite.mutants.iter().map(|mutant| mutant.test).collect::<BTreeSet<_>>() {
                let printed = run(&program, test, "");
                assert!(printed.contains("ok. 1 passed"), "{test} does not pass without a mutant:\n{printed}");
            }
            for mutant in suite.mutants {
                let printed = run(&program, mutant.test, mutant.name);
                match printed
                    .lines()
                    .find(|line| line.contains(mutant.message))
                    .filter(|_| printed.contains("; 1 failed"))
                {
                    Some(message) => table.push(format!("{:<23} {message:.130}", mutant.name)),
                    None => wrong.push(format!("{} is not caught:\n{printed}", mutant.name)),
                }
            }
        }
        let total = format!("{} of {} mutants caught by their tests", table.len(), mutants().count());
        println!("{}\n{total}", table.join("\n"));
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
