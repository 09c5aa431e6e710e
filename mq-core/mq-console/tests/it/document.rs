//! The checked-in OpenAPI document is that of the code. `BLESS=1` writes it anew.

use mq_testkit::process::workspace;
use serde_json::Value;

#[test]
fn the_interface_document_is_that_of_the_code() {
    let document = serde_json::to_value(mq_console::openapi()).unwrap();
    let path = workspace().join("docs/interfaces/console.json");
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, serde_json::to_string_pretty(&document).unwrap() + "\n").unwrap();
    }
    let checked_in: Value = serde_json::from_slice(&std::fs::read(&path).unwrap_or_default()).unwrap_or_default();
    assert!(
        checked_in == document,
        "docs/interfaces/console.json differs: run BLESS=1 cargo test -p mq-console document"
    );
}
