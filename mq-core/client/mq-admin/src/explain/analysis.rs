//! Makes a timeline from the facts, and finds the likely cause of each missing step. Pure.

mod coverage;
mod deliveries;
mod outbox;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_client::{TraceRecord, Verdict};
use mq_protocol::ids::UnixMillis;

use super::facts::{DelayedMessageFacts, MessageKeyFacts, SendCause};
use super::{Explanation, MissingStep, PendingStep, Remedy, Stage, StepDetail, StepSource, TimelineStep};
use crate::shell;

/// How long after its time a delayed message may come. Brokers deliver such messages once a second.
const MAX_DELIVERY_DELAY: Duration = Duration::from_secs(5);

pub(super) fn analyze(facts: &MessageKeyFacts) -> Explanation {
    let mut builder = ExplanationBuilder {
        facts,
        now: facts.now,
        steps: Vec::new(),
        waiting: Vec::new(),
        missing: Vec::new(),
        unconfirmed_groups: BTreeMap::new(),
        untroubled: BTreeSet::new(),
    };
    for (database, row) in facts.relays.rows() {
        builder.outbox_row(database, row);
    }
    for transaction in &facts.transactions {
        let identity = (&transaction.id, &transaction.topic, transaction.fingerprint);
        let visible = facts.messages.iter().find(|one| (&one.id, &one.topic, one.fingerprint) == identity);
        let delayed = facts.delayed.iter().find(|one| (&one.id, &one.topic, one.fingerprint) == identity);
        builder.transaction(transaction, visible, delayed);
    }
    for delayed in &facts.delayed {
        let identity = (&delayed.id, &delayed.topic, delayed.fingerprint);
        let is_published = facts.messages.iter().any(|one| (&one.id, &one.topic, one.fingerprint) == identity);
        builder.delayed(delayed, is_published);
    }
    builder.causes();
    for message in &facts.messages {
        builder.message(message, facts.traces_of(&message.id));
    }
    for (id, record) in facts.traces.iter().flat_map(|(id, records)| records.iter().map(move |record| (id, record))) {
        let (stage, what) = traced(record, facts, id);
        builder.step(id, record.at(), stage, StepSource::Trace, what);
        if let Some(group) = record.consumer_group()
            && builder.untroubled.contains(&(id.clone(), group.to_owned()))
        {
            builder.last_step().untroubled_group = Some(group.to_owned());
        }
    }
    if let Some(error) = &facts.archive_error {
        let why = format!(
            "this explanation is incomplete: it covers only the brokers' disks, because the search of the archive failed: {error}"
        );
        builder.add_missing("", Stage::Search, why, "`mq tier status` shows the state of the bucket; then try again");
    }
    if !facts.brokers_without_master.is_empty() {
        let names = facts.brokers_without_master.join(", ");
        let why = format!("this explanation is incomplete: no master could be searched for {names}");
        builder.add_missing("", Stage::Search, why, "`mq admin cluster status`");
    }
    if builder.steps.is_empty() && builder.missing.is_empty() {
        builder.nothing_found(facts);
    }
    // The sort must be stable, so that a step without a time of its own stays after the step that led to it.
    builder.steps.sort_by_key(|step| step.at);
    Explanation {
        searched: coverage::searched(facts),
        unsearched: coverage::unsearched(facts, &builder.unconfirmed_groups),
        key: facts.key.clone(),
        topics: facts.topics_of_messages(),
        tags: facts.messages.iter().filter_map(|one| Some((one.id.clone(), one.tag.clone()?))).collect(),
        timeline: builder.steps,
        waiting: builder.waiting,
        missing: builder.missing,
    }
}

/// What fixes a missing step, for people and for programs.
struct SuggestedFix {
    text: String,
    remedy: Option<Remedy>,
}

impl<T: Into<String>> From<T> for SuggestedFix {
    fn from(text: T) -> Self {
        Self { text: text.into(), remedy: None }
    }
}

struct ExplanationBuilder<'f> {
    facts: &'f MessageKeyFacts,
    now: UnixMillis,
    steps: Vec<TimelineStep>,
    waiting: Vec<PendingStep>,
    missing: Vec<MissingStep>,
    /// The groups that may have skipped a message, each with the reason why the relays could not search its inbox.
    unconfirmed_groups: BTreeMap<String, Option<String>>,
    /// Each message's id with the groups that have no problem with it.
    untroubled: BTreeSet<(String, String)>,
}

impl ExplanationBuilder<'_> {
    fn step(&mut self, message: &str, at: UnixMillis, stage: Stage, source: StepSource, what: impl Into<String>) {
        let message = message.to_owned();
        let what = what.into();
        self.steps.push(TimelineStep {
            at,
            stage,
            message,
            what,
            detail: None,
            effect: None,
            client: None,
            until: None,
            source,
            untroubled_group: None,
        });
    }

    /// Names the client that caused the last step.
    fn by_client(&mut self, client: Option<&str>) {
        self.last_step().client = client.map(str::to_owned);
    }

    fn with_detail(&mut self, detail: StepDetail) {
        self.last_step().detail = Some(detail);
    }

    fn last_step(&mut self) -> &mut TimelineStep {
        self.steps.last_mut().expect("the caller has just added a step")
    }

    fn add_missing(&mut self, message: &str, stage: Stage, why: impl Into<String>, fix: impl Into<SuggestedFix>) {
        self.add_missing_until(None, message, stage, why, fix);
    }

    /// `due` is the time of the next automatic retry.
    fn add_missing_until(
        &mut self,
        due: Option<UnixMillis>,
        message: &str,
        stage: Stage,
        why: impl Into<String>,
        fix: impl Into<SuggestedFix>,
    ) {
        let SuggestedFix { text: fix, remedy } = fix.into();
        let message = message.to_owned();
        self.missing.push(MissingStep { stage, message, why: why.into(), error: None, due, fix, remedy });
    }

    fn last_missing(&mut self) -> &mut MissingStep {
        self.missing.last_mut().expect("the caller has just added a missing step")
    }

    /// Shows each cause once, however many messages it led to.
    fn causes(&mut self) {
        let facts = self.facts;
        let delayed = facts.delayed.iter().map(|message| (&message.id, &message.cause));
        let visible = facts.messages.iter().map(|message| (&message.id, &message.cause));
        let mut shown: Vec<&SendCause> = Vec::new();
        for (id, cause) in delayed.chain(visible) {
            if let Some(cause) = cause.as_ref().filter(|cause| !shown.contains(cause)) {
                shown.push(cause);
                self.step(id, cause.at, Stage::Cause, StepSource::Log, &*cause.what);
            }
        }
    }

    fn delayed(&mut self, delayed: &DelayedMessageFacts, is_published: bool) {
        let DelayedMessageFacts { id, topic, due, .. } = delayed;
        let what = format!("stored, to be delivered to {topic} later");
        self.step(id, delayed.stored_at, Stage::Delayed, StepSource::Log, what);
        self.last_step().until = *due;
        for (at, broker) in &delayed.moves {
            self.step(id, *at, Stage::Delayed, StepSource::Log, format!("moved to {broker} by a drain"));
        }
        if is_published {
            return;
        }
        if let Some(at) = delayed.recalled_at {
            let what = format!("recalled by its producer: it does not come to {topic}");
            return self.step(id, at, Stage::Delayed, StepSource::Log, what);
        }
        let overdue = due.map_or(Duration::ZERO, |due| self.now.since(due));
        if overdue > MAX_DELIVERY_DELAY && !self.facts.brokers_without_master.is_empty() {
            // A drain may have moved the message to a broker that could not be searched.
            return;
        }
        if delayed.is_archived && (due.is_none() || overdue > MAX_DELIVERY_DELAY) {
            let why = format!("it is not in {topic}: the topic's retention has removed it, or the topic was deleted");
            self.add_missing(id, Stage::Visible, why, "");
        } else if overdue > MAX_DELIVERY_DELAY {
            let why =
                format!("it was due in {topic} {} ago, but is not there: its broker is late", format_duration(overdue));
            self.add_missing(
                id,
                Stage::Visible,
                why,
                "`mq admin broker health` shows how late timers are, and a full disk",
            );
        } else {
            let left = due.map(|due| due.since(self.now)).filter(|left| !left.is_zero());
            let (stage, when) = match (due, left) {
                (None, _) => (Stage::Delayed, "after the time of its delay level".to_owned()),
                (_, None) => (Stage::Visible, "now".to_owned()),
                (_, Some(left)) => (Stage::Delayed, format!("in {}", format_duration(left))),
            };
            let what = format!("it is delivered to {topic} {when}");
            self.waiting.push(PendingStep { stage, message: id.clone(), what, due: *due });
        }
    }

    fn nothing_found(&mut self, facts: &MessageKeyFacts) {
        let topics = coverage::list(&facts.topics);
        let why = format!(
            "no half message and no message of {} has the key. Only a whole key is found, not a shortened one. If the \
             key is whole, its message was never sent, waits in an outbox without a relay, lacks this key (KEYS), or has expired. \
             It may also have been lost in a restore, or be on a removed broker, or in a topic on which your \
             user lacks the permission Get",
            if topics.is_empty() { "any topic" } else { topics.as_str() }
        );
        let fix = format!(
            "use the whole key, or read the producer's own log. A message of an outbox may still wait in the database: {}",
            outbox_hint(&facts.key)
        );
        self.add_missing("", Stage::Half, why, fix);
    }
}

fn outbox_hint(key: &str) -> String {
    format!("`mq outbox list {} --database URL` shows it", shell::option("key", key))
}

/// Returns the stage that a message reaches by being sent.
fn first_stage(facts: &MessageKeyFacts, id: &str) -> Stage {
    if facts.transactions.iter().any(|half| half.id == id) {
        Stage::Half
    } else if facts.delayed.iter().any(|delayed| delayed.id == id) {
        Stage::Delayed
    } else {
        Stage::Visible
    }
}

fn traced(record: &TraceRecord, facts: &MessageKeyFacts, id: &str) -> (Stage, String) {
    match record {
        TraceRecord::Sent { group, cost_ms, success, .. } => {
            let how = if *success { "sent" } else { "failed to send" };
            (first_stage(facts, id), format!("{group} {how} it in {}", millis(*cost_ms)))
        }
        TraceRecord::Begun { group, failed_before, .. } => {
            let again =
                if *failed_before > 0 { format!(", which failed {failed_before} times") } else { String::new() };
            (Stage::Delivery, format!("{group} began to handle it{again}"))
        }
        TraceRecord::Handled { group, cost_ms, success, .. } => {
            let how = if *success { "handled" } else { "failed to handle" };
            (Stage::Delivery, format!("{group} {how} it in {}", millis(*cost_ms)))
        }
        TraceRecord::Ended { group, verdict, by_check, .. } => {
            let verdict = match verdict {
                Verdict::Commit => "committed",
                Verdict::Rollback => "rolled back",
                Verdict::Unknown => "not known yet",
            };
            let cause = if *by_check { " after a check" } else { "" };
            (Stage::Verdict, format!("{group} reported{cause}: {verdict}"))
        }
    }
}

fn clients(count: usize) -> String {
    if count == 1 { "1 client".to_owned() } else { format!("{count} clients") }
}

/// Writes a cost. Clients report whole milliseconds.
fn millis(cost_ms: u64) -> String {
    if cost_ms == 0 { "less than 1 ms".to_owned() } else { format!("{cost_ms} ms") }
}

/// Writes a duration roughly, as people say it.
fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        0 => "less than a second".to_owned(),
        seconds @ 1..=119 => format!("{seconds} s"),
        seconds @ 120..=7199 => format!("{} min", seconds / 60),
        seconds @ 7200..=172_799 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
