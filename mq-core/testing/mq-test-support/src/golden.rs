//! Compares what the code generates with a checked-in file that people read or edit: a docs page, an OpenAPI document
//! or a table of cases. `BLESS=1` rewrites the file.

use std::path::Path;

use serde_json::Value;

const HOW_TO_UPDATE: &str = "run this test with BLESS=1, and review the difference";

/// Fails unless the file has exactly this text. A relative path starts at the crate of the test.
#[track_caller]
pub fn assert_golden_text(path: impl AsRef<Path>, actual: &str) {
    let path = path.as_ref();
    let expected = read_or_update(path, actual);
    for (number, (actual, expected)) in (1..).zip(actual.lines().zip(expected.lines())) {
        assert_eq!(actual, expected, "{}:{number} differs; {HOW_TO_UPDATE}", path.display());
    }
    assert!(actual == expected, "{} ends differently; {HOW_TO_UPDATE}", path.display());
}

/// Like [`assert_golden_text`], for a JSON document. It ignores the order of keys, which depends on the features of
/// serde_json.
#[track_caller]
pub fn assert_golden_json(path: impl AsRef<Path>, actual: &Value) {
    let path = path.as_ref();
    let expected: Value = serde_json::from_str(&read_or_update(path, &format!("{actual:#}\n"))).unwrap_or_default();
    assert!(*actual == expected, "{} differs; {HOW_TO_UPDATE}", path.display());
}

/// Returns the text of the file, which is empty if the file is missing.
fn read_or_update(path: &Path, actual: &str) -> String {
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(path, actual).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
    std::fs::read_to_string(path).unwrap_or_default()
}
