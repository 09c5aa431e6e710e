//! The copy of the sources that has all mutants in it.

use std::path::PathBuf;

use mq_testkit::mutation;

use super::catalog::MUTANTS;

/// The crates whose sources have mutants.
const MUTATED_CRATES: [&str; 2] = ["txn/txn-coordinator/src/lib.rs", "txn/txn-sdk/src/lib.rs"];
/// The proof alone, under a name that no other crate's tests have. The mutants nest its futures deeper than rustc looks
/// by default.
const TEST: (&str, &str) = (
    "mq-core/testing/mq-lab/tests/mutants.rs",
    "#![recursion_limit = \"256\"]\n#[path = \"it/proof/mod.rs\"]\nmod proof;\n",
);

/// Returns the changed files and their texts.
pub(super) fn mutated_files() -> Vec<(&'static str, String)> {
    let edits = MUTANTS.iter().flat_map(|mutant| mutant.edits.iter().map(move |edit| (mutant.name, edit)));
    let mut files = mutation::mutated_files(edits, &MUTATED_CRATES);
    files.push((TEST.0, TEST.1.to_owned()));
    files
}

/// Builds the proof with all mutants in it, and returns the program.
pub(super) fn build() -> PathBuf {
    mutation::build("proof", mutated_files(), &["test", "--no-run"], ["--test", "mutants"])
}
