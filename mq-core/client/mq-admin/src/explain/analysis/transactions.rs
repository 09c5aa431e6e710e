//! Explains a transaction: its half messages, checks and verdict, and why a verdict is missing.

use mq_protocol::body::{TxnDetails, TxnState};
use mq_protocol::ids::UnixMillis;
use mq_protocol::transaction::{TxnActor, TxnEvent, TxnEventKind, Verdict, VerdictRejection};

use super::super::facts::{ArchivedOutcome, DelayedMessageFacts, MessageFacts, TransactionFacts};
use super::super::{PendingStep, Remedy, Stage, StepDetail, StepSource};
use super::{ExplanationBuilder, MAX_DELIVERY_DELAY, SuggestedFix, clients, format_duration, outbox_hint};

const ROW_IS_PUBLISHED: &str = "another attempt of a relay has published its row of the outbox";

impl ExplanationBuilder<'_> {
    /// Explains a half message.
    pub(super) fn transaction(
        &mut self,
        half: &TransactionFacts,
        visible: Option<&MessageFacts>,
        delayed: Option<&DelayedMessageFacts>,
    ) {
        let id = &half.id;
        let topic = &half.topic;
        let last = self.steps_before_verdict(half);
        let is_published = visible.is_some() || delayed.is_some();
        let is_row_published = half.is_from_outbox && is_published;
        let source = if half.archived.is_some() { StepSource::Log } else { StepSource::Broker };
        match state_of(half, is_published) {
            Some(TxnState::Committed) => {
                let at = committed_at(half, visible, delayed).unwrap_or(last);
                let what = match half.events(is_by_successor).last() {
                    Some(event) => format!("committed: {}", event.kind),
                    None => "committed".to_owned(),
                };
                self.step(id, at, Stage::Verdict, source, what);
                self.with_detail(StepDetail::Committed);
                // The broker reports a commit before the message is on disk and on its replicas.
                if !is_published && self.now.since(at) <= MAX_DELIVERY_DELAY {
                    let what = format!("it is being published to {topic}");
                    self.waiting.push(PendingStep { stage: Stage::Visible, message: id.clone(), what, due: None });
                } else if !is_published {
                    let why = format!(
                        "committed, and not in the index of {topic}: the broker waits for its disk or a replica, the message is older than the log, or {topic} was deleted"
                    );
                    self.add_missing(id, Stage::Visible, why, "");
                }
            }
            Some(TxnState::RolledBack) => {
                let event = half.events(|event| has_verdict(event, Verdict::Rollback)).last();
                self.step(id, last, Stage::Verdict, source, rolled_back(event, &half.group, is_row_published));
                self.with_detail(StepDetail::RolledBack);
                self.by_client(event.and_then(client));
                if half.is_from_outbox && !is_published {
                    self.unpublished_row(id);
                }
            }
            Some(TxnState::Parked) => self.parked(half),
            // A relay has crashed, and its half message waits for a check. The next relay has published the row.
            _ if is_row_published => {
                let what = format!("half message {} has no known verdict, but {ROW_IS_PUBLISHED}", half.half);
                self.step(id, last, Stage::Verdict, source, what);
            }
            Some(TxnState::Open | TxnState::Resumed) => self.open(half),
            None if half.archived.is_some() => {
                let why = format!(
                    "it was rolled back, or committed and has left {topic} since: the topic's retention, a deletion or a gap in \
                     the archive may have removed it"
                );
                self.add_missing(id, Stage::Verdict, why, "");
            }
            None => {
                let why = "its broker does not report whether it is open or rolled back: Apache's does not store that, Checkback's \
                           stores it as long as the half message is on disk";
                self.add_missing(id, Stage::Verdict, why, "");
            }
        }
    }

    /// Adds the steps before the verdict. Returns the time of the last one.
    fn steps_before_verdict(&mut self, half: &TransactionFacts) -> UnixMillis {
        let TransactionFacts { id, group, topic, broker, .. } = half;
        let status = half.shown.as_ref().map(|shown| &shown.half).filter(|status| status.parts > 1);
        let part =
            status.map(|status| format!(", {} of {} under one verdict", status.part, status.parts)).unwrap_or_default();
        let history = half.shown.as_ref().map_or(&[][..], |shown| &shown.history);
        let what = format!(
            "half message {} for {topic} stored on {broker} by producer group {group}{part}{}",
            half.half,
            position_in_order(half)
        );
        self.step(id, half.stored_at, Stage::Half, StepSource::Log, what);
        self.with_detail(if half.is_from_outbox { StepDetail::SentAfterCommit } else { StepDetail::SentBeforeCommit });
        self.by_client(history.iter().find(|event| event.kind == TxnEventKind::HalfSent).and_then(client));
        for (at, number) in &half.resent {
            let why = match half.parked.iter().rev().find(|(parked_at, _)| parked_at <= at) {
                _ if half.moved.contains(number) => "the broker moved it out of an archived file".to_owned(),
                Some((_, copy)) => format!("an operator resumed p{copy}"),
                None => "its client sent it once more".to_owned(),
            };
            self.step(
                id,
                *at,
                Stage::Half,
                StepSource::Log,
                format!("half message {number} for {topic} stored: {why}"),
            );
        }
        let has_own_step = |event: &TxnEvent| {
            matches!(event.kind, TxnEventKind::HalfSent | TxnEventKind::Parked { .. }) || is_by_successor(event)
        };
        for (event, what) in TxnEvent::fold_repeats(history.iter().filter(|event| !has_own_step(event))) {
            let actor = actor(event, group).map(|actor| format!("{actor} ")).unwrap_or_default();
            let stage = if is_by_operator(event) { Stage::Operator } else { Stage::Check };
            self.step(id, event.at, stage, StepSource::Broker, format!("{actor}{what}"));
            self.by_client(client(event));
            if matches!(event.kind, TxnEventKind::CheckSent { .. }) {
                self.with_detail(StepDetail::CheckSent);
            }
        }
        for (at, copy) in &half.parked {
            let mut by_then = history.iter().rev().filter(|event| event.at <= *at);
            let reason = by_then.find_map(|event| match event.kind {
                TxnEventKind::Parked { reason } => Some(format!(", because {reason}")),
                _ => None,
            });
            let reason = reason.unwrap_or_default();
            self.step(id, *at, Stage::Parked, StepSource::Log, format!("parked{reason}: its copy is p{copy}"));
        }
        let events = history.iter().map(|event| event.at);
        events.chain(half.parked.iter().map(|(at, _)| *at)).fold(half.last().0, UnixMillis::max)
    }

    /// Returns the broker flag for a suggested command, because each broker numbers its half messages separately.
    fn broker_flag(&self, half: &TransactionFacts) -> String {
        if self.facts.has_several_brokers { format!(" --broker {}", half.broker) } else { String::new() }
    }

    fn parked(&mut self, half: &TransactionFacts) {
        let group = &half.group;
        let checks = half.shown.as_ref().and_then(|shown| shown.half.checks);
        let parked_at = half.parked.last().map_or(half.stored_at, |(at, _)| *at);
        let is_too_late =
            |event: &TxnEvent| event.at >= parked_at && matches!(rejection(event), Some(VerdictRejection::Contrary(_)));
        let (why, when) = if half.events(is_too_late).next().is_some() {
            let why = format!("producer group {group} reported the verdict only after that");
            (why, "it will report it again at the next check")
        } else if let Some(event) = half.events(|event| is_incomplete(event) && event.at <= parked_at).last() {
            (format!("producer group {group} {}", event.kind), "once that is fixed")
        } else {
            let why = match checks {
                Some(0) if had_uncounted_check(half) => format!(
                    "only clients of producer group {group} that may have no checker were asked; none gave a verdict"
                ),
                Some(0) => format!("no client of producer group {group} was online for the last checks"),
                Some(_) if half.events(|event| has_verdict(event, Verdict::Unknown)).next().is_some() => {
                    format!("producer group {group} responded, but never with a verdict")
                }
                Some(_) => format!("no client of producer group {group} responded"),
                None => format!("no client of producer group {group} responded with a verdict"),
            };
            (why, "once the producer can give a verdict")
        };
        let after = checks.filter(|checks| *checks > 0).map(|checks| format!(" after {}", checked(checks, None)));
        let why = format!("parked{}: {why}", after.unwrap_or_default());
        let fix = match half.parked.last() {
            Some((_, copy)) => format!("{when}: `mq admin txn resume p{copy}{}`", self.broker_flag(half)),
            None => format!("{when}: `mq admin txn list --parked`, then `mq admin txn resume`"),
        };
        self.add_missing(&half.id, Stage::Verdict, why, fix);
    }

    /// Reports a row of an outbox once, if all attempts to publish it were rolled back.
    fn unpublished_row(&mut self, id: &str) {
        let mut attempts = self.facts.transactions.iter().filter(|half| half.id == id);
        let is_reported =
            self.missing.iter().any(|step| step.message == id) || self.waiting.iter().any(|step| step.message == id);
        if !is_reported && attempts.all(|half| state_of(half, false) == Some(TxnState::RolledBack)) {
            let why = "no relay has published its row of the outbox: it waits, was rejected, or was discarded";
            let fix = format!(
                "if the row is still in the database, {}. Otherwise `mq outbox compare` says whether it was lost",
                outbox_hint(&self.facts.key)
            );
            self.add_missing(id, Stage::Visible, why, fix);
        }
    }

    /// Explains why a transaction has no verdict yet.
    fn open(&mut self, half: &TransactionFacts) {
        let TransactionFacts { id, group, .. } = half;
        let (stored_at, number) = half.last();
        let ago = format_duration(self.now.since(stored_at));
        let status = half.shown.as_ref().map(|shown| &shown.half);
        let checks = status.and_then(|status| status.checks).unwrap_or(0);
        let so_far = format!(
            "half message stored {ago} ago, {}, no verdict",
            checked(checks, status.and_then(|status| status.max_checks))
        );
        let next = status.and_then(|status| status.next_check_at).map(UnixMillis).filter(|next| *next > self.now);
        let is_last = status.and_then(|status| status.max_checks).is_some_and(|max| checks >= max);
        let then = if is_last { "without a verdict it is parked" } else { "the next check is due" };
        let next =
            next.map(|next| format!("; {then} in {}", format_duration(next.since(self.now)))).unwrap_or_default();
        let response = half.events(|event| is_response(event) && event.at >= stored_at).last();
        let is_unknown = response.is_some_and(|event| has_verdict(event, Verdict::Unknown));
        let flag = self.broker_flag(half);
        let settle = format!("or settle it: `mq admin txn resolve {number}{flag} commit|rollback`");
        if let Some(event) = response.filter(|event| is_incomplete(event)) {
            let why = format!("{so_far}: producer group {group} {}{next}", event.kind);
            let fix = if half.order_key.is_some() {
                format!("remove that cause, then `mq admin txn check {number}{flag}`")
            } else {
                format!("send what is missing, or `mq admin txn resolve {number}{flag} rollback`")
            };
            self.add_missing(id, Stage::Verdict, why, fix);
        } else if half.producers == 0 {
            let why = format!("{so_far}: producer group {group} has no client online{next}");
            self.add_missing(id, Stage::Verdict, why, format!("start a client of {group}; {settle}"));
        } else if checks == 0 && !had_uncounted_check(half) {
            let why = format!("{so_far}: the producer has not reported a verdict, and no check was sent yet{next}");
            let text = format!("check now: `mq admin txn check {number}{flag}`");
            let remedy = Some(Remedy::Check { broker: half.broker.clone(), half: number });
            self.add_missing(id, Stage::Verdict, why, SuggestedFix { text, remedy });
        } else if is_unknown && status.is_some_and(|status| status.next_check_at.is_some()) {
            let why = format!(
                "{so_far}: {group} responds `unknown`: the transaction is not over, or died and is younger than its SDK's \
                 deadline (60 s unless set), which a later check settles; or the checked client cannot read its row{next}"
            );
            self.add_missing(
                id,
                Stage::Verdict,
                why,
                format!("wait; if the response stays `unknown`, read the log of {group}"),
            );
        } else {
            let why =
                format!("{so_far}: {} of {group} online, but none responds to checks{next}", clients(half.producers));
            self.add_missing(id, Stage::Verdict, why, format!("look at the checker of {group}; {settle}"));
        }
    }
}

/// Describes the order key and the predecessor of an ordered message, as the end of a sentence.
fn position_in_order(half: &TransactionFacts) -> String {
    let (Some(key), Some(own)) = (&half.order_key, &half.sdk_transaction) else { return String::new() };
    match &half.predecessor {
        Some(predecessor) => format!("; for order key {key}, its transaction {own} follows {predecessor}"),
        None => format!("; for order key {key}, its transaction {own} is the first"),
    }
}

fn is_by_successor(event: &TxnEvent) -> bool {
    matches!(event.kind, TxnEventKind::PublishedBySuccessor { .. })
}

fn had_uncounted_check(half: &TransactionFacts) -> bool {
    half.events(|event| event.kind == TxnEventKind::UncountedCheckSent).next().is_some()
}

fn is_by_operator(event: &TxnEvent) -> bool {
    matches!(event.by, TxnActor::Operator(_))
}

fn has_verdict(event: &TxnEvent, verdict: Verdict) -> bool {
    event.kind == TxnEventKind::VerdictReceived { verdict }
}

/// Says whether the event is a producer's verdict, whatever its effect was.
fn is_response(event: &TxnEvent) -> bool {
    use TxnEventKind::{VerdictReceived, VerdictRejected, VerdictRepeated};
    matches!(event.kind, VerdictReceived { .. } | VerdictRepeated { .. } | VerdictRejected { .. })
        && !is_by_operator(event)
}

/// Returns the reason if the event is a producer's verdict that the broker has rejected.
fn rejection(event: &TxnEvent) -> Option<VerdictRejection> {
    match event.kind {
        TxnEventKind::VerdictRejected { reason, .. } if !is_by_operator(event) => Some(reason),
        _ => None,
    }
}

/// Says whether the event is a verdict that was rejected because a part, a predecessor or a queue is missing.
fn is_incomplete(event: &TxnEvent) -> bool {
    rejection(event).is_some_and(|reason| !matches!(reason, VerdictRejection::Contrary(_)))
}

/// Returns the time of the commit. It stores the message in its topic, or in a timer topic if the message is delayed.
fn committed_at(
    half: &TransactionFacts,
    visible: Option<&MessageFacts>,
    delayed: Option<&DelayedMessageFacts>,
) -> Option<UnixMillis> {
    let reported = half.events(|event| has_verdict(event, Verdict::Commit)).last().map(|event| event.at);
    delayed.map(|one| one.stored_at).or(reported).or(visible.map(|message| message.stored_at))
}

/// Says who rolled the transaction back, if the broker has stored it, and what that means.
fn rolled_back(event: Option<&TxnEvent>, group: &str, is_row_published: bool) -> String {
    let by = event.and_then(|event| actor(event, group)).map(|by| format!(" by {by}")).unwrap_or_default();
    let effect = if is_row_published { ROW_IS_PUBLISHED } else { "nothing is published" };
    format!("rolled back{by}: {effect}")
}

/// Names who acted: an operator, or the producer group for any of its clients. `None` for the broker's own actions.
fn actor(event: &TxnEvent, group: &str) -> Option<String> {
    match event.by {
        TxnActor::Broker => None,
        TxnActor::Client(_) => Some(group.to_owned()),
        TxnActor::Operator(_) => Some(event.by.to_string()),
    }
}

/// Returns the id or address of the client that acted. `None` for the broker and for operators.
fn client(event: &TxnEvent) -> Option<&str> {
    match &event.by {
        TxnActor::Client(client) => Some(client),
        TxnActor::Broker | TxnActor::Operator(_) => None,
    }
}

/// Returns the transaction's state. `None`: the broker does not report it.
fn state_of(half: &TransactionFacts, is_published: bool) -> Option<TxnState> {
    match (&half.shown, half.archived) {
        (Some(TxnDetails { half: status, .. }), _) => Some(status.state),
        (None, Some(ArchivedOutcome::Committed)) => Some(TxnState::Committed),
        (None, Some(ArchivedOutcome::RolledBack)) => Some(TxnState::RolledBack),
        (None, Some(ArchivedOutcome::Unknown)) => None,
        (None, None) if is_published => Some(TxnState::Committed),
        (None, None) if half.parked.is_empty() => None,
        (None, None) => Some(TxnState::Parked),
    }
}

fn checked(checks: u32, of: Option<u32>) -> String {
    match (checks, of) {
        (0, _) => "not checked".to_owned(),
        (1, None) => "1 check".to_owned(),
        (checks, None) => format!("{checks} checks"),
        (checks, Some(of)) => format!("{checks} of {of} checks"),
    }
}
