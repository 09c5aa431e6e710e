//! Ends transactions for every protocol: admits producers' verdicts, and decides those of one read together.

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueOffset};
use smallvec::SmallVec;
use txn_coordinator::{EndError, EndRequest, EndResponse, ProducerIdentity, TopicCheck, Verdict, VerdictRejection};

use super::read_rules::is_far_behind;
use super::{Completion, CompletionResult, Operation, Service};
use crate::broker::{Broker, Log, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::MAX_REUSED_CAPACITY;
use crate::peers::connection::Connection;

/// A producer's verdict on a half message. It only applies if the half message matches every identifying field that is
/// set, such as `topic` or `unique_key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerdictRequest {
    /// A producer without a producer group. Its rollback of another's half message counts as unknown. `None`: the
    /// producer is a member of `producer_group`, and the transaction's history names the connection's address.
    pub producer: Option<ProducerIdentity>,
    pub producer_group: ByteString,
    pub topic: Option<ByteString>,
    pub unique_key: Option<ByteString>,
    /// The offsets of the half message in the half queue and in the log. `None`: the newest one with this topic and
    /// key is meant.
    pub position: Option<(QueueOffset, LogOffset)>,
    pub verdict: Verdict,
    /// True if the verdict responds to a checkback, which then no longer counts as outstanding on the connection.
    pub is_check_response: bool,
    /// True if the verdict is unknown because the producer's database is down. The count of checks then begins again.
    pub is_store_unavailable: bool,
}

/// The verdicts of one read, in their order. `R` is what the caller needs to respond to one of them.
pub(crate) struct VerdictBatch<R> {
    producer: Option<ProducerIdentity>,
    verdicts: SmallVec<[EndRequest; 1]>,
    requests: Vec<R>,
}

impl<R> Default for VerdictBatch<R> {
    fn default() -> Self {
        Self { producer: None, verdicts: SmallVec::new(), requests: Vec::new() }
    }
}

impl<R> VerdictBatch<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.verdicts.is_empty()
    }
}

impl Service {
    /// Commits or rolls back a transaction, as a batch of one verdict. The first verdict wins, and succeeds again if
    /// it is repeated.
    ///
    /// # Errors
    /// `TransactionNotFound` if no half message matches, and `FailedPrecondition` after the contrary verdict. After
    /// `InDoubt` the verdict may still take effect.
    pub fn end_transaction<'s>(
        &'s self,
        from: &Connection,
        verdict: VerdictRequest,
    ) -> impl Future<Output = Result<(), BrokerError>> + Send + use<'s> {
        let mut batch = VerdictBatch::default();
        let mut outcome = self.add_verdict(from, verdict, &mut batch, ()).transpose();
        if !batch.is_empty() {
            self.end_transactions(from, &mut batch, |(), ended| outcome = Some(ended));
        }
        self.complete(outcome.expect("every verdict of a batch gets its result"))
    }

    /// Admits a verdict and adds it to a batch for [`Service::end_transactions`]. If it may have to wait for the disk,
    /// it is decided on the blocking pool instead, and its completion is returned.
    pub(crate) fn add_verdict<R>(
        &self,
        from: &Connection,
        mut verdict: VerdictRequest,
        batch: &mut VerdictBatch<R>,
        request: R,
    ) -> Result<Option<Completion<()>>, BrokerError> {
        let broker = &self.broker;
        let target = verdict.topic.as_deref().map_or(Target::Record { group: None }, Target::Topic);
        self.admit(from, Operation::EndTransaction, [target])?;
        if verdict.is_check_response {
            from.on_check_response();
        }
        mq_store::failpoint("end-parsed");
        let producer = verdict.producer.take();
        let in_outage = verdict.verdict == Verdict::Unknown && verdict.is_store_unavailable;
        if let Some((_, at)) = verdict.position
            && !in_outage
            && !is_far_behind(&broker.log, at)
            && broker.log.store.is_record_verified(at)
        {
            batch.producer = producer;
            batch.verdicts.push(locate(broker, verdict)?);
            batch.requests.push(request);
            return Ok(None);
        }
        let from = from.clone();
        Ok(Some(Completion::blocking(broker, move |broker| {
            let end = locate(broker, verdict)?;
            let ended = decide(broker, &from, producer.as_ref(), std::slice::from_ref(&end)).remove(0);
            if in_outage {
                with_topic_check(broker, &from, |check| broker.transactions.restart_checks(&end, check));
            }
            let outcome = outcome(&broker.log, ended);
            broker.log.request_flush();
            outcome
        })))
    }

    /// Decides all verdicts of a batch with one lock and one append, and empties it.
    pub(crate) fn end_transactions<R>(
        &self,
        from: &Connection,
        batch: &mut VerdictBatch<R>,
        mut each: impl FnMut(R, CompletionResult<()>),
    ) {
        let ended = decide(&self.broker, from, batch.producer.take().as_ref(), &batch.verdicts);
        for (request, ended) in batch.requests.drain(..).zip(ended) {
            each(request, outcome(&self.broker.log, ended));
        }
        batch.verdicts.clear();
        if batch.verdicts.capacity() > MAX_REUSED_CAPACITY {
            *batch = VerdictBatch::default();
        }
    }
}

/// Returns the verdict with the position of its half message. It reads the index if the request has none.
fn locate(broker: &Broker, request: VerdictRequest) -> Result<EndRequest, BrokerError> {
    let VerdictRequest { producer_group, topic, unique_key, position, verdict, .. } = request;
    let (half, log_offset) = match position {
        Some((half, log_offset)) => (half.into(), log_offset),
        None => {
            let topic = topic.as_deref().unwrap_or_default();
            let key = unique_key.as_deref().unwrap_or_default();
            let found = broker.transactions.locate(&producer_group, topic, key)?;
            found.ok_or_else(|| BrokerError::no_half_with_key(topic, key))?
        }
    };
    Ok(EndRequest { half, log_offset, producer_group, topic, transaction_id: unique_key, verdict })
}

fn decide(
    broker: &Broker,
    from: &Connection,
    producer: Option<&ProducerIdentity>,
    verdicts: &[EndRequest],
) -> Vec<Result<EndResponse, EndError>> {
    with_topic_check(broker, from, |check| broker.transactions.end_by(from.peer(), producer, verdicts, check))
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
        Err(EndError::Rejected(
            mismatch @ (VerdictRejection::NoSuchHalf
            | VerdictRejection::WrongLogOffset
            | VerdictRejection::WrongGroup
            | VerdictRejection::WrongTopic
            | VerdictRejection::WrongTransaction),
        )) => Err(BrokerError::no_such_half(mismatch)),
        Err(EndError::Denied(reason)) => Err(BrokerError::new(ErrorKind::PermissionDenied, reason)),
        Err(error) => Err(error.into()),
    }
}
