//! Settles popped messages: acknowledges them, changes when they come again, or makes them dead letters.
//!
//! `receipts.rs`, `scheduled_receipts.rs` and `lite.rs` say what that means for a queue, a scheduler and a lite topic. A
//! pulled message has no receipt, so its consumer commits an offset, and reports a failure to `send_back.rs`.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::LogOffset;
use mq_protocol::pop::{ORDERLY, ReceiptHandle};
use mq_protocol::properties::{MAX_ERROR_BYTES, Properties};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic::dead_letter_topic;

use super::append::{AtomicMessageBatch, PreparedAppend, append_delivery};
use super::completion::{after_read, ready};
use super::lite::LiteReceipt;
use super::pop::admit_invisible_time;
use super::receipts::QueueReceipt;
use super::scheduled_receipts::{self, is_scheduled};
use super::{AppendBatch, Completion, CompletionResult, Operation, PendingResult, PopReceipt, Service};
use crate::broker::{Broker, LogRead};
use crate::error::BrokerError;
use crate::limits::MAX_RECEIPTS;
use crate::peers::connection::Connection;

/// How long a message is hidden between the report of its permanent error and its move to the dead letters.
const PERMANENT_FAILURE_TIME: Duration = Duration::from_secs(30);

/// What a consumer does with a popped message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settlement {
    Ack,
    /// Extends the consumer's time, or asks for a retry after a delay.
    ChangeVisibility(VisibilityChange),
    /// Changes the visibility, and reports the error of the message's handler. A lite topic does not keep the error.
    Failure {
        change: VisibilityChange,
        error: String,
    },
    /// Uses an attempt, and has a scheduler choose the time. Without one, the message comes again after `fallback`.
    RetryByPolicy {
        fallback: Duration,
        error: String,
    },
    /// Makes the message a dead letter with this error.
    PermanentFailure {
        error: String,
    },
    /// Does nothing if the message is no longer in flight, so a repeated request makes no second copy.
    DeadLetter,
}

/// When and how a received message is delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisibilityChange {
    /// The time from now until the next delivery.
    pub invisible_time: Duration,
    /// True if the next delivery does not count as another attempt.
    pub is_suspended: bool,
}

/// The latest handle of a settled message. Only a change of its visibility makes a new one.
pub type SettleResult = Result<ReceiptHandle, BrokerError>;

impl Service {
    /// Settles up to [`MAX_RECEIPTS`] messages. Each receipt has its own result, in the same order.
    ///
    /// # Errors
    /// A receipt that can never count again gets `MessageNotFound`. A dead letter gets `PermissionDenied` if its topic is
    /// not writable, and the message stays in flight. Acknowledgements are one append, whose error fails the whole call.
    pub fn settle(
        &self,
        from: &Connection,
        receipts: Vec<PopReceipt>,
        settlement: Settlement,
    ) -> PendingResult<'_, Vec<SettleResult>> {
        let operation = match settlement {
            Settlement::Ack => Operation::Ack,
            // A scheduler only notes these, and a member's acknowledgements must not wait behind their rejection.
            _ if !receipts.is_empty() && receipts.iter().all(is_scheduled) => Operation::Ack,
            Settlement::ChangeVisibility(_) | Settlement::Failure { .. } | Settlement::RetryByPolicy { .. } => {
                Operation::ChangeInvisibleTime
            }
            Settlement::PermanentFailure { .. } | Settlement::DeadLetter => Operation::SendBack,
        };
        let admission = self.begin(from, operation, receipts.iter().map(PopReceipt::target));
        admission.run(|broker| {
            check_count(&receipts)?;
            if !receipts.iter().any(is_scheduled) {
                return self.settle_unscheduled(from, receipts, settlement);
            }
            let kinds: Vec<bool> = receipts.iter().map(is_scheduled).collect();
            let (scheduled, others): (Vec<_>, Vec<_>) = receipts.into_iter().partition(is_scheduled);
            let (results, end) = scheduled_receipts::settle(broker, &scheduled, &settlement)?;
            if others.is_empty() {
                return Ok(Completion::appended(&broker.log, end, results));
            }
            let (service, others) = (self.clone(), self.settle_unscheduled(from, others, settlement));
            Ok(Completion::from_future(async move {
                let (mut scheduled, mut others) = (results.into_iter(), service.complete(others).await?.into_iter());
                let merged = kinds.into_iter().filter_map(|kind| if kind { scheduled.next() } else { others.next() });
                Ok(Completion::appended(&service.broker.log, end, merged.collect()))
            }))
        })
    }

    fn settle_unscheduled(
        &self,
        from: &Connection,
        receipts: Vec<PopReceipt>,
        settlement: Settlement,
    ) -> CompletionResult<Vec<SettleResult>> {
        let broker = &self.broker;
        let fail = |invisible_time, is_suspended, error: &str| {
            let change = VisibilityChange { invisible_time: broker.hooked_delay(invisible_time), is_suspended };
            let error = Properties::one_line(error, MAX_ERROR_BYTES);
            change_all(broker, &receipts, change, Some(error.as_str()).filter(|error| !error.is_empty()))
        };
        Ok(match settlement {
            Settlement::Ack => return ack_all(broker, from, receipts),
            Settlement::ChangeVisibility(change) => change_all(broker, &receipts, change, None),
            Settlement::Failure { change, error } => fail(change.invisible_time, change.is_suspended, &error),
            Settlement::RetryByPolicy { fallback, error } => fail(fallback, false, &error),
            Settlement::PermanentFailure { error } => {
                let reported = fail(PERMANENT_FAILURE_TIME, false, &error);
                let (service, from) = (self.clone(), from.clone());
                Completion::from_future(async move {
                    let handles = service.complete(Ok(reported)).await?;
                    let renewed = receipts
                        .into_iter()
                        .zip(handles)
                        .map(|(receipt, handle)| Ok(PopReceipt { handle: handle?, ..receipt }));
                    move_all(service, from, renewed.collect()).await
                })
            }
            Settlement::DeadLetter => {
                Completion::from_future(move_all(self.clone(), from.clone(), receipts.into_iter().map(Ok).collect()))
            }
        })
    }

    /// Calls [`Service::settle`] with one receipt.
    pub fn settle_one(
        &self,
        from: &Connection,
        receipt: PopReceipt,
        settlement: Settlement,
    ) -> PendingResult<'_, ReceiptHandle> {
        let outcome = self.settle(from, vec![receipt], settlement).and_then(|mut results| results.remove(0));
        PendingResult::new(self, outcome)
    }

    /// Acknowledges messages in the append that a session's requests share. It fails with the first invalid receipt.
    /// Returns false if there is nothing to append, so the request is complete.
    pub(crate) fn add_acks<R>(
        &self,
        from: &Connection,
        receipts: &[PopReceipt],
        batch: &mut AppendBatch<R>,
        request: R,
    ) -> Result<bool, BrokerError> {
        self.admit(from, Operation::Ack, receipts.iter().map(PopReceipt::target))?;
        check_count(receipts)?;
        let mut records = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            VerifiedReceipt::new(&self.broker, receipt)?.ack(&mut records)?;
        }
        if records.is_empty() {
            return Ok(false);
        }
        batch.push(request, PreparedAppend::records(AtomicMessageBatch::Many(records)));
        Ok(true)
    }

    /// Changes a message's visibility for a front end that renews or returns it on its own. It does not wait for the
    /// disk or the replicas. If a crash loses the change, the message comes again at its earlier time.
    pub fn change_visibility_now(
        &self,
        from: &Connection,
        receipt: &PopReceipt,
        change: VisibilityChange,
    ) -> SettleResult {
        // Like an acknowledgement, this ends what has begun, so it goes on without enough replicas.
        self.admit(from, Operation::Ack, [receipt.target()])?;
        if is_scheduled(receipt) {
            let settlement = Settlement::ChangeVisibility(change);
            return scheduled_receipts::settle(&self.broker, std::slice::from_ref(receipt), &settlement)?.0.remove(0);
        }
        let (handle, _) = VerifiedReceipt::new(&self.broker, receipt)?.change(change, None)?;
        Ok(handle)
    }

    /// Moves a popped message to the group's dead-letter topic. The dead letter counts against the quota of `payer`,
    /// which is `None` if the broker moves a message that has used up its attempts.
    pub(super) async fn move_to_dead_letters(
        &self,
        from: &Connection,
        payer: Option<Connection>,
        receipt: &PopReceipt,
    ) -> Result<(), BrokerError> {
        let moved = receipt.clone();
        self.begin(from, Operation::SendBack, [receipt.target()])
            .run_blocking(move |broker| store_dead_letter(broker, payer, moved))
            .await?;
        if receipt.handle.revive_qid != ORDERLY {
            return Ok(());
        }
        // This acknowledgement is not in the log, so it must not come before the copy is durable.
        self.settle(from, vec![receipt.clone()], Settlement::Ack).await.map(drop)
    }
}

fn check_count(receipts: &[PopReceipt]) -> Result<(), BrokerError> {
    if receipts.len() > MAX_RECEIPTS {
        return Err(BrokerError::too_many_acknowledgements(receipts.len(), MAX_RECEIPTS));
    }
    Ok(())
}

fn ack_all(broker: &Broker, from: &Connection, receipts: Vec<PopReceipt>) -> CompletionResult<Vec<SettleResult>> {
    let mut records = Vec::with_capacity(receipts.len());
    let ack = |receipt: PopReceipt| -> SettleResult {
        VerifiedReceipt::new(broker, &receipt)?.ack(&mut records)?;
        Ok(receipt.handle)
    };
    let results: Vec<_> = receipts.into_iter().map(ack).collect();
    if records.is_empty() {
        return ready(results);
    }
    let mut batch = AppendBatch::with_capacity(1);
    batch.push((), PreparedAppend::records(AtomicMessageBatch::Many(records)));
    let (_, waits_until) = batch.append_one(broker, from.sender())?;
    Ok(Completion::after_commit(waits_until, results))
}

fn change_all(
    broker: &Broker,
    receipts: &[PopReceipt],
    change: VisibilityChange,
    error: Option<&str>,
) -> Completion<Vec<SettleResult>> {
    let mut last_end: Option<LogOffset> = None;
    let apply = |receipt: &PopReceipt| -> SettleResult {
        let (handle, end) = VerifiedReceipt::new(broker, receipt)?.change(change, error)?;
        last_end = last_end.max(end);
        Ok(handle)
    };
    let results: Vec<_> = receipts.iter().map(apply).collect();
    Completion::appended(&broker.log, last_end, results)
}

async fn move_all(
    service: Service,
    from: Connection,
    receipts: Vec<Result<PopReceipt, BrokerError>>,
) -> CompletionResult<Vec<SettleResult>> {
    let mut results = Vec::with_capacity(receipts.len());
    for receipt in receipts {
        results.push(match receipt {
            Ok(receipt) => {
                service.move_to_dead_letters(&from, Some(from.clone()), &receipt).await.map(|()| receipt.handle)
            }
            Err(error) => Err(error),
        });
    }
    ready(results)
}

/// Appends the copy of a message, and with it the acknowledgement unless its pop is orderly.
fn store_dead_letter(broker: &Arc<Broker>, payer: Option<Connection>, receipt: PopReceipt) -> CompletionResult<()> {
    let read = match VerifiedReceipt::in_flight(broker, &receipt)? {
        Some(verified) => verified.read()?,
        None => return ready(()),
    };
    after_read(broker, read, move |broker, stored| {
        // A repeated request may have moved the message during the read.
        let Some(verified) = VerifiedReceipt::in_flight(broker, &receipt)? else { return ready(()) };
        let mut records: Vec<Message> = Vec::new();
        // A group that reads its own dead letters would get the copy again, without end.
        if *receipt.topic != *dead_letter_topic(&receipt.group)
            && let Some(stored) = &stored
        {
            let error = match &verified {
                VerifiedReceipt::Queue(queue) if payer.is_some() => queue.reported_error(),
                // The broker moves the message instead of delivering it, so the attempt before was the last one.
                VerifiedReceipt::Queue(queue) => queue.previous_error(stored),
                VerifiedReceipt::Lite(_) => None,
            };
            records.push(broker.popped_dead_letter(
                &receipt.group,
                stored,
                receipt.handle.pop_time,
                error.as_deref(),
            )?);
        }
        let (payer, bytes) = match records.first() {
            Some(copy) => (payer.as_ref(), copy.body.len()),
            None => (None, 0),
        };
        if receipt.handle.revive_qid != ORDERLY {
            verified.ack(&mut records)?;
        }
        if records.is_empty() {
            return ready(());
        }
        let end = append_delivery(broker, payer, bytes, &records, stored.map(|stored| stored.log_offset))?;
        Ok(Completion::appended(&broker.log, end, ()))
    })
}

enum VerifiedReceipt<'r> {
    Queue(QueueReceipt<'r>),
    Lite(LiteReceipt<'r>),
}

impl<'r> VerifiedReceipt<'r> {
    fn new(broker: &'r Broker, receipt: &'r PopReceipt) -> Result<Self, BrokerError> {
        match &receipt.handle.lite_topic {
            Some(name) => LiteReceipt::new(broker, receipt, name).map(Self::Lite),
            None => QueueReceipt::new(broker, receipt).map(Self::Queue),
        }
    }

    /// Returns `None` if the receipt's delivery has ended.
    fn in_flight(broker: &'r Broker, receipt: &'r PopReceipt) -> Result<Option<Self>, BrokerError> {
        let verified = Self::new(broker, receipt)?;
        let is_in_flight = match &verified {
            Self::Queue(queue) => queue.is_in_flight()?,
            Self::Lite(lite) => lite.is_in_flight(),
        };
        Ok(is_in_flight.then_some(verified))
    }

    /// Adds the record that acknowledges the message. An orderly message is acknowledged at once, without a record.
    fn ack(&self, records: &mut Vec<Message>) -> Result<(), BrokerError> {
        match self {
            Self::Queue(queue) => queue.ack(records),
            Self::Lite(lite) => lite.ack(),
        }
    }

    /// Returns the message's new handle, and the end of its records unless it is orderly.
    fn change(
        &self,
        change: VisibilityChange,
        error: Option<&str>,
    ) -> Result<(ReceiptHandle, Option<LogOffset>), BrokerError> {
        admit_invisible_time(change.invisible_time)?;
        match self {
            Self::Queue(queue) => queue.change(change, error),
            Self::Lite(lite) => Ok((lite.change(change)?, None)),
        }
    }

    fn read(&self) -> Result<LogRead<Option<StoredMessage>>, BrokerError> {
        match self {
            Self::Queue(queue) => queue.read(),
            Self::Lite(lite) => lite.read(),
        }
    }
}
