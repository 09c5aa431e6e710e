//! Explains what happened to a visible message in each group.

use std::time::Duration;

use mq_client::TraceRecord;
use mq_protocol::body::{DeliveryWait, InboxStatus, KeyHolderState};
use mq_protocol::dead_letter::{DeadLetterState, SKIPPED_ERROR};
use mq_protocol::ids::UnixMillis;
use mq_protocol::throttle::Pause;

use super::super::facts::{GroupFacts, MessageFacts, RetryState};
use super::super::{PendingStep, Remedy, Stage, StepDetail, StepSource};
use super::{ExplanationBuilder, SuggestedFix, clients, format_duration};
use crate::shell;

impl ExplanationBuilder<'_> {
    pub(super) fn message(&mut self, message: &MessageFacts, traces: &[TraceRecord]) {
        let MessageFacts { id, topic, broker, queue, offset, .. } = message;
        let what = format!("visible at offset {offset} of queue {queue} of {topic} on {broker}");
        self.step(id, message.stored_at, Stage::Visible, StepSource::Log, what);
        if message.groups.is_empty() {
            let why = format!("no group reads {topic}: none is online, and none has left a position there");
            self.add_missing(id, Stage::Delivery, why, "start a consumer that subscribes to it");
        }
        for group in &message.groups {
            if !group.differing_filters.is_empty() {
                self.step(id, message.stored_at, Stage::Delivery, StepSource::Broker, differing_filters_text(group));
            }
            let (first_step, problems) = (self.steps.len(), self.missing.len() + self.waiting.len());
            self.group(message, group, traces);
            if self.missing.len() + self.waiting.len() == problems && is_uneventful(message, group, traces) {
                self.untroubled.insert((id.clone(), group.group.clone()));
                for step in &mut self.steps[first_step..] {
                    step.untroubled_group = Some(group.group.clone());
                }
            }
        }
    }

    fn group(&mut self, message: &MessageFacts, facts: &GroupFacts, traces: &[TraceRecord]) {
        let id = &message.id;
        let group = &facts.group;
        if let Some(InboxStatus::Done { key, at, effect }) = &facts.inbox {
            let suffix = effect.as_ref().map(|effect| format!(": {effect}")).unwrap_or_default();
            let what = format!(
                "the inbox of {group} has its row{}: the effect is committed{suffix}",
                row_key_text(key, id, ", ")
            );
            let source = if facts.is_inbox_relayed { StepSource::Relay } else { StepSource::Consumer };
            self.step(id, *at, Stage::Inbox, source, what);
            self.last_step().effect = effect.as_ref().map(ToString::to_string);
        }
        for retry in &facts.retries {
            let what = match retry.state {
                _ if retry.number < 2 && facts.dead_at.is_none() => {
                    format!("{group} gets it again: a consumer returned it without trying it")
                }
                _ if retry.number < 2 => format!("{group} gets it again: an operator has sent it"),
                RetryState::Delayed(_) => format!("{group} failed it and sent it back for try {}", retry.number),
                RetryState::Ready | RetryState::Done => {
                    format!("try {} for {group}: the one before failed", retry.number)
                }
            };
            self.step(id, retry.at, Stage::Retry, StepSource::Log, what);
        }
        if let Some(at) = facts.dead_at {
            self.step(id, at, Stage::DeadLetter, StepSource::Log, format!("a dead letter of {group}"));
            if facts.is_dead() && facts.wait.is_none() {
                return self.dead(message, facts, at);
            }
        }
        if let Some(wait) = &facts.wait {
            return self.scheduled(message, facts, wait);
        }
        if let Some(retry) = facts.retries.last() {
            if matches!(retry.state, RetryState::Ready)
                && let Some((why, fix)) = self.throttle_cause(facts)
            {
                return self.undelivered(message, facts, None, format!("try {} waits: {why}", retry.number), fix);
            }
            let (why, due) = match retry.state {
                RetryState::Done => {
                    return self.handled(message, facts, traces, &format!("at try {}", retry.number));
                }
                RetryState::Delayed(due) => (self.next_try(group, retry.number, due), due),
                RetryState::Ready if retry.number < 2 && facts.dead_at.is_none() => {
                    let online = clients(facts.consumers);
                    (format!("a consumer of {group} returned it without trying it; {online} online"), None)
                }
                RetryState::Ready if facts.consumers == 0 => {
                    (format!("{group} failed it, and has no consumer online for try {}", retry.number), None)
                }
                RetryState::Ready if retry.number < 2 => (format!("an operator has sent it to {group} again"), None),
                RetryState::Ready => (format!("{group} failed it; try {} is on its way", retry.number), None),
            };
            let start = if facts.consumers == 0 { "start a consumer; " } else { "" };
            let fix = format!("{start}read the consumer's log, or {}", group_command("status", group));
            return self.undelivered(message, facts, due, why, fix);
        }
        if let Some(filter) = &facts.excluded_by {
            let what = format!("not for {group}, which subscribes to {filter}");
            return self.step(id, message.stored_at, Stage::Delivery, StepSource::Broker, what);
        }
        if facts.broadcast {
            let what = format!("{group} broadcasts: each of its {} keeps its own position", clients(facts.consumers));
            return self.step(id, message.stored_at, Stage::Delivery, StepSource::Broker, what);
        }
        if let Some((at, until)) = facts.popped {
            self.step(id, at, Stage::Delivery, StepSource::Broker, format!("popped by {group}"));
            let comes_again = until.filter(|until| *until > self.now);
            let left = comes_again.map(|until| format_duration(until.since(self.now)));
            let until = left.map_or_else(|| "soon".to_owned(), |left| format!("in {left}"));
            let why = format!("{group} popped it and has not acknowledged it; unless it does, it comes again {until}");
            let fix = match facts.error {
                Some(_) => "remove the cause of the handler's error",
                None => "read the consumer's log: its handler is still running, or has failed",
            };
            return self.undelivered(message, facts, comes_again, why, fix);
        }
        match facts.committed {
            Some(committed) if committed > message.offset && facts.acks_unknown => {
                let what = format!("given to {group} by a pop; its broker does not report whether it was acknowledged");
                self.step(id, message.stored_at, Stage::Delivery, StepSource::Broker, what);
            }
            Some(committed) if committed > message.offset => self.passed(message, facts, traces),
            committed => self.not_reached(message, facts, traces, committed),
        }
    }

    /// Returns the cause and its fix if a pause or a rate withholds messages from connected consumers.
    fn throttle_cause(&self, facts: &GroupFacts) -> Option<(String, String)> {
        let group = &facts.group;
        if facts.consumers == 0 {
            return None;
        }
        if let Some(pause) = facts.throttle.pause {
            let why = match pause {
                Pause::Until(end) => format!("{group} is paused for another {}", format_duration(end.since(self.now))),
                Pause::Indefinite => format!("{group} is paused"),
            };
            return Some((why, format!("{} ends the pause", group_command("resume", group))));
        }
        let why = format!("{group} is limited to {} messages a second", facts.throttle.rate?);
        Some((why, format!("wait, or raise the rate; {} shows the time for its backlog", group_command("rate", group))))
    }

    fn next_try(&self, group: &str, number: i32, due: Option<UnixMillis>) -> String {
        format!("{group} failed it; try {number} {}", self.due_text(due))
    }

    fn due_text(&self, due: Option<UnixMillis>) -> String {
        match due.map(|due| due.since(self.now)) {
            None => "waits for its time".to_owned(),
            Some(Duration::ZERO) => "is due now".to_owned(),
            Some(left) => format!("comes in {}", format_duration(left)),
        }
    }

    /// Handles an unfinished message of a group whose deliveries the broker schedules.
    fn scheduled(&mut self, message: &MessageFacts, facts: &GroupFacts, wait: &DeliveryWait) {
        let group = &facts.group;
        let (why, due, fix) = match wait {
            DeliveryWait::Consumer => (format!("it waits for a consumer of {group}"), None, None),
            DeliveryWait::Retry { at, failed_attempts } => {
                let due = Some(UnixMillis(*at));
                let what = match failed_attempts {
                    0 => "has postponed it".to_owned(),
                    1 => "failed it once".to_owned(),
                    count => format!("failed it {count} times"),
                };
                let why = format!("{group} {what}; the next try {}", self.due_text(due));
                (why, due, Some(retry_fix(facts.error.as_deref())))
            }
            DeliveryWait::Key { message_id, state, error } => {
                let fix = match state {
                    KeyHolderState::Ready | KeyHolderState::InFlight if error.is_none() => None,
                    KeyHolderState::DeadLetter => Some(held_key_fix(group, message_id.as_deref())),
                    _ => Some(retry_fix(error.as_deref())),
                };
                (self.held_key_text(group, message_id.as_deref(), *state, error.as_deref()), None, fix)
            }
        };
        if let Some((cause, mut obstacle_fix)) = self.delivery_obstacle(facts) {
            if let Some(fix) = fix {
                obstacle_fix.text = format!("{fix}; also, {}", obstacle_fix.text);
            }
            return self.undelivered(message, facts, due, format!("{why}; {cause}"), obstacle_fix);
        }
        let is_young = self.now.0 - message.stored_at.0 < MAX_COMMIT_DELAY_MS;
        if is_young && fix.is_none() && facts.error.is_none() {
            self.waiting.push(PendingStep { stage: Stage::Delivery, message: message.id.clone(), what: why, due });
            return;
        }
        let fix = fix.unwrap_or_else(|| format!("look for slow or stuck handlers: {}", group_command("status", group)));
        self.undelivered(message, facts, due, why, fix);
    }

    /// Returns the cause and its fix if no consumer would receive a message even when its turn has come.
    fn delivery_obstacle(&self, facts: &GroupFacts) -> Option<(String, SuggestedFix)> {
        let group = &facts.group;
        if facts.consumers == 0 {
            let text = format!("start a consumer; {} shows them", group_command("clients", group));
            let remedy = Some(Remedy::StartConsumer { group: group.clone() });
            return Some((format!("{group} has no consumer online"), SuggestedFix { text, remedy }));
        }
        if let Some(filter) = &facts.excluded_by {
            let fix = format!("start a member that wants it; {} shows the filters", group_command("clients", group));
            return Some((format!("the connected members subscribe only to {filter}"), fix.into()));
        }
        self.throttle_cause(facts).map(|(why, fix)| (why, fix.into()))
    }

    /// Describes the first unfinished message of an order key, behind which another one waits.
    fn held_key_text(&self, group: &str, id: Option<&str>, state: KeyHolderState, error: Option<&str>) -> String {
        let id = id.map(|id| format!(", {id}")).unwrap_or_default();
        let state = match state {
            KeyHolderState::Ready => "which waits for a consumer".to_owned(),
            KeyHolderState::InFlight => "which is being handled".to_owned(),
            KeyHolderState::Retry { at } => format!("whose next try {}", self.due_text(Some(UnixMillis(at)))),
            KeyHolderState::DeadLetter => "which is a dead letter".to_owned(),
        };
        let error = error.map(|error| format!("; that message's handler error: {error}")).unwrap_or_default();
        format!("in {group} it waits behind an earlier message of its order key{id}, {state}{error}")
    }

    /// Returns the key by which `resend` finds the dead letter. The user's key finds the open dead letters of all its
    /// messages at once. It is not used if a broker that keeps no states would repeat a message that is handled by now.
    fn resend_key<'k>(&'k self, message: &'k MessageFacts, group: &str) -> &'k str {
        let in_group = |message: &'k MessageFacts| message.groups.iter().filter(|facts| *facts.group == *group);
        let mut dead = self.facts.messages.iter().flat_map(in_group).filter(|facts| facts.dead_at.is_some());
        let is_safe = dead.all(|facts| facts.is_dead() || facts.dead_letter_state.is_some());
        if self.facts.all_topics && is_safe { &self.facts.key } else { &message.id }
    }

    fn dead(&mut self, message: &MessageFacts, facts: &GroupFacts, at: UnixMillis) {
        let GroupFacts { group, dead_letter_id: id, .. } = facts;
        let tries = facts.retries.last().map(|retry| format!(" after {} tries", retry.number)).unwrap_or_default();
        match facts.dead_letter_state.unwrap_or_default() {
            DeadLetterState::Open => {
                let why = if facts.error.as_deref() == Some(SKIPPED_ERROR) {
                    format!("an operator has skipped it for {group}, which moved it to the dead letters")
                } else {
                    format!("{group} moved it to the dead letters{tries}: its handler failed every time")
                };
                let command = message_command("resend", group, self.resend_key(message, group));
                let text = format!("fix the handler, then send the message again: `{command}`");
                let remedy = Some(Remedy::Resend { group: group.clone(), id: id.clone() });
                self.undelivered(message, facts, None, why, SuggestedFix { text, remedy });
            }
            DeadLetterState::Dismissed => {
                let why = format!("{group} moved it to the dead letters{tries}, and an operator has dismissed it");
                let command = format!("mq admin message resend {} --id {id} --dismissed", shell::quoted(group));
                self.undelivered(message, facts, None, why, format!("if it is needed after all: `{command}`"));
            }
            DeadLetterState::Resent => {
                let what = format!(
                    "{group} gets it again: an operator has sent it, but the copy was not found, for example because its body \
                     was corrected; `{}` lists the copy if it has failed",
                    message_command("dead", group, &message.id)
                );
                self.step(&message.id, at, Stage::Operator, StepSource::Broker, what);
            }
        }
    }

    /// Handles a message before the group's position. Without a trace nobody knows whether the group handled it, or
    /// began after it.
    fn passed(&mut self, message: &MessageFacts, facts: &GroupFacts, traces: &[TraceRecord]) {
        let group = &*facts.group;
        let is_settled = matches!(facts.inbox, Some(InboxStatus::Done { .. } | InboxStatus::KeyTaken { .. }));
        if is_settled || handled_at(traces, group).is_some() {
            return self.handled(message, facts, traces, "at the first try");
        }
        let what = format!(
            "the position of {group} is past it: the group acknowledged it at the first try, started after it, or was moved past \
             it by a filter, a reset or a skip"
        );
        self.step(&message.id, message.stored_at, Stage::Delivery, StepSource::Broker, what);
        self.with_detail(StepDetail::MaybeSkipped);
        if facts.inbox.is_none() {
            self.unconfirmed_groups.insert(group.to_owned(), facts.inbox_error.clone());
        } else if facts.is_inbox_relayed && facts.consumers == 0 {
            let reason = "it has no row, but the group is offline, and its filter may exclude the message";
            self.unconfirmed_groups.insert(group.to_owned(), Some(reason.to_owned()));
            return;
        }
        self.no_effect(message, facts);
    }

    /// Handles a message before the group's position whose effect is not in the inbox.
    fn no_effect(&mut self, message: &MessageFacts, facts: &GroupFacts) {
        let GroupFacts { group, .. } = facts;
        let (why, fix) = match &facts.inbox {
            None | Some(InboxStatus::Done { .. }) => return,
            Some(InboxStatus::KeyTaken { key, by, .. }) => {
                let why = format!(
                    "{group} skipped it without an effect: its inbox goes by the key {key}, and another message with that \
                     key, {by}, has had its effect"
                );
                if facts.is_inbox_relayed {
                    let fix = "if both were meant, let that consumer identify messages by their ids, and publish this one again";
                    return self.add_missing(&message.id, Stage::Inbox, why, fix);
                }
                let fix = format!(
                    "if both were meant, have it handled: {}; and let that service identify messages by their unique ids: \
                     leave out dedupe_by",
                    repeat_command(group, &message.id)
                );
                (why, fix)
            }
            Some(InboxStatus::NotThere { key }) => {
                let why = format!(
                    "the position of {group} is past it, and the inbox has no row{}: its handler never succeeded (the group \
                     began after it, or was reset or skipped past it), a member with another database took it, or the row is \
                     older than the inbox keeps them",
                    row_key_text(key, &message.id, " ")
                );
                let fix = format!(
                    "if the effect is missing, deliver again: `mq admin offset reset {} {} --to {} --apply`; what is in the \
                     inbox is not done twice, so this effect follows those of later messages",
                    shell::quoted(group),
                    shell::quoted(&message.topic),
                    message.stored_at.0
                );
                (why, fix)
            }
            Some(InboxStatus::Unknown { reason }) => {
                (format!("the inbox of {group} does not respond: {reason}"), format!("look at the database of {group}"))
            }
        };
        self.add_missing(&message.id, Stage::Inbox, why, fix);
    }

    /// Handles a message that is not acknowledged, with the response of the group's inbox. If the inbox has the effect,
    /// nothing is missing.
    fn undelivered(
        &mut self,
        message: &MessageFacts,
        facts: &GroupFacts,
        due: Option<UnixMillis>,
        why: String,
        fix: impl Into<SuggestedFix>,
    ) {
        let meanwhile = match &facts.inbox {
            None => String::new(),
            Some(InboxStatus::Done { .. }) if !facts.is_dead() => {
                let what = format!("{why}; the effect is committed, and only its acknowledgement is awaited");
                self.waiting.push(PendingStep { stage: Stage::Delivery, message: message.id.clone(), what, due });
                return;
            }
            Some(InboxStatus::Done { .. }) => "; its inbox has the row of an earlier try".to_owned(),
            Some(InboxStatus::KeyTaken { key, .. }) => {
                format!("; its inbox will skip it: another message with the key {key} has had its effect")
            }
            Some(InboxStatus::NotThere { key }) => {
                let row = row_key_text(key, &message.id, " ");
                format!("; its inbox has no row{row}: nothing of the effect is in its database")
            }
            Some(InboxStatus::Unknown { reason }) => format!("; its inbox does not respond: {reason}"),
        };
        let error = facts.error.as_ref().map(|error| format!("; handler error: {error}")).unwrap_or_default();
        self.add_missing_until(due, &message.id, Stage::Delivery, why + &error + &meanwhile, fix);
        self.last_missing().error = facts.error.clone();
    }

    /// Adds the step for a handled message. Its time comes from the trace, because the committed position has none.
    fn handled(&mut self, message: &MessageFacts, facts: &GroupFacts, traces: &[TraceRecord], when: &str) {
        let traced = handled_at(traces, &facts.group);
        let retried = facts.retries.last().map(|retry| retry.at);
        let at = traced.or(retried).unwrap_or(message.stored_at);
        let what = format!("acknowledged by {} {when}: its committed position is past it", facts.group);
        self.step(&message.id, at, Stage::Delivery, StepSource::Broker, what);
        self.no_effect(message, facts);
    }

    /// Handles a message that the group has not reached yet.
    fn not_reached(
        &mut self,
        message: &MessageFacts,
        facts: &GroupFacts,
        traces: &[TraceRecord],
        committed: Option<u64>,
    ) {
        let GroupFacts { group, consumers, .. } = facts;
        // A group without consumers has no message in flight, whatever its broker has stored.
        let is_in_flight = *consumers > 0 && message.offset < facts.delivered_offset;
        if is_in_flight && matches!(facts.inbox, Some(InboxStatus::KeyTaken { .. })) {
            return self.no_effect(message, facts);
        }
        let is_done = matches!(facts.inbox, Some(InboxStatus::Done { .. })) || handled_at(traces, group).is_some();
        if is_done && *consumers > 0 && (is_in_flight || committed.is_none()) {
            return; // Its position is committed within seconds.
        }
        if *consumers == 0
            && let Some(at) = handled_at(traces, group)
        {
            let what = format!(
                "{group} has no consumer online, and left no position behind the message: its next consumer may get it again"
            );
            return self.step(&message.id, at, Stage::Delivery, StepSource::Broker, what);
        }
        let is_next = committed.is_none_or(|committed| committed == message.offset);
        let is_young = self.now.0 - message.stored_at.0 < MAX_COMMIT_DELAY_MS;
        if is_young && *consumers > 0 && (is_in_flight || (is_next && facts.throttle.pause.is_none())) {
            let what = match is_in_flight {
                true => format!("{group} is handling it and has not acknowledged it yet"),
                false => format!("{group} is online and reads it next"),
            };
            self.waiting.push(PendingStep { stage: Stage::Delivery, message: message.id.clone(), what, due: None });
            return;
        }
        let (why, text) = if is_in_flight {
            let why = format!("{group} received it and has not acknowledged it: a handler is slow or stuck");
            (
                why,
                format!(
                    "{}, and {} if it consumes in order",
                    group_command("status", group),
                    group_command("stuck", group)
                ),
            )
        } else if let Some(cause) = self.throttle_cause(facts) {
            cause
        } else if *consumers == 0 {
            // A broker forgets a group's subscription when its last consumer leaves.
            let condition = message.tag.as_ref().map(|tag| format!("; this matters only if it subscribes to {tag}"));
            let why = format!("{group} has no consumer online{}", condition.unwrap_or_default());
            (why, format!("start one; {} shows them", group_command("clients", group)))
        } else if !facts.differing_filters.is_empty() {
            let why = format!(
                "{group} has not reached it, and its members have different filters: a queue waits until a member that \
                 wants its next message reads it"
            );
            (
                why,
                format!("give all members the same filter, or one group each; see {}", group_command("clients", group)),
            )
        } else if let Some(committed) = committed {
            let why = match message.offset - committed {
                0 => format!("{group} is online and reads it next"),
                before => {
                    format!("{group} is online and has not reached it yet; messages before it in its queue: {before}")
                }
            };
            (why, format!("more consumers, or faster ones: {}", group_command("status", group)))
        } else {
            let why = format!("{group} is online and has not committed anything in its queue yet");
            (why, format!("whether it began after this message: {}", group_command("progress", group)))
        };
        let remedy = (*consumers == 0).then(|| Remedy::StartConsumer { group: group.clone() });
        self.undelivered(message, facts, None, why, SuggestedFix { text, remedy });
    }
}

/// A younger message counts as being delivered, because Checkback's and Apache's consumers commit their positions only
/// every 5 s.
const MAX_COMMIT_DELAY_MS: i64 = 10_000;

/// Keeps the step of a large group readable.
const MAX_CLIENTS_PER_FILTER: usize = 3;

/// Returns true if the group has finished the message without a failure, or does not want it.
fn is_uneventful(message: &MessageFacts, facts: &GroupFacts, traces: &[TraceRecord]) -> bool {
    let is_failure = |record: &TraceRecord| {
        matches!(record, TraceRecord::Handled { success: false, .. })
            && record.consumer_group() == Some(facts.group.as_str())
    };
    let has_failed = !facts.retries.is_empty() || facts.dead_at.is_some() || traces.iter().any(is_failure);
    let is_passed = facts.committed.is_some_and(|next| next > message.offset) && !facts.acks_unknown;
    !has_failed && facts.differing_filters.is_empty() && (is_passed || facts.excluded_by.is_some())
}

fn differing_filters_text(facts: &GroupFacts) -> String {
    let mut filters = Vec::new();
    for (expression, ids) in &facts.differing_filters {
        let mut named: Vec<String> = ids.iter().take(MAX_CLIENTS_PER_FILTER).cloned().collect();
        if ids.len() > MAX_CLIENTS_PER_FILTER {
            named.push(format!("and {} more", ids.len() - MAX_CLIENTS_PER_FILTER));
        }
        filters.push(format!("{expression} ({})", named.join(", ")));
    }
    format!("the members of {} have different filters: {}", facts.group, filters.join("; "))
}

/// Names the key of an inbox row, unless it is the message's own unique key. Without that key, messages that failed
/// alike have the same text, and are shown as one.
fn row_key_text(key: &str, id: &str, before: &str) -> String {
    if key == id { String::new() } else { format!("{before}{key}") }
}

fn retry_fix(error: Option<&str>) -> String {
    match error {
        Some(_) => "remove the cause of the handler's error".to_owned(),
        None => "wait, or read the consumer's log".to_owned(),
    }
}

/// Says how to release an order key that the dead letter `id` holds.
fn held_key_fix(group: &str, id: Option<&str>) -> String {
    let Some(id) = id else {
        return format!(
            "resend or dismiss that dead letter; `mq admin message dead {}` lists it",
            shell::quoted(group)
        );
    };
    format!(
        "fix the handler, then send that message again: `{}`; or give it up: `{}`",
        message_command("resend", group, id),
        message_command("dismiss", group, id)
    )
}

/// Writes the command that has a group handle a message although its inbox has it.
fn repeat_command(group: &str, message: &str) -> String {
    format!("`{} --apply`", message_command("repeat", group, message))
}

fn group_command(verb: &str, group: &str) -> String {
    format!("`mq admin group {verb} {}`", shell::quoted(group))
}

fn message_command(verb: &str, group: &str, key: &str) -> String {
    format!("mq admin message {verb} {} {}", shell::quoted(group), shell::option("key", key))
}

/// Returns the last time at which a trace says that the group handled the message.
fn handled_at(traces: &[TraceRecord], by: &str) -> Option<UnixMillis> {
    let done =
        |record: &&TraceRecord| matches!(record, TraceRecord::Handled { group, success: true, .. } if **group == *by);
    traces.iter().rev().find(done).map(TraceRecord::at)
}
