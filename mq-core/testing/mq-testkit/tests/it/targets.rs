//! A target without tests has `test = false` or `doctest = false`, which saves a run of the compiler. Cargo would skip
//! its first test silently, so these tests compare the manifests with the sources.

use std::fs;

use cargo_metadata::{MetadataCommand, Target};
use mq_test_support::workspace_files;

/// Returns each library and program with the text of all its sources.
fn targets() -> Vec<(Target, String)> {
    let metadata = MetadataCommand::new().no_deps().other_options(["--offline".to_owned()]).exec().unwrap();
    let files = workspace_files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "rs"));
    let files: Vec<_> = files.map(|path| path.canonicalize().unwrap()).collect();
    let targets = metadata.packages.into_iter().flat_map(|package| package.targets);
    let mut found = Vec::new();
    for target in targets.filter(|target| target.is_lib() || target.is_bin()) {
        let mut root = target.src_path.canonicalize().unwrap();
        // The modules beside a `lib.rs` belong to the library.
        if target.is_lib() || !root.with_file_name("lib.rs").exists() {
            root.pop();
        }
        let sources = files.iter().filter(|path| path.starts_with(&root));
        found.push((target, sources.map(|path| fs::read_to_string(path).unwrap()).collect()));
    }
    found
}

#[test]
fn unit_tests_are_enabled_exactly_where_they_exist() {
    for (target, text) in targets() {
        let has_tests = text.contains("#[test]") || text.contains("#[tokio::test");
        assert_eq!(target.test, has_tests, "{} needs `test = {has_tests}` in its Cargo.toml", target.src_path);
    }
}

#[test]
fn doctests_are_enabled_exactly_where_they_exist() {
    for (target, text) in targets().into_iter().filter(|(target, _)| target.is_lib()) {
        let docs = text.lines().map(str::trim).filter(|line| line.starts_with("///") || line.starts_with("//!"));
        let mut opening_fences = docs.filter_map(|line| line[3..].trim().strip_prefix("```")).step_by(2);
        let has_tests = opening_fences.any(|language| language != "text");
        assert_eq!(target.doctest, has_tests, "{} needs `doctest = {has_tests}` in its Cargo.toml", target.src_path);
    }
}
