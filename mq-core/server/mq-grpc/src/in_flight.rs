//! The messages that a push consumer holds. It names no invisible time, so the broker hides them for as long as the
//! client lives and works on them.
//!
//! Each message gets one long invisible time, so the client's handle is valid by itself, also after a restart. This table only
//! serves to return messages early, and to renew the few that take longer.
//!
//! No call says which messages a client holds, and it never settles those of a lost response. So renewals depend on the
//! signs that a response has arrived: see [`Arrival`].

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_broker::{Connection, ErrorKind, PopReceipt, ReceivedMessage, Service, VisibilityChange};
use mq_grpc_api::v2::Code;
use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::pop::ORDERLY;
use parking_lot::Mutex;
use tracing::debug;

use crate::rejection::Rejection;
use crate::session::SessionEnd;
use crate::transport::Peer;

/// Limit of one client's in-flight messages, because each is an append when its session ends. Clients cache 1,024 messages.
const MAX_IN_FLIGHT: usize = 16_384;
/// An invisible time is renewed so long before it ends. The shortest one lasts a minute.
const RENEWAL_MARGIN: Duration = Duration::from_secs(30);
/// How long after its receive a message is renewed, as in Apache's proxy. Then its handler counts as stuck.
const MAX_HOLD: Duration = Duration::from_secs(3 * 3600);
/// The limit for an orderly group. Its clients retry a message themselves, which takes almost five hours by default.
const MAX_ORDERLY_HOLD: Duration = Duration::from_secs(6 * 3600);
/// A response counts as delivered if its connection is still open after this time. Pings detect a break sooner.
const PROOF_OF_DELIVERY: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct InFlightMessages(Mutex<InFlightTable>);

#[derive(Default)]
struct InFlightTable {
    by_message: HashMap<InFlightKey, InFlightMessage>,
    /// No message is due for renewal or confirmation before this time.
    next_due: Option<UnixMillis>,
    is_released: bool,
}

/// The consumer group and the message's log offset. A redelivery has the same key, so it replaces the earlier entry.
#[derive(PartialEq, Eq, Hash)]
struct InFlightKey(ByteString, Option<LogOffset>);

impl InFlightKey {
    fn new(receipt: &PopReceipt) -> Self {
        Self(receipt.group.clone(), receipt.handle.log_offset)
    }
}

pub(crate) struct InFlightMessage {
    /// The pop time in the client's handle, which no renewal changes.
    received_at: UnixMillis,
    /// The invisible time of the receive, and of each renewal.
    term: Duration,
    /// The current receipt. Each renewal replaces its handle.
    receipt: PopReceipt,
    /// How long the message may stay in flight without a sign that its response has arrived. It doubles with each attempt, so that
    /// the slow handler of any client gets to finish.
    max_hold_in_doubt: Duration,
    /// The id of the receive.
    attempt_id: Option<ByteString>,
    /// The messages of one response share this.
    arrival: Arc<Mutex<Arrival>>,
}

/// What is known about the arrival of a response. A client takes all of its messages or none.
pub(crate) enum Arrival {
    InDoubt,
    /// The response has probably arrived: while this connection lasts, the client reports a lost response by repeating
    /// its attempt id.
    Presumed(Weak<Peer>),
    /// The client has settled one of the messages, or has not reported a loss in time.
    Confirmed,
}

impl InFlightMessages {
    pub(crate) fn check_room(&self) -> Result<(), Rejection> {
        if self.0.lock().by_message.len() < MAX_IN_FLIGHT {
            return Ok(());
        }
        let message = format!("this client holds {MAX_IN_FLIGHT} messages, its limit; acknowledge some first");
        Err(Rejection::new(Code::TooManyRequests, message))
    }

    /// Notes the messages of a receive. It fails if the session has ended meanwhile.
    pub(crate) fn grant(
        &self,
        messages: &[ReceivedMessage],
        attempt_id: Option<&ByteString>,
        arrival: Arrival,
    ) -> Result<(), Rejection> {
        let arrival = Arc::new(Mutex::new(arrival));
        let mut table = self.0.lock();
        if table.is_released {
            return Err(Rejection::new(Code::MessageNotFound, "the client's session ended during this receive"));
        }
        for ReceivedMessage { receipt, failed_attempts, .. } in messages {
            let received_at = receipt.handle.pop_time;
            let term = receipt.handle.expires_at().since(received_at);
            let message = InFlightMessage {
                received_at,
                term,
                receipt: receipt.clone(),
                max_hold_in_doubt: term.saturating_mul(2_u32.saturating_pow(failed_attempts.unsigned_abs())),
                attempt_id: attempt_id.cloned(),
                arrival: arrival.clone(),
            };
            table.next_due = table.next_due.into_iter().chain([message.due_at()]).min();
            table.by_message.insert(InFlightKey::new(receipt), message);
        }
        Ok(())
    }

    /// Records the attempt id of a new receive. A repeated id means that the earlier response was lost. The orderly
    /// messages of that response become visible at once, because they block their queues. The others wait for their
    /// invisible times to end, which counts as a delivery attempt: the client may be unable to decode one of them.
    pub(crate) fn note_attempt(&self, service: &Service, from: &Connection, attempt_id: &ByteString) {
        let at_once = VisibilityChange { invisible_time: Duration::ZERO, is_suspended: true };
        self.0.lock().by_message.retain(|_, message| {
            if message.attempt_id.as_ref() != Some(attempt_id) {
                return true;
            }
            *message.arrival.lock() = Arrival::InDoubt;
            let is_returned =
                message.is_orderly() && service.change_visibility_now(from, &message.receipt, at_once).is_ok();
            !is_returned
        });
    }

    /// Notes that a telemetry stream has ended. Behind a proxy, nothing else shows that the client's connection broke.
    pub(crate) fn note_stream_end(&self) {
        for message in self.0.lock().by_message.values() {
            let mut arrival = message.arrival.lock();
            if matches!(*arrival, Arrival::Presumed(_)) {
                *arrival = Arrival::InDoubt;
            }
        }
    }

    /// Removes a message that the client settles. Returns the current receipt, which differs from the
    /// client's after a renewal. The entry moves to `ended`, for [`InFlightMessages::restore`].
    pub(crate) fn settle(&self, receipt: PopReceipt, ended: &mut Vec<InFlightMessage>) -> PopReceipt {
        let Some(message) = self.remove(&receipt) else { return receipt };
        *message.arrival.lock() = Arrival::Confirmed;
        let current = message.receipt.clone();
        ended.push(message);
        current
    }

    /// Reinstates the messages that a failed call has removed, so that the client's retry finds them.
    pub(crate) fn restore(&self, ended: Vec<InFlightMessage>) {
        let mut table = self.0.lock();
        for message in ended {
            table.next_due = table.next_due.into_iter().chain([message.due_at()]).min();
            table.by_message.entry(InFlightKey::new(&message.receipt)).or_insert(message);
        }
    }

    /// Removes a message that the client does not get. Returns the current receipt.
    pub(crate) fn take(&self, receipt: PopReceipt) -> PopReceipt {
        self.remove(&receipt).map_or(receipt, |message| message.receipt)
    }

    fn remove(&self, receipt: &PopReceipt) -> Option<InFlightMessage> {
        let mut table = self.0.lock();
        // A simple consumer has no entries here, so its calls need no key.
        if table.by_message.is_empty() {
            return None;
        }
        match table.by_message.entry(InFlightKey::new(receipt)) {
            Entry::Occupied(entry) if entry.get().is_named_by(receipt) => Some(entry.remove()),
            _ => None,
        }
    }

    /// Renews the invisible times that are about to end. It keeps the lock, so that [`Self::settle`] returns no stale receipt.
    pub(crate) fn renew(&self, service: &Service, from: &Connection) {
        let now = service.now();
        let mut table = self.0.lock();
        if table.next_due.is_none_or(|next| next > now) {
            return;
        }
        table.by_message.retain(|_, message| message.due_at() > now || message.renew(service, from, now));
        table.by_message.shrink_to_fit();
        table.next_due = table.by_message.values().map(InFlightMessage::due_at).min();
    }

    /// Returns all messages to their group. That counts as an attempt only if the client has vanished, because one of
    /// the messages may have made it crash.
    pub(crate) fn release(&self, service: &Service, from: &Connection, end: SessionEnd) {
        let released = InFlightTable { is_released: true, ..InFlightTable::default() };
        let held = std::mem::replace(&mut *self.0.lock(), released);
        let change = VisibilityChange { invisible_time: Duration::ZERO, is_suspended: end == SessionEnd::Terminated };
        for message in held.by_message.values() {
            if let Err(error) = service.change_visibility_now(from, &message.receipt, change) {
                debug!(%error, "a message of a client that is gone waits until its invisible time ends");
            }
        }
    }
}

impl InFlightMessage {
    fn is_named_by(&self, receipt: &PopReceipt) -> bool {
        self.received_at == receipt.handle.pop_time && self.receipt.topic == receipt.topic
    }

    fn is_orderly(&self) -> bool {
        self.receipt.handle.revive_qid == ORDERLY
    }

    /// Returns when the invisible time has to be renewed, or the presumed arrival to be confirmed.
    fn due_at(&self) -> UnixMillis {
        if matches!(*self.arrival.lock(), Arrival::Presumed(_)) {
            return self.renews_at().min(self.received_at.plus(PROOF_OF_DELIVERY));
        }
        self.renews_at()
    }

    fn renews_at(&self) -> UnixMillis {
        let ends_in = self.receipt.handle.expires_at().since(self.received_at);
        self.received_at.plus(ends_in.saturating_sub(RENEWAL_MARGIN))
    }

    /// Returns false if the message is no longer in flight. After a failure that may pass, the next call tries again.
    fn renew(&mut self, service: &Service, from: &Connection, now: UnixMillis) -> bool {
        let limit = if self.is_orderly() { MAX_ORDERLY_HOLD } else { MAX_HOLD };
        let held_for = now.since(self.received_at);
        let has_arrived = self.arrival.lock().check(held_for);
        if now < self.renews_at() {
            return true;
        }
        if held_for >= limit || (!has_arrived && held_for + self.term > self.max_hold_in_doubt) {
            // Stop renewing, but keep the entry until it expires, so that the client's original handle still works.
            return now < self.receipt.handle.expires_at();
        }
        let change = VisibilityChange { invisible_time: self.term, is_suspended: false };
        match service.change_visibility_now(from, &self.receipt, change) {
            Ok(handle) => self.receipt.handle = handle,
            Err(error) if matches!(error.kind(), ErrorKind::MessageNotFound | ErrorKind::PermissionDenied) => {
                return false;
            }
            Err(error) => debug!(%error, "an invisible time is not renewed yet"),
        }
        true
    }
}

impl Arrival {
    /// Returns true if the response counts as arrived. A presumption that has lasted long enough becomes final.
    fn check(&mut self, held_for: Duration) -> bool {
        match self {
            Self::Presumed(peer) if peer.strong_count() == 0 => *self = Self::InDoubt,
            Self::Presumed(_) if held_for >= PROOF_OF_DELIVERY => *self = Self::Confirmed,
            _ => {}
        }
        !matches!(self, Self::InDoubt)
    }
}
