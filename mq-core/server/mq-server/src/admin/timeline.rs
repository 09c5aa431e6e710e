//! Formats an explanation for a terminal: its steps as a table, then the steps that wait or are missing. Equal steps of several
//! messages become one line with their number.

use std::collections::BTreeSet;

use mq_admin::explain::{Explanation, MissingStep, PendingStep, Stage, StepDetail, StepSource, TimelineStep};
use mq_client::UnixMillis;

use super::{OutputTable, timestamp};

/// How much of a unique key is shown to tell several messages apart.
const SHOWN_ID_CHARS: usize = 8;
/// A line names at most this many messages; of more it has the number.
const NAMED_MESSAGES: usize = 3;

pub(super) fn table(explanation: &Explanation) -> OutputTable {
    let Explanation { timeline, waiting, missing, .. } = explanation;
    let formatter =
        TimelineFormatter { messages: timeline.iter().map(|step| &step.message).collect::<BTreeSet<_>>().len() };
    let mut lines: Vec<String> =
        group_by(waiting, |one| (one.stage, shape(&one.what))).map(|same| formatter.waiting(&same)).collect();
    if waiting.is_empty() && missing.is_empty() {
        let may_be_skipped = timeline.iter().any(|step| step.detail == Some(StepDetail::MaybeSkipped));
        let caveat =
            if may_be_skipped { ", unless a group skipped it: only the group's position is known" } else { "" };
        lines.push(format!("nothing is missing{caveat}"));
    }
    let groups: Vec<Vec<&MissingStep>> = group_by(missing, |one| (one.stage, &one.fix, shape(&one.why))).collect();
    // Neighbouring reasons with the same fix share the line with that fix.
    for same_fix in groups.chunk_by(|one, next| one[0].fix == next[0].fix) {
        lines.extend(same_fix.iter().map(|same| formatter.missing(same)));
        lines.extend(Some(&same_fix[0][0].fix).filter(|fix| !fix.is_empty()).map(|fix| format!("    fix: {fix}")));
    }
    formatter.steps(timeline).remark(lines.join("\n")).indent("missing: ".len())
}

/// Formats the lines of an explanation, and names the messages that each line is about.
struct TimelineFormatter {
    /// The number of messages in the whole explanation.
    messages: usize,
}

impl TimelineFormatter {
    fn steps(&self, timeline: &[TimelineStep]) -> OutputTable {
        let dates: BTreeSet<String> = timeline.iter().map(|step| timestamp::date(step.at)).collect();
        // If all steps are of one day, its date is the column's title.
        let date = if dates.len() == 1 { dates.first().cloned() } else { None };
        let near = date.as_ref().map(|_| timeline[0].at);
        let mut table = OutputTable::new(&["at", "step", "what", "source"]).title("at", date).prose(&["what"]);
        // With few messages, steps that differ in a number, such as that of a retry, stay separate.
        let are_many = self.messages > NAMED_MESSAGES;
        let groups = group_by(timeline, |step| {
            (step.stage, step.source, &step.client, if are_many { shape(&step.what) } else { vec![Some(&*step.what)] })
        });
        for same in groups {
            let step = same[0];
            let last = same[same.len() - 1];
            let message_names = match self.message_names(same.iter().map(|step| &*step.message)) {
                message_names if message_names.is_empty() => message_names,
                message_names => format!("{message_names}: "),
            };
            let is_once_each = same.iter().map(|step| &step.message).collect::<BTreeSet<_>>().len() == same.len();
            let times = match same.len() {
                1 => String::new(),
                _ if are_many => format!(", until {}", time(last.at, Some(step.at))),
                _ if is_once_each && last.at == step.at => String::new(),
                _ if is_once_each => format!(", the last at {}", time(last.at, Some(step.at))),
                times => format!(", {times} times until {}", time(last.at, Some(step.at))),
            };
            let until = due(same.iter().filter_map(|step| step.until)).map(|due| format!(", due at {due}"));
            let until = until.unwrap_or_default();
            let client = step.client.as_ref().map(|client| format!(", client {client}")).unwrap_or_default();
            let what = format!(
                "{message_names}{}{client}{until}{times}",
                merge_sentences(same.iter().map(|step| &*step.what))
            );
            table.row([
                time(step.at, near).into(),
                stage_name(step.stage).into(),
                what.into(),
                source(step.source).into(),
            ]);
        }
        table
    }

    fn waiting(&self, same: &[&PendingStep]) -> String {
        let message_names = self.subject_suffix(same.iter().map(|one| &*one.message));
        let due = due(same.iter().filter_map(|one| one.due)).map(|due| format!(", at {due}")).unwrap_or_default();
        format!(
            "waiting: {}{message_names}: {}{due}",
            stage_name(same[0].stage),
            merge_sentences(same.iter().map(|one| &*one.what))
        )
    }

    fn missing(&self, same: &[&MissingStep]) -> String {
        let message_names = self.subject_suffix(same.iter().map(|one| &*one.message));
        let due =
            due(same.iter().filter_map(|one| one.due)).map(|due| format!("\n  retry: at {due}")).unwrap_or_default();
        format!(
            "missing: {}{message_names}: {}{due}",
            stage_name(same[0].stage),
            merge_sentences(same.iter().map(|one| &*one.why))
        )
    }

    fn subject_suffix<'m>(&self, messages: impl Iterator<Item = &'m str>) -> String {
        match self.message_names(messages) {
            message_names if message_names.is_empty() => message_names,
            message_names => format!(" of {message_names}"),
        }
    }

    /// Returns an empty text if the explanation has one message only.
    fn message_names<'m>(&self, messages: impl Iterator<Item = &'m str>) -> String {
        let messages: BTreeSet<&str> = messages.filter(|id| self.messages > 1 && !id.is_empty()).collect();
        match messages.len() {
            0..=NAMED_MESSAGES => messages.into_iter().map(short_id).collect::<Vec<_>>().join(", "),
            more => format!("{more} messages"),
        }
    }
}

/// Groups elements by a key. A group stands at the place of its first element.
fn group_by<'a, T, K: PartialEq>(all: &'a [T], key: impl Fn(&'a T) -> K) -> impl Iterator<Item = Vec<&'a T>> {
    let mut groups: Vec<(K, Vec<&T>)> = Vec::new();
    for one in all {
        let key = key(one);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, same)) => same.push(one),
            None => groups.push((key, vec![one])),
        }
    }
    groups.into_iter().map(|(_, same)| same)
}

/// A sentence without its numbers. Sentences of equal shape become one line.
fn shape(text: &str) -> Vec<Option<&str>> {
    text.split(' ').map(|word| Some(word).filter(|word| word.parse::<u64>().is_err())).collect()
}

/// Merges sentences of equal shape into one, with the smallest and the largest of each number.
fn merge_sentences<'t>(texts: impl Iterator<Item = &'t str>) -> String {
    let texts: Vec<Vec<&str>> = texts.map(|text| text.split(' ').collect()).collect();
    let word = |(at, word): (usize, &&str)| {
        let numbers = texts.iter().filter_map(|words| words[at].parse::<u64>().ok());
        match (numbers.clone().min(), numbers.max()) {
            (Some(min), Some(max)) if min < max => format!("{min} to {max}"),
            _ => (*word).to_owned(),
        }
    };
    texts[0].iter().enumerate().map(word).collect::<Vec<_>>().join(" ")
}

/// Formats a time, or the first and the last of several.
fn due(times: impl Iterator<Item = UnixMillis>) -> Option<String> {
    let times: BTreeSet<UnixMillis> = times.collect();
    let first = *times.first()?;
    let last = *times.last()?;
    let shown = time(first, Some(timestamp::now()));
    Some(if first == last { shown } else { format!("{shown} to {}", time(last, Some(first))) })
}

/// Formats a time, with its date if `near` is of another day.
fn time(at: UnixMillis, near: Option<UnixMillis>) -> String {
    let date = timestamp::date(at);
    let is_known = near.is_some_and(|near| timestamp::date(near) == date);
    if is_known { timestamp::time_of_day(at) } else { format!("{date} {}", timestamp::time_of_day(at)) }
}

/// Shortens a unique key to its end, which differs between messages of one producer. JSON has the whole key.
fn short_id(id: &str) -> String {
    match id.char_indices().rev().nth(SHOWN_ID_CHARS - 1) {
        Some((at, _)) if at > 0 => format!("…{}", &id[at..]),
        _ => id.to_owned(),
    }
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Cause => "cause",
        Stage::Half => "half message",
        Stage::Check => "check",
        Stage::Operator => "operator",
        Stage::Parked => "parked",
        Stage::Verdict => "verdict",
        Stage::Delayed => "delay",
        Stage::Visible => "message",
        Stage::Delivery => "delivery",
        Stage::Retry => "retry",
        Stage::Inbox => "inbox",
        Stage::DeadLetter => "dead letter",
        Stage::Search => "search",
    }
}

fn source(source: StepSource) -> &'static str {
    match source {
        StepSource::Log => "log",
        StepSource::Broker => "broker",
        StepSource::Trace => "trace",
        StepSource::Consumer => "consumer",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: UnixMillis = UnixMillis(1_700_000_000_000);

    fn missing(message: &str, why: &str, fix: &str) -> MissingStep {
        MissingStep {
            stage: Stage::Delivery,
            message: message.into(),
            why: why.into(),
            due: None,
            fix: fix.into(),
            remedy: None,
        }
    }

    fn step(message: &str, what: String) -> TimelineStep {
        let message = message.to_owned();
        TimelineStep {
            at: AT,
            stage: Stage::Visible,
            message,
            what,
            detail: None,
            effect: None,
            client: None,
            until: None,
            source: StepSource::Log,
        }
    }

    #[test]
    fn a_word_that_is_wider_than_the_terminal_wraps_within_the_table() {
        let timeline = vec![step("id-1", format!("POST /{}", "x".repeat(200))), step("id-1", "visible".to_owned())];
        let table = table(&Explanation { timeline, ..Explanation::default() }).render(80);
        assert!(table.lines().all(|line| line.len() <= 80), "{table}");
        assert_eq!((table.matches("source").count(), table.matches('x').count()), (1, 200), "{table}");
    }

    #[test]
    fn a_delivery_in_progress_is_shown_as_waiting() {
        let what = "packets is processing it".to_owned();
        let waiting = vec![PendingStep { stage: Stage::Delivery, message: "id-1".to_owned(), what, due: None }];
        let explanation = Explanation { key: "order-7".into(), waiting, ..Explanation::default() };
        assert_eq!(
            table(&explanation).remark_lines().collect::<Vec<_>>(),
            ["waiting: delivery: packets is processing it"]
        );
    }

    #[test]
    fn a_position_alone_does_not_prove_that_nothing_is_missing() {
        let timeline = vec![TimelineStep { detail: Some(StepDetail::MaybeSkipped), ..step("id-1", String::new()) }];
        let table = table(&Explanation { timeline, ..Explanation::default() });
        assert!(table.remark_lines().any(|line| line.contains("unless a group skipped it")));
    }

    #[test]
    fn two_messages_under_one_verdict_are_committed_once_each() {
        let committed = |message: &str, after| {
            let at = UnixMillis(AT.0 + after);
            let what = "committed".to_owned();
            TimelineStep { at, stage: Stage::Verdict, source: StepSource::Broker, ..step(message, what) }
        };
        let what = |timeline| {
            let explanation = Explanation { key: "order-7".into(), timeline, ..Explanation::default() };
            table(&explanation).rows()[0][2].as_str().expect("text").to_owned()
        };
        assert_eq!(what(vec![committed("id-1", 0), committed("id-2", 0)]), "id-1, id-2: committed");
        let later = what(vec![committed("id-1", 0), committed("id-2", 5)]);
        assert!(later.starts_with("id-1, id-2: committed, the last at ") && later.ends_with(".005"), "{later}");
    }

    fn remarks(missing: Vec<MissingStep>) -> Vec<String> {
        let visible = |one: &MissingStep| step(&one.message, "visible".to_owned());
        let timeline = missing.iter().map(visible).collect();
        let table = table(&Explanation { key: "order-7".into(), timeline, missing, ..Explanation::default() });
        table.remark_lines().map(str::to_owned).collect()
    }

    #[test]
    fn one_reason_for_thirty_messages_takes_one_line() {
        let behind = |number| {
            missing(
                &format!("id-{number}"),
                &format!("packets is {number} messages away from it"),
                "start more consumers",
            )
        };
        assert_eq!(
            remarks((1..=30).map(behind).collect()),
            [
                "missing: delivery of 30 messages: packets is 1 to 30 messages away from it",
                "    fix: start more consumers"
            ]
        );
        assert_eq!(
            remarks(vec![behind(1), missing("id-2", "points has no consumer online", "start more consumers")]),
            [
                "missing: delivery of id-1: packets is 1 messages away from it",
                "missing: delivery of id-2: points has no consumer online",
                "    fix: start more consumers"
            ]
        );
        assert_eq!(remarks(vec![missing("id-1", "nobody", "")]), ["missing: delivery: nobody"]);
        assert_eq!(remarks(Vec::new()), ["nothing is missing"]);
    }
}
