//! Sends whose caller awaits the receipts. A remoting session does not: it appends the sends of one read together, and
//! keeps them in its own commit queue.

use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::header::{SendMessage, SendMessageResponse};
use mq_protocol::ids::LogOffset;
use tokio::time::Instant;

use super::access::charge_send;
use super::commit::{UntrackedHalfMessage, longest_awaited_send, note_awaited_send};
use super::completion::ready;
use super::send::accept;
use super::{AppendBatch, AppendResult, Completion, Operation, PendingResult, ReplicationOutcome, Service};
use crate::broker::{Broker, Target};
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// The receipt of a stored message or batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    pub fields: SendMessageResponse,
    /// True if it is stored on fewer replicas than `inSyncReplicas` asks for.
    pub is_under_replicated: bool,
}

/// The results of sends that were appended together.
#[derive(Default)]
struct AppendedSends {
    receipts: Vec<SendReceipt>,
    half_messages: Vec<UntrackedHalfMessage>,
    waits_until: Option<LogOffset>,
    to_new_topic: bool,
    /// The first rejection by the store or by a limit of half messages.
    rejection: Option<BrokerError>,
}

impl AppendedSends {
    fn add(&mut self, broker: &Arc<Broker>, result: AppendResult<'_>) {
        let AppendResult { outcome, waits_until, half, to_new_topic } = result;
        match outcome {
            Ok(receipt) => self.receipts.push(SendReceipt { fields: receipt.fields(), is_under_replicated: false }),
            Err(rejection) => _ = self.rejection.get_or_insert_with(|| rejection.clone()),
        }
        self.half_messages.extend(waits_until.zip(half).map(|(at, half)| UntrackedHalfMessage::new(broker, at, half)));
        self.waits_until = self.waits_until.max(waits_until);
        self.to_new_topic |= to_new_topic;
    }
}

impl Service {
    /// Stores a message, a half message or a batch. If it creates its topic, the receipt waits until clients can find
    /// that.
    pub fn send(&self, from: &Connection, header: &SendMessage, body: &Bytes) -> PendingResult<'_, SendReceipt> {
        let only = self.send_all(from, [(header, body)]).and_then(|mut receipts| Ok(receipts.remove(0)));
        PendingResult::new(self, only)
    }

    /// Stores several sends in their order with one append, and returns a receipt for each. If one of them breaks a
    /// rule of sends, none is stored.
    pub fn send_all<'m>(
        &self,
        from: &Connection,
        sends: impl IntoIterator<Item = (&'m SendMessage, &'m Bytes), IntoIter: Clone>,
    ) -> PendingResult<'_, Vec<SendReceipt>> {
        let sends = sends.into_iter();
        self.begin(from, Operation::Send, sends.clone().map(|(header, _)| Target::Topic(&header.topic))).run(|broker| {
            let now = Instant::now();
            let waited = longest_awaited_send(broker, from, now);
            let mut batch = AppendBatch::default();
            let mut messages = 0;
            let mut bytes = 0;
            for (header, body) in sends {
                let prepared = accept(broker, from, header, body, waited)?;
                messages += prepared.message_count();
                bytes += body.len();
                batch.push((), prepared);
            }
            charge_send(broker, from, messages, bytes)?;
            let mut appended = AppendedSends::default();
            self.append(from.sender(), &mut batch, |(), result| appended.add(broker, result));
            if let Some(at) = appended.waits_until {
                note_awaited_send(from, at, now);
            }
            match appended.rejection.take() {
                Some(rejection) => Err(rejection),
                None => Ok(self.complete_sends(appended)),
            }
        })
    }

    /// Waits for the log, and then passes the half messages to the coordinator.
    fn complete_sends(&self, appended: AppendedSends) -> Completion<Vec<SendReceipt>> {
        let AppendedSends { receipts, half_messages, waits_until, to_new_topic, .. } = appended;
        let stored = Completion::after_commit(waits_until, receipts);
        let stored = if to_new_topic { self.once_routed(stored) } else { stored };
        let service = self.clone();
        Completion::from_future(async move {
            let (mut receipts, replication) = service.complete_with_replication(Ok(stored)).await?;
            half_messages.into_iter().for_each(UntrackedHalfMessage::track);
            for receipt in &mut receipts {
                receipt.is_under_replicated = replication == ReplicationOutcome::Insufficient;
            }
            ready(receipts)
        })
    }
}
