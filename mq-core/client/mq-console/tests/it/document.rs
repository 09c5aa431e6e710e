//! The checked-in OpenAPI document is that of the code. `BLESS=1` writes it anew.

use mq_test_support::assert_golden_json;

#[test]
fn the_interface_document_is_that_of_the_code() {
    let document = serde_json::to_value(mq_console::openapi()).unwrap();
    assert_golden_json("../../../docs/interfaces/console.json", &document);
}
