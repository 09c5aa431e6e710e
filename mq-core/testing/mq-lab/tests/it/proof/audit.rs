//! Checks the invariants T1 to T6 of transactions, and that of the consumer's effect (C), after every step.
//! `docs/internals/proof.md` defines them.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::property::PART;
use mq_protocol::ids::LogOffset;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::Clock;
use txn_coordinator::{HalfOffset, Outcome};
use txn_sdk::{TRANSACTION_ID_PROPERTY, TransactionId};

use super::broker::CHECK_MAX;
use super::features::{DELAY, PACKETS, due};
use super::points::WorkloadKind;
use super::simulator::Simulator;

/// The log as consumers, operators and an Apache broker see it.
#[derive(Default)]
pub(crate) struct AuditedLogContents {
    /// The log has been read up to here.
    until: LogOffset,
    /// Keyed by their offset in the half queue.
    half_messages: BTreeMap<u64, StoredMessage>,
    pub(crate) visible: BTreeMap<String, Vec<StoredMessage>>,
    /// What consumers' handlers have published.
    from_handlers: BTreeMap<String, Vec<StoredMessage>>,
    /// Committed messages that wait for their delivery time.
    pub(crate) waiting: BTreeMap<String, StoredMessage>,
    parked: BTreeMap<String, u32>,
    /// For the position of each parked copy, that of its half message.
    parked_from: BTreeMap<LogOffset, LogOffset>,
    /// Half messages that have an OP record.
    ended: BTreeSet<u64>,
}

/// Names the send of a half message. All sends of one outbox row share their unique key, and differ in their markers.
pub(crate) fn id_of(record: &StoredMessage) -> String {
    let property = |name| record.message.property(name).unwrap_or_default();
    match record.message.property(name::SDK_OUTBOX_TRANSACTION) {
        Some(_) => format!("{} in {}", property(name::UNIQ_KEY), property(TRANSACTION_ID_PROPERTY)),
        None => property(name::UNIQ_KEY).to_owned(),
    }
}

fn transaction_of(record: &StoredMessage) -> Option<TransactionId> {
    record.message.property(TRANSACTION_ID_PROPERTY).and_then(|id| id.parse().ok())
}

/// The key under which checks are counted. Several messages under one verdict share their checks.
pub(crate) fn check_key(record: &StoredMessage) -> String {
    transaction_of(record).map_or_else(|| id_of(record), |id| id.to_string())
}

pub(crate) fn order_of(record: &StoredMessage) -> String {
    record.message.property("KEYS").unwrap_or_default().to_owned()
}

/// Returns true if the rows of a message's transaction are in the consumer's database.
fn is_from_handler(record: &StoredMessage) -> bool {
    record.message.property(name::REAL_TOPIC).unwrap_or(&record.message.topic) == PACKETS
}

impl AuditedLogContents {
    /// Counts the published and the scheduled copies of a half message.
    fn published(&self, id: &str) -> usize {
        let at_once = |view: &BTreeMap<String, Vec<StoredMessage>>| {
            view.get(id).map_or(0, |records| records.iter().filter(|record| due(record).is_none()).count())
        };
        at_once(&self.visible) + at_once(&self.from_handlers) + usize::from(self.waiting.contains_key(id))
    }

    /// What commits have put into the log.
    fn committed(&self) -> impl Iterator<Item = &StoredMessage> {
        let at_once =
            self.visible.values().chain(self.from_handlers.values()).flatten().filter(|record| due(record).is_none());
        at_once.chain(self.waiting.values())
    }
}

impl Simulator {
    /// Reads the new records of the log. The earlier ones stay valid until a crash resets the view.
    pub(crate) fn read_log(&mut self) -> AuditedLogContents {
        let mut view = std::mem::take(&mut self.view);
        for record in self.broker().store.scan(view.until) {
            let record = record.expect("the log can be read");
            view.until = record.log_offset.plus(u64::from(record.size));
            match &*record.message.topic {
                topic::HALF => drop(view.half_messages.insert(record.queue_offset.0, record)),
                topic::OP_HALF => {
                    let body = std::str::from_utf8(&record.message.body).expect("OP records are text");
                    for half in body.split_terminator(',').map(|half| half.parse().expect("a number")) {
                        if view.half_messages.get(&half).is_none_or(|half| half.log_offset >= record.log_offset) {
                            self.violation(
                                "T6",
                                &format!("the OP record {} precedes its half message", record.queue_offset),
                            );
                        }
                        view.ended.insert(half);
                    }
                }
                topic::CHECK_MAX_TIME => {
                    *view.parked.entry(id_of(&record)).or_default() += 1;
                    view.parked_from.insert(record.log_offset, record.message.prepared_transaction_offset);
                }
                topic::TIMER => {
                    let id = id_of(&record);
                    if view.waiting.insert(id.clone(), record).is_some() {
                        self.violation("T2", &format!("{id} waits twice"));
                    }
                }
                PACKETS => view.from_handlers.entry(id_of(&record)).or_default().push(record),
                _ => view.visible.entry(id_of(&record)).or_default().push(record),
            }
        }
        view
    }

    /// Checks the invariants that hold at any time.
    pub(crate) fn audit(&mut self) {
        let view = self.read_log();
        self.audit_half_messages(&view);
        self.audit_visible(&view);
        self.audit_features(&view);
        self.audit_effects(&view);
        self.view = view;
    }

    fn audit_half_messages(&mut self, view: &AuditedLogContents) {
        let store = &self.broker().store;
        let (durable, end) = (store.durable(), store.end());
        for (half, record) in &view.half_messages {
            let (half, id) = (*half, id_of(record));
            let outcome = self.broker().coordinator.outcome(HalfOffset(half));
            let (copies, parked) = (view.published(&id), view.parked.get(&id).copied().unwrap_or(0));
            let resumed = self.facts.features.resumed.get(&id).copied().unwrap_or(0);
            let before = self.facts.outcomes.get(&half).copied();
            if before.is_some() && before != outcome {
                self.violation("T2", &format!("{id}: {before:?} became {outcome:?}"));
            }
            let acknowledged = match self.facts.acknowledged_outcomes.get(&id).copied() {
                // The half message stays parked when a successor publishes its copy.
                Some(Outcome::Committed) if outcome == Some(Outcome::Parked) && copies > 0 => None,
                acknowledged => acknowledged,
            };
            if outcome.is_some() && acknowledged.is_some() && acknowledged != outcome && resumed == 0 {
                self.violation("T2", &format!("{id} was acknowledged as {acknowledged:?} and is {outcome:?}"));
            }
            if copies > 1 {
                self.violation("T2", &format!("{id} is visible {copies} times"));
            }
            // A record that is not on disk yet is neither visible nor acknowledged.
            let written = durable == end || acknowledged.is_some();
            match outcome {
                Some(Outcome::RolledBack) if copies > 0 => {
                    self.violation("T3", &format!("{id} was rolled back and is visible"));
                }
                Some(Outcome::Committed) if copies == 0 && written => {
                    self.violation("T4", &format!("{id} was committed and is nowhere to be seen"));
                }
                Some(Outcome::Parked) if !(1..=1 + resumed).contains(&parked) && written => {
                    self.violation("T5", &format!("{id} was parked; an operator finds {parked} of it"));
                }
                _ => {}
            }
            if outcome.is_some() && written && !view.ended.contains(&half) {
                self.violation("T2", &format!("{id} has ended and has no OP record: Apache would check it again"));
            }
            if outcome == Some(Outcome::Parked) {
                let checks = self.facts.ever_delivered.get(&check_key(record)).copied().unwrap_or(0);
                if checks < CHECK_MAX || !self.facts.orphans.contains(&id) && acknowledged.is_some() && resumed == 0 {
                    self.violation("T5", &format!("{id} was parked after {checks} checks"));
                }
            }
            if let (Some(outcome), true) = (outcome, durable == end) {
                self.facts.outcomes.insert(half, outcome);
            }
        }
        for (half, outcome) in &self.facts.outcomes {
            if !view.half_messages.contains_key(half) {
                self.violation("T1", &format!("half message {half}, {outcome}, is lost"));
            }
        }
    }

    fn audit_visible(&self, view: &AuditedLogContents) {
        let durable = self.broker().store.durable();
        let mut parts: BTreeMap<Option<TransactionId>, (usize, usize)> = BTreeMap::new();
        // Each snapshot costs a query, so all records share these.
        let orders = self.orders.committed();
        let packets = self.packets.committed();
        for record in view.committed().filter(|record| record.log_offset < durable) {
            let database = if is_from_handler(record) { &packets } else { &orders };
            let source = record.message.prepared_transaction_offset;
            let position = view.parked_from.get(&source).copied().unwrap_or(source);
            let id = id_of(record);
            let half = view.half_messages.values().find(|half| half.log_offset == position && id_of(half) == id);
            if let Some((_, of)) = half.and_then(|half| half.message.property(PART)?.split_once('/')) {
                let of = of.parse().expect("the number of parts");
                parts.entry(transaction_of(record)).or_insert((0, of)).0 += 1;
            }
            if position >= record.log_offset || half.is_none() {
                self.violation("T6", &format!("{id} is visible without its half message"));
            }
            let has_marker =
                |id: &TransactionId| database.markers.get(id) == Some(&true) || database.has_forgotten(*id);
            if !transaction_of(record).is_some_and(|id| has_marker(&id)) || !database.has_row(&order_of(record)) {
                self.violation("T4", &format!("{id} is visible, and its transaction did not commit"));
            }
        }
        if let Some((id, (seen, of))) = parts.into_iter().find(|(_, (seen, of))| seen != of) {
            self.violation("T2", &format!("of the {of} messages of {id:?} {seen} are visible"));
        }
    }

    /// Checks delays, the order of commits, and that no order is published twice.
    fn audit_features(&self, view: &AuditedLogContents) {
        for record in view.visible.values().flatten() {
            let Some(due) = due(record) else { continue };
            let (id, order) = (id_of(record), order_of(record));
            let paid_at = self.facts.features.paid_at.get(&order).copied().unwrap_or(self.clock.now());
            if record.store_timestamp < due || record.store_timestamp < paid_at.plus(DELAY) {
                self.violation(
                    "D",
                    &format!("{id} is delivered {:?} after its commit", record.store_timestamp.since(paid_at)),
                );
            }
        }
        let orders = self.orders.committed();
        self.audit_commit_order(view, &orders.rows_in_commit_order);
        let mut published: BTreeMap<(&str, String), Vec<&StoredMessage>> = BTreeMap::new();
        for record in view.visible.values().chain(view.from_handlers.values()).flatten() {
            published.entry((&record.message.topic, order_of(record))).or_default().push(record);
        }
        for ((topic, order), records) in published {
            let times = records.len();
            if times > 1 {
                self.violation("T2", &format!("{order} is published {times} times in {topic}"));
            }
        }
    }

    fn audit_effects(&self, view: &AuditedLogContents) {
        let mut visible = view.visible.values().flatten();
        let acknowledged = visible.clone().filter(|record| record.queue_offset < self.facts.consumed);
        let mut packets: BTreeMap<String, u32> = BTreeMap::new();
        for packet in &self.packets.committed().rows {
            *packets.entry(packet.split('/').next().unwrap_or_default().to_owned()).or_default() += 1;
        }
        for (order, count) in &packets {
            if *count > 1 {
                self.violation("C", &format!("{order} had its effect {count} times"));
            }
            if !visible.any(|record| order_of(record) == *order) {
                self.violation("C", &format!("{order} had an effect, and no message"));
            }
            visible = view.visible.values().flatten();
        }
        for record in acknowledged {
            if !packets.contains_key(&order_of(record)) {
                self.violation("C", &format!("{} was acknowledged without its effect", order_of(record)));
            }
        }
    }

    /// What a delivery has published is visible if and only if it has committed.
    fn audit_handler_messages(&self, view: &AuditedLogContents) {
        if self.plan.workload != WorkloadKind::Features {
            return;
        }
        let is_parked = |order: &str| {
            let half_messages = view.half_messages.values().filter(|half| order_of(half) == order);
            let outcome = |half: &StoredMessage| self.broker().coordinator.outcome(half.queue_offset.into());
            half_messages
                .filter(|half| half.message.property(name::REAL_TOPIC) == Some(PACKETS))
                .any(|half| outcome(half) == Some(Outcome::Parked))
        };
        for packet in &self.packets.committed().rows {
            let order = packet.split('/').next().unwrap_or_default();
            if !is_parked(order) && !view.from_handlers.values().flatten().any(|record| order_of(record) == order) {
                self.violation("T4", &format!("the packet of {order} is committed, and its message is not published"));
            }
        }
    }

    /// Checks the invariants that hold once everything had time to settle.
    pub(crate) fn audit_settled(&mut self) {
        self.audit();
        let view = self.read_log();
        let pending = self.broker().coordinator.stats().pending_half_messages;
        if pending > 0 {
            self.violation("T1", &format!("{pending} half messages are forgotten"));
        }
        let outbox_rows = self.orders.committed().outbox_rows;
        if outbox_rows > 0 {
            self.violation("T4", &format!("{outbox_rows} rows stay in the outbox"));
        }
        let (mut messages, mut parked): (BTreeMap<String, Vec<&StoredMessage>>, BTreeSet<String>) = Default::default();
        for record in view.half_messages.values() {
            let (id, half) = (id_of(record), record.queue_offset.0);
            let Some(outcome) = self.broker().coordinator.outcome(HalfOffset(half)) else {
                self.violation("T1", &format!("{id} has no outcome"));
            };
            let transaction = transaction_of(record);
            let is_orphan = transaction.is_none();
            let database = if is_from_handler(record) { &self.packets } else { &self.orders };
            let is_forgotten = transaction.is_some_and(|id| database.committed().has_forgotten(id));
            let is_parked = outcome == Outcome::Parked;
            let may_have_lost_commits = self.plan.workload == WorkloadKind::CommitOrder
                && transaction.is_some_and(|id| database.committed().markers.get(&id) == Some(&true));
            // A transaction that only stays open for long must not be parked.
            let may_be_parked = is_orphan || is_forgotten || may_have_lost_commits;
            if is_orphan && !is_parked || is_parked && !may_be_parked {
                self.violation("T5", &format!("{id} ended {outcome}, orphan: {is_orphan}"));
            }
            if is_parked && record.message.property(name::REAL_TOPIC) != Some(PACKETS) {
                parked.insert(order_of(record));
            }
        }
        for record in view.visible.values().flatten() {
            messages.entry(order_of(record)).or_default().push(record);
        }
        self.audit_handler_messages(&view);
        let rows = &self.orders.committed().rows;
        let count = |order: &String| messages.get(order).map_or(0, Vec::len);
        let settled = |order: &String| count(order) == 1 || parked.contains(order);
        if let Some(order) = rows.iter().find(|order| !settled(order)) {
            self.violation("T4", &format!("{order} is committed, and has {} messages", count(order)));
        }
        if let Some(order) = messages.keys().find(|order| !rows.contains(*order)) {
            self.violation("T4", &format!("{order} has a message, and is not committed"));
        }
        let packets: BTreeSet<String> = self
            .packets
            .committed()
            .rows
            .iter()
            .map(|packet| packet.split('/').next().unwrap_or_default().into())
            .collect();
        if let Some(order) = messages.keys().find(|order| !packets.contains(*order)) {
            self.violation("C", &format!("{order} has a message, and no effect"));
        }
        for (order, reported) in &self.facts.reported {
            if *reported == "rolled back" && rows.contains(order) {
                self.violation("T4", &format!("{order} has a row, and the SDK reported {reported}"));
            }
        }
    }
}
