//! Writes the words of a command that an operator pastes into a terminal.

/// Quotes a word for a POSIX shell. Keys and names come from clients.
///
/// A terminal acts on a pasted control character before the shell sees the quotes, so `printf` writes it. A line feed
/// is safe within quotes.
#[must_use]
pub fn quoted(word: &str) -> String {
    let is_control = |character: char| character.is_ascii_control() && character != '\n';
    let mut controls = word.matches(is_control);
    let mut line = String::new();
    for text in word.split(is_control) {
        line.push_str(&shlex::try_quote(text).expect("only NUL cannot be quoted, and it is a control character"));
        line.extend(controls.next().map(|control| format!(r#""$(printf '\{:03o}')""#, control.as_bytes()[0])));
    }
    line
}

/// Writes `--name value`. A value that begins with a dash is joined by `=`, so that it does not look like a flag.
#[must_use]
pub fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", quoted(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_character_reaches_the_program_but_not_the_terminal() {
        let word = "a\tb'\u{1b}\n款\u{7f}";
        let line = format!("printf %s {}", quoted(word));
        assert!(!line.contains(['\t', '\u{1b}', '\u{7f}']), "{line:?}");
        let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
        assert_eq!(output.stdout, word.as_bytes());
    }
}
