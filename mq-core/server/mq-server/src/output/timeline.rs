//! Formats an explanation for a terminal: a table of steps for each message, then the steps that are scheduled, wait or are
//! missing, and what was not searched. Equal reasons of several messages become one line, and so do many groups without a
//! problem.

use std::collections::BTreeSet;

use mq_admin::explain::{Explanation, MissingStep, PendingStep, Stage, StepDetail, StepSource, TimelineStep};
use mq_client::UnixMillis;

use super::{OutputTable, layout, print_line, printable, timestamp};

/// How much of a unique key is shown to tell several messages apart.
const SHOWN_ID_CHARS: usize = 8;
/// A line names at most this many messages; of more it has the number.
const NAMED_MESSAGES: usize = 3;
/// With more groups that have no problem with a message, their steps would hide those of the others.
const MAX_UNFOLDED_GROUPS: usize = 10;
/// A row of folded groups names this many.
const NAMED_GROUPS: usize = 3;
/// Accompanies every mention of a timer, because a paid order that still has its closing timer looks like a mistake.
pub(crate) const TIMER_RULE: &str = "a timer fires even if it is no longer needed, so its handler must check the state";

/// Prints an explanation as `mq explain` does.
pub(crate) fn print(explanation: &Explanation) {
    print_line(render(explanation, super::width()));
}

pub(crate) fn render(explanation: &Explanation, width: usize) -> String {
    let messages: Vec<Vec<&TimelineStep>> = group_by(&explanation.timeline, |step| &step.message).collect();
    let mut sections = Vec::new();
    let mut has_folded = false;
    for steps in &messages {
        let folded = fold_groups(steps);
        has_folded |= folded.len() < steps.len();
        let table = steps_table(&folded).render(width);
        sections.push(if messages.len() > 1 {
            format!("{}\n{table}\n", heading(explanation, &steps[0].message))
        } else {
            table
        });
    }
    let mut conclusions = conclusions(explanation, &TimelineFormatter { messages: messages.len() });
    if has_folded {
        conclusions.push("folded: the groups without a problem; --json has each of their steps".to_owned());
    }
    sections.push(layout::paragraphs(&conclusions, width, "missing: ".len()));
    sections.join("\n")
}

fn heading(explanation: &Explanation, message: &str) -> String {
    let topic = explanation.topics.get(message).map(|topic| format!(" of {topic}")).unwrap_or_default();
    let tag = explanation.tags.get(message).map(|tag| format!(", tag {tag}")).unwrap_or_default();
    printable::line(&format!("message {message}{topic}{tag}"))
}

fn conclusions(explanation: &Explanation, formatter: &TimelineFormatter) -> Vec<String> {
    let Explanation { waiting, missing, searched, unsearched, .. } = explanation;
    let (scheduled, in_progress): (Vec<_>, Vec<_>) =
        group_by(waiting, |one| (one.stage, shape(&one.what))).partition(|same| same[0].is_scheduled());
    let mut lines: Vec<String> = scheduled.iter().map(|same| formatter.pending(same)).collect();
    if !scheduled.is_empty() {
        lines.push(format!("    note: {TIMER_RULE}"));
    }
    lines.extend(in_progress.iter().map(|same| formatter.pending(same)));
    if in_progress.is_empty() && missing.is_empty() {
        lines.push(format!("nothing is missing in {}", searched.join(", and in ")));
    }
    let groups: Vec<Vec<&MissingStep>> = group_by(missing, |one| (one.stage, &one.fix, shape(&one.why))).collect();
    // Neighbouring reasons with the same fix share the line with that fix.
    for same_fix in groups.chunk_by(|one, next| one[0].fix == next[0].fix) {
        lines.extend(same_fix.iter().flat_map(|same| formatter.missing(same)));
        lines.extend(Some(&same_fix[0][0].fix).filter(|fix| !fix.is_empty()).map(|fix| format!("    fix: {fix}")));
    }
    lines.extend(unsearched.iter().map(|place| format!("not searched: {place}")));
    lines
}

/// Returns the steps of one message. If many groups have no problem with it, one step stands for those that may have skipped it,
/// and one for the others.
fn fold_groups(steps: &[&TimelineStep]) -> Vec<TimelineStep> {
    let groups: BTreeSet<&str> = steps.iter().filter_map(|step| step.untroubled_group.as_deref()).collect();
    if groups.len() <= MAX_UNFOLDED_GROUPS {
        return steps.iter().copied().cloned().collect();
    }
    let unconfirmed: BTreeSet<&str> = steps
        .iter()
        .filter(|step| step.detail == Some(StepDetail::MaybeSkipped))
        .filter_map(|step| step.untroubled_group.as_deref())
        .collect();
    let confirmed = &groups - &unconfirmed;
    let mut shown: Vec<TimelineStep> =
        steps.iter().copied().filter(|step| step.untroubled_group.is_none()).cloned().collect();
    shown.extend(folded_step(steps, &confirmed, "handled or not wanted by"));
    shown.extend(folded_step(steps, &unconfirmed, "acknowledged or skipped by"));
    shown.sort_by_key(|step| step.at);
    shown
}

/// Returns a step that stands for all steps of these groups, at the time of the last one.
fn folded_step(steps: &[&TimelineStep], groups: &BTreeSet<&str>, outcome: &str) -> Option<TimelineStep> {
    let last =
        steps.iter().rfind(|step| step.untroubled_group.as_deref().is_some_and(|group| groups.contains(group)))?;
    let names = groups.iter().copied().take(NAMED_GROUPS).collect::<Vec<_>>().join(", ");
    let what = match groups.len().saturating_sub(NAMED_GROUPS) {
        0 => format!("{outcome} {names}"),
        more => format!("{outcome} {names} and {more} more"),
    };
    let last = TimelineStep::clone(last);
    Some(TimelineStep { stage: Stage::Delivery, what, client: None, source: StepSource::Broker, ..last })
}

/// Returns the steps of one message. Equal steps become one row.
fn steps_table(steps: &[TimelineStep]) -> OutputTable {
    let dates: BTreeSet<String> = steps.iter().map(|step| timestamp::date(step.at)).collect();
    // If all steps are of one day, its date is the column's title.
    let date = if dates.len() == 1 { dates.first().cloned() } else { None };
    let near = date.as_ref().map(|_| steps[0].at);
    let mut table = OutputTable::new(&["at", "step", "what", "source"]).title("at", date).prose(&["what"]);
    for same in group_by(steps, |step| (step.stage, step.source, &step.client, &step.what)) {
        let step = same[0];
        let times = match same.len() {
            1 => String::new(),
            times => format!(", {times} times until {}", time(same[times - 1].at, Some(step.at))),
        };
        let until =
            due(same.iter().filter_map(|step| step.until)).map(|due| format!(", due at {due}")).unwrap_or_default();
        let client = step.client.as_ref().map(|client| format!(", client {client}")).unwrap_or_default();
        let what = format!("{}{client}{until}{times}", step.what);
        table.row([time(step.at, near).into(), stage_name(step.stage).into(), what.into(), source(step.source).into()]);
    }
    table
}

/// Formats the steps that wait or are missing, and names the messages that each line is about.
struct TimelineFormatter {
    /// The number of messages in the whole explanation.
    messages: usize,
}

impl TimelineFormatter {
    fn pending(&self, same: &[&PendingStep]) -> String {
        let message_names = self.subject_suffix(same.iter().map(|one| &*one.message));
        let due = due(same.iter().filter_map(|one| one.due)).map(|due| format!(", at {due}")).unwrap_or_default();
        let what = merge_sentences(same.iter().map(|one| &*one.what));
        if same[0].is_scheduled() {
            format!("scheduled: message{message_names}: {what}{due}")
        } else {
            format!("waiting: {}{message_names}: {what}{due}", stage_name(same[0].stage))
        }
    }

    fn missing(&self, same: &[&MissingStep]) -> Vec<String> {
        let message_names = self.subject_suffix(same.iter().map(|one| &*one.message));
        let why = merge_sentences(same.iter().map(|one| &*one.why));
        let mut lines = vec![format!("missing: {}{message_names}: {why}", stage_name(same[0].stage))];
        lines.extend(due(same.iter().filter_map(|one| one.due)).map(|due| format!("  retry: at {due}")));
        lines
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
        Stage::Outbox => "outbox",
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
        StepSource::Relay => "relay",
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
            error: None,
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
            untroubled_group: None,
        }
    }

    #[test]
    fn a_word_that_is_wider_than_the_terminal_wraps_within_the_table() {
        let timeline = vec![step("id-1", format!("POST /{}", "x".repeat(200))), step("id-1", "visible".to_owned())];
        let table = render(&Explanation { timeline, ..Explanation::default() }, 80);
        assert!(table.lines().all(|line| line.len() <= 80), "{table}");
        assert_eq!((table.matches("source").count(), table.matches('x').count()), (1, 200), "{table}");
    }

    #[test]
    fn a_delivery_in_progress_is_shown_as_waiting() {
        let what = "packets is processing it".to_owned();
        let waiting = vec![PendingStep { stage: Stage::Delivery, message: "id-1".to_owned(), what, due: None }];
        let explanation = Explanation { key: "order-7".into(), waiting, ..Explanation::default() };
        assert_eq!(render(&explanation, 80), "waiting: delivery: packets is processing it");
    }

    #[test]
    fn nothing_is_missing_when_only_a_timer_remains() {
        let what = "it is delivered to CLOSE_DUE in 29 min".to_owned();
        let waiting = vec![PendingStep { stage: Stage::Delayed, message: "id-1".to_owned(), what, due: None }];
        let searched = vec!["the topic PAID".to_owned()];
        let text = render(&Explanation { waiting, searched, ..Explanation::default() }, 120);
        let scheduled = "scheduled: message: it is delivered to CLOSE_DUE in 29 min";
        assert_eq!(text, format!("{scheduled}\n    note: {TIMER_RULE}\nnothing is missing in the topic PAID"));
    }

    #[test]
    fn nothing_is_missing_only_in_what_was_searched() {
        let searched = vec!["the topic PAID".to_owned()];
        let explanation = Explanation { searched, unsearched: vec!["outboxes".to_owned()], ..Explanation::default() };
        assert_eq!(render(&explanation, 80), "nothing is missing in the topic PAID\nnot searched: outboxes");
    }

    #[test]
    fn steps_are_grouped_by_message() {
        let steps = [("id-1", "first"), ("id-2", "second"), ("id-1", "third")];
        let timeline = steps.map(|(message, what)| step(message, what.to_owned())).into();
        let topics = [("id-1".to_owned(), "PAID".to_owned())].into();
        let text = render(&Explanation { timeline, topics, ..Explanation::default() }, 80);
        let places = ["message id-1 of PAID", "first", "third", "message id-2", "second"].map(|part| text.find(part));
        assert!(places[0].is_some() && places.is_sorted(), "{text}");
    }

    fn remarks(missing: Vec<MissingStep>) -> Vec<String> {
        let formatter = TimelineFormatter { messages: missing.len() };
        conclusions(&Explanation { missing, ..Explanation::default() }, &formatter)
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
    }
}
