//! Compares the copies of the reserved property names with the original. With a different list, a library would compute
//! another fingerprint than the others.

use std::fs;

use mq_protocol::fingerprint::{RESERVED_NAMES, RESERVED_PREFIXES};

/// A file, the texts around its names, and the texts around its prefixes.
const COPIES: [(&str, [&str; 2], [&str; 2]); 4] = [
    (
        "docs/reference/sql-contract.md",
        ["The reserved names are:\n\n```text", "```"],
        ["The reserved prefixes are", ". The"],
    ),
    ("txn/clients/go/inbox.go", ["reservedNames = strings.Fields(", ")"], ["reservedPrefixes = strings.Fields(", ")"]),
    ("txn/clients/python/src/checkback/_inbox.py", ["\n_NAMES = \"\"\"", "\""], ["_RESERVED_PREFIXES = (", ")"]),
    (
        "txn/clients/spring/src/main/java/io/checkback/spring/InboxRow.java",
        ["RESERVED_NAMES = Set.of(\"\"\"", "\""],
        ["RESERVED_PREFIXES = Set.of(", ")"],
    ),
];

fn words_between<'t>(text: &'t str, [start, end]: [&str; 2]) -> Vec<&'t str> {
    let (_, rest) = text.split_once(start).expect("the list has a start");
    let (list, _) = rest.split_once(end).expect("the list has an end");
    list.split([' ', '\t', '\n', '"', '`', ',']).filter(|word| !matches!(*word, "" | "and")).collect()
}

#[test]
fn every_library_reserves_the_same_properties() {
    for (file, names, prefixes) in COPIES {
        let text = fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert_eq!(words_between(&text, names), RESERVED_NAMES, "{file}");
        assert_eq!(words_between(&text, prefixes), RESERVED_PREFIXES, "{file}");
    }
}
