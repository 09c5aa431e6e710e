//! Writes the command line that shows a table in a terminal, or that does what a button did.

use std::fmt::Display;

pub(crate) struct CommandLineFactory {
    pub(crate) name_servers: String,
}

impl CommandLineFactory {
    /// Begins a line of `mq admin`. `words` are a noun, a verb, and flags without values.
    pub(crate) fn admin(&self, words: &str) -> CommandLine<'_> {
        self.mq(&format!("admin {words}"))
    }

    pub(crate) fn mq(&self, words: &str) -> CommandLine<'_> {
        CommandLine {
            name_servers: &self.name_servers,
            words: format!("mq {words}"),
            arguments: Vec::new(),
            options: String::new(),
        }
    }
}

pub(crate) struct CommandLine<'l> {
    name_servers: &'l str,
    words: String,
    arguments: Vec<String>,
    options: String,
}

impl CommandLine<'_> {
    pub(crate) fn argument(mut self, value: &str) -> Self {
        self.arguments.push(value.to_owned());
        self
    }

    pub(crate) fn option(mut self, name: &str, value: impl Display) -> Self {
        let value = value.to_string();
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.options += &format!(" --{name}{separator}{}", quoted(&value));
        self
    }

    /// Adds a flag after the arguments, where one with an optional value cannot take an argument as that value.
    pub(crate) fn flag(mut self, name: &str) -> Self {
        self.options += &format!(" --{name}");
        self
    }

    pub(crate) fn optional(self, name: &str, value: Option<impl Display>) -> Self {
        value.into_iter().fold(self, |line, value| line.option(name, value))
    }

    pub(crate) fn end(self) -> String {
        let Self { name_servers, words, arguments, options } = self;
        let name_servers = quoted(name_servers);
        let looks_like_a_flag = arguments.iter().any(|argument| argument.starts_with('-'));
        let arguments = arguments.iter().fold(String::new(), |all, argument| all + " " + &quoted(argument));
        match looks_like_a_flag {
            true => format!("{words}{options} -n {name_servers} --{arguments}"),
            false => format!("{words}{arguments}{options} -n {name_servers}"),
        }
    }
}

/// Quotes a word for a POSIX shell. Keys and names come from clients, and an operator pastes the line into a terminal.
///
/// A terminal acts on a pasted control character before the shell sees the quotes, so `printf` writes it. A line feed
/// is safe within quotes.
fn quoted(word: &str) -> String {
    let is_control = |character: char| character.is_ascii_control() && character != '\n';
    let mut controls = word.matches(is_control);
    let mut line = String::new();
    for text in word.split(is_control) {
        line.push_str(&shlex::try_quote(text).expect("only NUL cannot be quoted, and it is a control character"));
        line.extend(controls.next().map(|control| format!(r#""$(printf '\{:03o}')""#, control.as_bytes()[0])));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_and_the_argument_parser_take_every_value_as_it_is() {
        let lines = CommandLineFactory { name_servers: "a:1;b:2".into() };
        assert_eq!(
            lines.admin("message query").argument("%DLQ%g").argument("it's $(x)").optional("queue", None::<u32>).end(),
            r#"mq admin message query '%DLQ%g' "it's "'$(x)' -n 'a:1;b:2'"#
        );
        assert_eq!(
            lines.admin("group progress").argument("-g").option("topic", "-t").end(),
            "mq admin group progress --topic=-t -n 'a:1;b:2' -- -g"
        );
    }

    #[test]
    fn a_control_character_reaches_the_program_but_not_the_terminal() {
        let word = "a\tb'\u{1b}\n款\u{7f}";
        let line = format!("printf %s {}", quoted(word));
        assert!(!line.contains(['\t', '\u{1b}', '\u{7f}']), "{line:?}");
        let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
        assert_eq!(output.stdout, word.as_bytes());
    }
}
