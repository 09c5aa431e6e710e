//! Ends transactions: producers' verdicts on their half messages, all of one read together.

use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::header::EndTransaction;
use mq_protocol::ids::{LogOffset, QueueOffset};
use txn_coordinator::{ClientId, EndError, EndRequest, EndResponse, TopicCheck, Verdict, VerdictRejection};

use super::read_rules::is_far_behind;
use super::{Completion, CompletionResult, Operation, PendingResult, Service};
use crate::broker::{Broker, Log, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_REUSED_CAPACITY;
use crate::peers::connection::Connection;

/// A verdict of a client that names its half message in full. A half message that differs in any part is not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerdictRequest {
    /// Names the client in the history of the transaction.
    pub client_id: ClientId,
    pub producer_group: ByteString,
    pub topic: ByteString,
    pub unique_key: ByteString,
    /// The offsets of the half message in the half queue and in the log. `None`: the newest one with this key is meant.
    pub position: Option<(QueueOffset, LogOffset)>,
    pub verdict: Verdict,
}

/// A verdict of a remoting client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndTransactionRequest {
    pub(crate) header: EndTransaction,
    /// True if the producer has no verdict because its database is down. The count of checks then begins again.
    pub(crate) is_store_unavailable: bool,
}

/// The verdicts of one read, in their order. `R` is what the caller needs to respond to one of them.
pub(crate) struct VerdictBatch<R> {
    verdicts: Vec<EndRequest>,
    requests: Vec<R>,
}

impl<R> Default for VerdictBatch<R> {
    fn default() -> Self {
        Self { verdicts: Vec::new(), requests: Vec::new() }
    }
}

impl<R> VerdictBatch<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.verdicts.is_empty()
    }
}

/// Where a verdict is decided.
enum VerdictExecutionMode<V> {
    Inline(V),
    /// Its half message may have to be read from the disk.
    Blocking(Completion<()>),
}

impl Service {
    /// Commits or rolls back a transaction. The first verdict wins: the same one succeeds again, and the contrary one
    /// fails. Every verdict counts as the response to a check, because some clients do not say which ones are.
    pub fn end_transaction(&self, from: &Connection, request: VerdictRequest) -> PendingResult<'_, ()> {
        self.begin(from, Operation::EndTransaction, [Target::Topic(&request.topic)]).run(|broker| {
            from.on_check_response();
            let half_at = request.position.map(|(_, log_offset)| log_offset);
            match dispatch(broker, from, request, half_at, end_one) {
                VerdictExecutionMode::Inline(request) => end_one(broker, from, request),
                VerdictExecutionMode::Blocking(completion) => Ok(completion),
            }
        })
    }

    /// Admits a verdict and adds it to a batch for [`Service::end_transactions`]. Returns its completion if it is
    /// decided apart.
    pub(crate) fn add_verdict<R>(
        &self,
        from: &Connection,
        verdict: &EndTransactionRequest,
        batch: &mut VerdictBatch<R>,
        request: R,
    ) -> Result<Option<Completion<()>>, BrokerError> {
        self.admit(from, Operation::EndTransaction, [Target::Record { group: None }])?;
        Ok(match accept(&self.broker, from, verdict)? {
            VerdictExecutionMode::Inline(verdict) => {
                batch.verdicts.push(verdict);
                batch.requests.push(request);
                None
            }
            VerdictExecutionMode::Blocking(completion) => Some(completion),
        })
    }

    /// Decides all verdicts of a batch with one lock and one append, and empties it.
    pub(crate) fn end_transactions<R>(
        &self,
        from: &Connection,
        batch: &mut VerdictBatch<R>,
        mut each: impl FnMut(R, CompletionResult<()>),
    ) {
        let broker = &self.broker;
        let ended =
            with_topic_check(broker, from, |check| broker.transactions.end_by(from.peer(), &batch.verdicts, check));
        for (request, ended) in batch.requests.drain(..).zip(ended) {
            each(request, outcome(&self.broker.log, ended));
        }
        batch.verdicts.clear();
        if batch.verdicts.capacity() > MAX_REUSED_CAPACITY {
            *batch = VerdictBatch::default();
        }
    }
}

fn accept(
    broker: &Arc<Broker>,
    from: &Connection,
    request: &EndTransactionRequest,
) -> Result<VerdictExecutionMode<EndRequest>, BrokerError> {
    if request.header.from_transaction_check == Some(true) {
        from.on_check_response();
    }
    let end = EndRequest::from_header(&request.header)?;
    let in_outage = end.verdict == Verdict::Unknown && request.is_store_unavailable;
    let half_at = (!in_outage).then_some(end.log_offset);
    Ok(dispatch(broker, from, end, half_at, move |broker, from, end| {
        with_topic_check(broker, from, |check| {
            let ended = broker.transactions.end_by(from.peer(), std::slice::from_ref(&end), check).remove(0);
            // This comes second, because a checker's "unknown" counts as a check.
            if in_outage {
                broker.transactions.restart_checks(&end, check);
            }
            outcome(&broker.log, ended)
        })
    }))
}

/// Gives `end` the check that the caller may publish to a topic. The coordinator applies it to the real topics of a
/// transaction, because a request may name any topic.
fn with_topic_check<T>(broker: &Broker, from: &Connection, end: impl FnOnce(Option<TopicCheck<'_>>) -> T) -> T {
    let requirement = Operation::EndTransaction.requirement();
    let check = |topic: &str| {
        broker.authorize_stored(from, requirement, Target::Topic(topic)).map_err(|error| error.to_string())
    };
    let check: TopicCheck<'_> = &check;
    end((!broker.is_open_to(from, requirement)).then_some(check))
}

/// Returns the verdict to the caller if its half message can be read without waiting for the disk. Otherwise `decide`
/// gets it on the blocking pool. `half_at` is `None` for a verdict that needs the disk in any case.
fn dispatch<V: Send + 'static>(
    broker: &Arc<Broker>,
    from: &Connection,
    verdict: V,
    half_at: Option<LogOffset>,
    decide: impl FnOnce(&Broker, &Connection, V) -> CompletionResult<()> + Send + 'static,
) -> VerdictExecutionMode<V> {
    mq_store::failpoint("end-parsed");
    if half_at.is_some_and(|at| !is_far_behind(&broker.log, at) && broker.log.store.is_record_verified(at)) {
        return VerdictExecutionMode::Inline(verdict);
    }
    let from = from.clone();
    VerdictExecutionMode::Blocking(Completion::blocking(broker, move |broker| {
        let outcome = decide(broker, &from, verdict);
        broker.log.request_flush();
        outcome
    }))
}

fn end_one(broker: &Broker, from: &Connection, request: VerdictRequest) -> CompletionResult<()> {
    let coordinator = &broker.transactions;
    let VerdictRequest { client_id, producer_group, topic, unique_key, position, verdict } = request;
    let (half, log_offset) = match position {
        Some((half, log_offset)) => (half.into(), log_offset),
        None => coordinator
            .locate(&producer_group, &topic, &unique_key)?
            .ok_or_else(|| BrokerError::no_half_with_key(&topic, &unique_key))?,
    };
    let transaction_id = Some(unique_key);
    let end = EndRequest { half, log_offset, producer_group, topic: Some(topic), transaction_id, verdict };
    match with_topic_check(broker, from, |check| coordinator.end_by_client(client_id, &end, check)) {
        Err(EndError::Rejected(
            mismatch @ (VerdictRejection::NoSuchHalf
            | VerdictRejection::WrongLogOffset
            | VerdictRejection::WrongGroup
            | VerdictRejection::WrongTopic
            | VerdictRejection::WrongTransaction),
        )) => Err(BrokerError::no_such_half(mismatch)),
        ended => outcome(&broker.log, ended),
    }
}

/// A result waits until the verdict that it names is durable: the one just given, the same one given before, or the
/// contrary one that causes an error.
///
/// With ASYNC_FLUSH only the error waits. The half message is durable, so if a power cut loses the verdict, the broker
/// asks again, and the same producer responds again. A producer with the contrary verdict cannot restore the other one.
fn outcome(log: &Log, ended: Result<EndResponse, EndError>) -> CompletionResult<()> {
    match ended {
        Ok(ended) => Ok(Completion::appended(log, ended.required_offset, ())),
        Err(error @ EndError::Rejected(VerdictRejection::Contrary(_))) => {
            Ok(Completion::AfterCommit { at: log.store.end(), result: Err(error.into()) })
        }
        Err(EndError::Denied(reason)) => Err(BrokerError::new(ErrorKind::PermissionDenied, reason)),
        Err(error) => Err(error.into()),
    }
}
