//! The facts about one business key, as the brokers report them. Plain values without conclusions.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::{ReceivedMessage, TraceRecord};
use mq_protocol::body::{DeliveryWait, InboxStatus, TxnDetails};
use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::name;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::transaction::TxnEvent;

use crate::RelaySurvey;

#[derive(Clone, Debug, Default)]
pub(super) struct MessageKeyFacts {
    pub(super) key: String,
    pub(super) now: UnixMillis,
    /// The topics that were searched.
    pub(super) topics: Vec<String>,
    /// True if all topics of users were searched.
    pub(super) all_topics: bool,
    /// True if a command about a half message has to name its broker.
    pub(super) has_several_brokers: bool,
    /// The brokers that were not searched, because they have no master.
    pub(super) brokers_without_master: Vec<String>,
    /// Why the archive could not be searched. The facts are then those of the brokers' disks.
    pub(super) archive_error: Option<String>,
    /// The topics in which a search has returned as many messages as it can.
    pub(super) truncated_topics: BTreeSet<String>,
    /// True if the search has left out older messages on purpose.
    pub(super) has_start_time: bool,
    /// The rows of the key in the relays' outboxes.
    pub(super) relays: RelaySurvey,
    pub(super) transactions: Vec<TransactionFacts>,
    pub(super) messages: Vec<MessageFacts>,
    /// Messages that wait for their delivery time.
    pub(super) delayed: Vec<DelayedMessageFacts>,
    /// The traces of each message.
    pub(super) traces: BTreeMap<String, Vec<TraceRecord>>,
}

impl MessageKeyFacts {
    pub(super) fn topics_of_messages(&self) -> BTreeMap<String, String> {
        let half_messages = self.transactions.iter().map(|half| (&half.id, &half.topic));
        let delayed = self.delayed.iter().map(|message| (&message.id, &message.topic));
        let visible = self.messages.iter().map(|message| (&message.id, &message.topic));
        let rows = self.relays.rows().into_iter().map(|(_, row)| (&row.message_id, &row.topic));
        rows.chain(half_messages).chain(delayed).chain(visible).map(|(id, topic)| (id.clone(), topic.clone())).collect()
    }

    pub(super) fn traces_of(&self, id: &str) -> &[TraceRecord] {
        self.traces.get(id).map_or(&[], Vec::as_slice)
    }
}

/// A half message, and what its broker reports about it.
#[derive(Clone, Debug, Default)]
pub(super) struct TransactionFacts {
    pub(super) id: String,
    /// Distinguishes messages with the same id.
    pub(super) fingerprint: MessageContentHash,
    pub(super) group: String,
    /// The topic in which the commit publishes it.
    pub(super) topic: String,
    pub(super) broker: String,
    pub(super) half: u64,
    pub(super) stored_at: UnixMillis,
    /// Further half messages of the transaction: its client sent it again, or an operator resumed it. Oldest first.
    pub(super) resent: Vec<(UnixMillis, u64)>,
    /// The entries of `resent` that the broker itself has stored again, so that it could delete an old log segment.
    pub(super) moved: Vec<u64>,
    /// When it was parked, and its offset in the topic of parked half messages. Oldest first.
    pub(super) parked: Vec<(UnixMillis, u64)>,
    /// The broker's report on the last half. `None`: it does not support the request.
    pub(super) shown: Option<TxnDetails>,
    /// The outcome, if the half message is only in the archive, so that its broker has no report.
    pub(super) archived: Option<ArchivedOutcome>,
    /// The transaction's id in its SDK.
    pub(super) sdk_transaction: Option<String>,
    /// A relay sent it for a row of an outbox. Each attempt for that row has the same id and fingerprint.
    pub(super) is_from_outbox: bool,
    pub(super) order_key: Option<String>,
    /// The SDK's id of the transaction that has the previous message of the order key.
    pub(super) predecessor: Option<String>,
    /// Clients of its producer group that are connected.
    pub(super) producers: usize,
}

/// The outcome of a half message that is only in the archive. A broker keeps open and parked transactions on its disk,
/// so this one has ended. It was committed if the published message exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArchivedOutcome {
    Committed,
    RolledBack,
    /// Its topic lacks the message, but may have lost it to its retention, a deletion or a gap in the archive.
    Unknown,
}

impl TransactionFacts {
    /// Returns the last half about which the broker asks, and when it was stored.
    pub(super) fn last(&self) -> (UnixMillis, u64) {
        self.resent.last().copied().unwrap_or((self.stored_at, self.half))
    }

    pub(super) fn events(&self, such: impl Fn(&TxnEvent) -> bool) -> impl Iterator<Item = &TxnEvent> {
        self.shown.iter().flat_map(|shown| &shown.history).filter(move |event| such(event))
    }
}

/// What made a producer send a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SendCause {
    pub(super) at: UnixMillis,
    pub(super) what: String,
}

impl SendCause {
    pub(super) fn of(message: &ReceivedMessage) -> Option<Self> {
        let (at, what) = message.property(name::CAUSE)?.split_once(' ')?;
        Some(Self { at: UnixMillis(at.parse().ok()?), what: what.to_owned() })
    }
}

/// A message that consumers can see.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageFacts {
    pub(super) id: String,
    /// Distinguishes messages with the same id.
    pub(super) fingerprint: MessageContentHash,
    pub(super) topic: String,
    pub(super) tag: Option<String>,
    pub(super) broker: String,
    pub(super) queue: u32,
    pub(super) offset: u64,
    pub(super) stored_at: UnixMillis,
    pub(super) cause: Option<SendCause>,
    pub(super) groups: Vec<GroupFacts>,
}

/// A group that reads the message's topic now or did so before.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupFacts {
    pub(super) group: String,
    /// Members that are connected.
    pub(super) consumers: usize,
    /// True if each member reads everything and keeps its own position.
    pub(super) broadcast: bool,
    /// The group's rate and pause on the message's broker.
    pub(super) throttle: GroupThrottle,
    /// The group's filters, if all of them exclude this message.
    pub(super) excluded_by: Option<String>,
    /// The client ids by filter expression. It is empty if all members have the same filter for the topic.
    pub(super) differing_filters: BTreeMap<String, BTreeSet<String>>,
    /// The offset that the group committed in the message's queue.
    pub(super) committed: Option<u64>,
    /// The offset after the last message that the group got.
    pub(super) delivered_offset: u64,
    /// When it was popped, if it is not acknowledged yet, and when it is delivered again.
    pub(super) popped: Option<(UnixMillis, Option<UnixMillis>)>,
    /// What it waits for, if the broker schedules the group's deliveries. It is then unfinished, whatever `committed` says.
    pub(super) wait: Option<DeliveryWait>,
    /// True if its members pop, and the broker does not report what they acknowledged.
    pub(super) acks_unknown: bool,
    /// Copies of the message for further tries, in order.
    pub(super) retries: Vec<RetryFacts>,
    pub(super) dead_at: Option<UnixMillis>,
    /// The offset id of the last dead letter. It is empty without `dead_at`.
    pub(super) dead_letter_id: String,
    /// The state of that dead letter, if its broker reports one.
    pub(super) dead_letter_state: Option<DeadLetterState>,
    /// The handler's last error, if its client sends it.
    pub(super) error: Option<String>,
    /// What a connected member or a relay has found in the group's inbox. `None`: nobody reports an inbox.
    pub(super) inbox: Option<InboxStatus>,
    /// True if a relay has reported `inbox`.
    pub(super) is_inbox_relayed: bool,
    /// Why the relays could not search the inbox.
    pub(super) inbox_error: Option<String>,
}

impl GroupFacts {
    /// Returns true if the message became a dead letter, and no later copy of it was found.
    pub(super) fn is_dead(&self) -> bool {
        self.dead_at.is_some_and(|at| self.retries.last().is_none_or(|retry| retry.at <= at))
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RetryFacts {
    pub(super) at: UnixMillis,
    /// The number of the try. The first retry is 2.
    pub(super) number: i32,
    pub(super) state: RetryState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RetryState {
    /// The copy waits until the next try is due. `None`: the broker does not report when that is.
    Delayed(Option<UnixMillis>),
    /// The group can read the copy.
    #[default]
    Ready,
    /// The group's committed position is past the copy.
    Done,
}

/// A message that waits for its delivery time, or did so before.
#[derive(Clone, Debug, Default)]
pub(super) struct DelayedMessageFacts {
    pub(super) id: String,
    /// Distinguishes messages with the same id.
    pub(super) fingerprint: MessageContentHash,
    /// The topic to which it is delivered.
    pub(super) topic: String,
    /// The broker that stored it first.
    pub(super) broker: String,
    /// When a drain moved it, and to which broker. Oldest first.
    pub(super) moves: Vec<(UnixMillis, String)>,
    /// When it began to wait.
    pub(super) stored_at: UnixMillis,
    /// When it is delivered. `None`: its broker does not report it.
    pub(super) due: Option<UnixMillis>,
    /// The number of the delivery for which it waits: 1 for the first, more for retries.
    pub(super) number: i32,
    /// The handler's last error, if the message waits for a retry.
    pub(super) error: Option<String>,
    /// True if it is only in the archive.
    pub(super) is_archived: bool,
    /// When its producer recalled it.
    pub(super) recalled_at: Option<UnixMillis>,
    pub(super) cause: Option<SendCause>,
}
