//! Checks that the READMEs stay short enough for a first visit.

use std::fs;

use mq_test_support::workspace;

const MAX_WORDS: usize = 900;
const MAX_TABLES: usize = 2;

#[test]
fn readmes_stay_short() {
    for name in ["README.md", "README.zh-CN.md"] {
        let page = fs::read_to_string(workspace().join(name)).unwrap();
        let words = page.split_whitespace().count();
        assert!(words <= MAX_WORDS, "{name} has {words} words: move details to docs/");
        let tables = page.lines().filter(|line| line.starts_with("|-")).count();
        assert!(tables <= MAX_TABLES, "{name} has {tables} tables: move details to docs/");
    }
}
