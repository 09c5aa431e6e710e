//! The flags that select dead letters.

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use mq_admin::Admin;
use mq_protocol::dead_letter::{DeadLetterFilter, DeadLetterState, error_pattern};

use crate::options::time::{TimeSpec, resolve_span};

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct DeadLetterFlags {
    /// Only those with this error, or with the one error that contains this text. Numbers and ids in it are ignored. An empty
    /// text selects those without an error.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// Only those with this key: one of their KEYS, or a unique key.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) key: Option<String>,
    /// Only those that the group has consumed from this topic.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    topic: Option<String>,
    /// Only those that became dead letters since then: 30m (ago), or a time such as "2026-11-21 12:00:00".
    #[arg(long)]
    from: Option<TimeSpec>,
    /// Only those that became dead letters until then.
    #[arg(long)]
    until: Option<TimeSpec>,
}

impl DeadLetterFlags {
    /// Returns the filter for the open dead letters of a group.
    pub(super) async fn filter(&self, admin: &Admin, group: &str) -> Result<DeadLetterFilter> {
        let (from, to) = resolve_span(self.from, self.until)?;
        let filter = DeadLetterFilter {
            key: self.key.clone(),
            topic: self.topic.clone(),
            from,
            to,
            ..DeadLetterFilter::default()
        };
        let Some(text) = &self.error else { return Ok(filter) };
        // Closed dead letters count, too. Otherwise a command that is run twice could mean another error the second time.
        let any_state = DeadLetterFilter { states: DeadLetterState::ALL.into(), ..filter.clone() };
        let errors = admin.dead_letters(group, any_state).await?.summarize().await?;
        let patterns: Vec<&str> = errors.iter().map(|error| error.pattern.as_str()).collect();
        Ok(DeadLetterFilter { error: Some(choose_pattern(text, &patterns)?), ..filter })
    }
}

/// Returns the pattern that the user means. It selects nothing if no pattern contains the text.
fn choose_pattern(text: &str, patterns: &[&str]) -> Result<String> {
    let wanted = error_pattern(text);
    if wanted.is_empty() || patterns.contains(&wanted.as_str()) {
        return Ok(wanted);
    }
    let mut containing = patterns.iter().filter(|pattern| pattern.contains(wanted.as_str()));
    match (containing.next(), containing.next()) {
        (Some(one), Some(other)) => {
            bail!(
                "several errors contain {text:?}, such as {one:?} and {other:?}: give --error more of the one that you mean"
            )
        }
        (Some(only), None) => Ok((*only).to_owned()),
        (None, _) => Ok(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_chooses_the_error_that_equals_it_or_alone_contains_it() {
        let patterns = ["timeout", "timeout after # s", "no price for #"];
        for (text, expected) in [
            ("timeout", Some("timeout")),
            ("after 30 s", Some("timeout after # s")),
            ("no price for lamp-7", Some("no price for #")),
            ("time", None),
            ("unknown", Some("unknown")),
            ("", Some("")),
        ] {
            assert_eq!(choose_pattern(text, &patterns).ok().as_deref(), expected, "{text}");
        }
    }
}
