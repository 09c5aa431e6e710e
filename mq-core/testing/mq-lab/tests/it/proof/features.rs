//! The workload with the optional features of transactions: messages that handlers publish, a delay from the commit, the
//! order of commits, and operators who resolve parked half messages.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::{sys_flag, topic};
use mq_store::Clock;
use txn_coordinator::{
    DelayedDeliveryPolicy, EndRequest, ParkedActionError, ParkedCopyState, Verdict as OperatorVerdict,
};

use super::broker::QUEUE;
use super::mutants::is_active;
use super::orders::TransactionScenario;
use super::simulator::{ProcessKilledError, Simulator};

/// The topic on which a consumer announces the packets that it has issued.
pub(crate) const PACKETS: &str = "PACKET_ISSUED";
pub(crate) const PACKETS_GROUP: &str = "red-packet";
/// Only the longest single fault delays a commit by more than this.
pub(crate) const DELAY: Duration = Duration::from_secs(60);
/// Shorter than the time before the first checkback.
const SLOW: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct TxnScenarioState {
    /// The next order is delayed between its half message and its begin.
    is_slow: bool,
    /// Another caller's order, which overtakes the next one before its begin.
    overtakes: Option<String>,
    /// The half message whose END arrives together with the next one.
    pub(crate) next_end_is_unread: Option<String>,
    pub(crate) unread: Vec<EndRequest>,
    /// When the rows of an order were committed.
    pub(crate) paid_at: BTreeMap<String, UnixMillis>,
    /// How often operators resumed each transaction.
    pub(crate) resumed: BTreeMap<String, u32>,
}

/// Stores a delayed message as the broker's timers do.
#[derive(Debug)]
pub(crate) struct TimerPlacementPolicy;

impl DelayedDeliveryPolicy for TimerPlacementPolicy {
    fn delayed(&self, message: Message, due: UnixMillis) -> Message {
        let mut properties = message.parsed_properties();
        let due = if is_active("DelayFromHalf") { message.born_timestamp.plus(DELAY) } else { due };
        properties.set(name::TIMER_OUT_MS, due.0.to_string());
        properties.set(name::REAL_TOPIC, message.topic.clone());
        Message { topic: ByteString::from_static(topic::TIMER), properties: properties.encode(), ..message }
    }
}

/// The delivery time of a delayed message.
pub(crate) fn due(record: &StoredMessage) -> Option<UnixMillis> {
    record.message.property(name::TIMER_OUT_MS).map(|due| UnixMillis(due.parse().expect("a time")))
}

impl Simulator {
    pub(crate) async fn features_round(&mut self, round: u32) {
        let order = |what: &str| format!("order-{round}-{what}");
        self.facts.features.overtakes = Some(order("second@x"));
        self.submit_order(order("first@x"), TransactionScenario::Pays).await;
        self.facts.features.overtakes = None;
        self.consume().await;
        self.facts.features.is_slow = true;
        self.submit_order(order("later"), TransactionScenario::PaysLater).await;
        self.facts.features.is_slow = false;
        self.submit_order(order("plain"), TransactionScenario::Pays).await;
        self.consume().await;
        self.send_orphan().await;
        for seconds in [20, 20, 140] {
            self.pass_time(Duration::from_secs(seconds)).await;
            self.consume().await;
            self.facts.consumed_saved = self.facts.consumed;
        }
        let _ = self.operate();
        self.clean().await;
    }

    /// Runs before a transaction begins. Either time passes, or another caller is faster, and its END waits
    /// in the broker's socket until the next one arrives.
    pub(crate) async fn before_begin(&mut self) {
        if std::mem::take(&mut self.facts.features.is_slow) {
            self.pass_time(SLOW).await;
        }
        let Some(second) = self.facts.features.overtakes.take() else { return };
        let first = std::mem::replace(&mut self.facts.order, second.clone());
        self.facts.features.next_end_is_unread = Some(format!("m{:04}", self.facts.messages + 1));
        self.place_order(&second, TransactionScenario::Pays).await;
        self.facts.features.next_end_is_unread = None;
        self.facts.order = first;
    }

    /// Notes the time of new commits, and plays the broker's timers.
    pub(crate) fn tick_features(&mut self) {
        for order in &self.orders.committed().rows {
            self.facts.features.paid_at.entry(order.clone()).or_insert(self.clock.now());
        }
        let _ = self.deliver_due();
    }

    /// The delivery time of the next delayed message.
    pub(crate) fn next_delivery(&self) -> Option<UnixMillis> {
        let waits = |(id, _): &(&String, &StoredMessage)| !self.view.visible.contains_key(*id);
        self.view.waiting.iter().filter(waits).filter_map(|(_, record)| due(record)).min()
    }

    /// Plays the broker's timers: delivers each message once, when it is due.
    fn deliver_due(&mut self) -> Result<(), ProcessKilledError> {
        self.view = self.read_log();
        let (now, store, view) = (self.clock.now(), &self.broker().store, &self.view);
        let waits = |(id, record): &(&String, &StoredMessage)| {
            let is_due = record.log_offset < store.durable() && due(record).is_some_and(|due| due <= now);
            is_due && !view.visible.contains_key(*id)
        };
        let copies: Vec<[Message; 1]> =
            view.waiting.iter().filter(waits).map(|(_, record)| [delivery(record)]).collect();
        if copies.is_empty() || store.append(&copies).is_err() {
            return Ok(());
        }
        self.note(format!("{} messages are due", copies.len()));
        self.flush()
    }

    /// Plays an operator who resumes or rolls back each parked transaction. A second attempt must fail.
    fn operate(&mut self) -> Result<(), ProcessKilledError> {
        let page = self.broker().coordinator.parked(Default::default(), 100).expect("copies can be read");
        for row in page.rows {
            let is_orphan = self.facts.orphans.contains(&row.summary.transaction_id);
            let is_rolled_back = is_orphan && self.plan.seed % 2 == 1;
            for may in [true, false] {
                let now =
                    self.broker().coordinator.parked(row.copy, 1).expect("copies can be read").rows.remove(0).state;
                if may && now != ParkedCopyState::Parked {
                    break;
                }
                let coordinator = &self.broker().coordinator;
                let done = match is_rolled_back {
                    true => coordinator.resolve_parked(row.copy, OperatorVerdict::Rollback, "somebody").map(|_| None),
                    false => coordinator.resume(row.copy, "somebody").map(Some),
                };
                match done {
                    Ok(reopened) if may => {
                        self.flush()?;
                        let Some(reopened) = reopened else { continue };
                        self.broker().coordinator.stored(reopened.half_messages);
                        *self.facts.features.resumed.entry(row.summary.transaction_id.clone()).or_default() += 1;
                    }
                    Err(ParkedActionError::Append(_)) => break,
                    Err(ParkedActionError::AlreadyUsed { .. }) if !may => {}
                    other => {
                        let text = format!("the copy {} is used again: {:?}", row.copy, other.map(|_| ()));
                        self.violation("T2", &text);
                    }
                }
            }
        }
        self.audit();
        Ok(())
    }
}

/// Returns the copy that a broker delivers for a delayed message.
fn delivery(record: &StoredMessage) -> Message {
    let message = &record.message;
    Message {
        topic: message.property(name::REAL_TOPIC).expect("it waits for its topic").into(),
        queue_id: QUEUE,
        sys_flag: sys_flag::with_transaction_bits(message.sys_flag, sys_flag::TRANSACTION_NONE),
        prepared_transaction_offset: LogOffset::ZERO,
        ..message.clone()
    }
}
