//! Writes the command line that shows a table in a terminal, or that does what a button did.

use std::fmt::Display;

use mq_admin::shell::{self, quoted};
use mq_admin::time::{format_point, nearest_plausible};
use mq_client::UnixMillis;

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
        self.options += &format!(" {}", shell::option(name, &value.to_string()));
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

    /// Adds a time in a readable form. `mq` rejects an implausible one, and the nearest plausible one selects the same messages.
    pub(crate) fn time_bound(self, name: &str, millis: Option<i64>) -> Self {
        self.optional(name, millis.map(|millis| format_point(nearest_plausible(UnixMillis(millis)))))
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
}
