//! Formats an error for people.

use super::printable;

/// Writes an error and its causes in one line, and omits a cause that the text before it contains.
#[must_use]
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    printable::hanging(&text)
}
