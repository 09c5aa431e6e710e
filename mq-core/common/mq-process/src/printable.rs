//! Makes text safe for a terminal. Clients choose keys, ids and bodies, and must not be able to control the terminal or to forge a
//! line. A control character is shown as its escape, such as `\n` or `\u{1b}`, so cleaning a text again does not change it.

/// Returns the text as one line.
#[must_use]
pub fn line(text: &str) -> String {
    escape_except(text, &[])
}

/// Keeps the line feeds and tabs of a text whose layout is our own.
#[must_use]
pub fn lines(text: &str) -> String {
    escape_except(text, &['\n', '\t'])
}

/// Like [`lines`], but no line after the first starts at the margin, so none can pass for a separate message.
#[must_use]
pub fn hanging(text: &str) -> String {
    let mut indented = String::with_capacity(text.len());
    for (number, line) in lines(text).split('\n').enumerate() {
        if number > 0 {
            indented.push_str(if line.is_empty() || line.starts_with(' ') { "\n" } else { "\n  " });
        }
        indented.push_str(line);
    }
    indented
}

fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !kept.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Includes Unicode's separators of lines, and the characters that reverse the direction of text.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(line("订单 \"é\" \\ \u{1b}[2J\u{9b}\u{202e}\r\n"), r#"订单 "é" \ \u{1b}[2J\u{9b}\u{202e}\r\n"#);
        assert_eq!(lines("a\n\tb\r"), "a\n\tb\\r");
    }

    #[test]
    fn later_lines_of_a_hanging_text_are_indented() {
        assert_eq!(hanging("a\nb\n\n    c"), "a\n  b\n\n    c");
    }
}
