//! The result of an operation, and what still has to happen before its caller may see it.
//!
//! A front end awaits a [`PendingResult`]. A session that pipelines requests takes the [`Completion`] out of it
//! instead, so that a result which is ready costs no task and no allocation.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mq_protocol::ids::LogOffset;

use super::Service;
use super::commit::CommitWaitQueue;
use crate::broker::{Broker, Log, LogRead};
use crate::error::BrokerError;

pub(crate) enum Completion<T> {
    Ready(T),
    /// The result counts once the log is durable and replicated up to `at`. A [`CommitWaitQueue`] waits for that.
    AfterCommit {
        at: LogOffset,
        result: Result<T, BrokerError>,
    },
    /// Work that may wait for the disk. It has to run on the blocking pool.
    Blocking(BlockingJob<T>),
    /// Work that waits for a client, another server or a pending read.
    Async(AsyncTask<T>),
    /// A long poll is held, and comes back as an event of its connection.
    Held,
}

pub(crate) type CompletionResult<T> = Result<Completion<T>, BrokerError>;
pub(crate) type BlockingJob<T> = Box<dyn FnOnce() -> CompletionResult<T> + Send>;
pub(crate) type AsyncTask<T> = Pin<Box<dyn Future<Output = CompletionResult<T>> + Send>>;

pub(super) fn ready<T>(value: T) -> CompletionResult<T> {
    Ok(Completion::Ready(value))
}

/// Continues with the value of a read, for a caller on the blocking pool. `next` runs there too.
pub(super) fn after_read<V: Send + 'static, T: Send + 'static>(
    broker: &Arc<Broker>,
    read: LogRead<V>,
    next: impl FnOnce(&Arc<Broker>, V) -> CompletionResult<T> + Send + 'static,
) -> CompletionResult<T> {
    match read {
        LogRead::Local(value) => next(broker, value),
        LogRead::Pending(read) => {
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                let value = read.await?;
                Ok(Completion::blocking(&broker, move |broker| next(broker, value)))
            }))
        }
    }
}

/// Completes with the value of a read.
pub(super) fn when_read<T: Send + 'static>(read: LogRead<T>) -> CompletionResult<T> {
    match read {
        LogRead::Local(value) => ready(value),
        LogRead::Pending(read) => Ok(Completion::from_future(async move { ready(read.await?) })),
    }
}

impl<T: Send + 'static> Completion<T> {
    /// `None`: the value does not wait for the log.
    pub(crate) fn after_commit(at: Option<LogOffset>, value: T) -> Self {
        match at {
            Some(at) => Self::AfterCommit { at, result: Ok(value) },
            None => Self::Ready(value),
        }
    }

    /// Waits for the records that end at `at`, unless flushing is asynchronous. `None`: nothing was appended.
    pub(super) fn appended(log: &Log, at: impl Into<Option<LogOffset>>, value: T) -> Self {
        Self::after_commit(if log.durability.responses_wait { at.into() } else { None }, value)
    }

    pub(super) fn blocking(
        broker: &Arc<Broker>,
        work: impl FnOnce(&Arc<Broker>) -> CompletionResult<T> + Send + 'static,
    ) -> Self {
        let broker = broker.clone();
        Self::Blocking(Box::new(move || work(&broker)))
    }

    pub(crate) fn from_future(work: impl Future<Output = CompletionResult<T>> + Send + 'static) -> Self {
        Self::Async(Box::pin(work))
    }

    /// Converts the value wherever it is made, so that a large one is encoded on the blocking pool.
    pub(crate) fn and_then<U: Send + 'static>(
        self,
        convert: impl FnOnce(T) -> Result<U, BrokerError> + Send + 'static,
    ) -> CompletionResult<U> {
        Ok(match self {
            Self::Ready(value) => Completion::Ready(convert(value)?),
            Self::AfterCommit { at, result } => Completion::AfterCommit { at, result: result.and_then(convert) },
            Self::Blocking(job) => Completion::Blocking(Box::new(move || job()?.and_then(convert))),
            Self::Async(task) => Completion::from_future(async move { task.await?.and_then(convert) }),
            Self::Held => Completion::Held,
        })
    }
}

/// An operation that has begun. Awaiting it returns its result once that is durable and replicated.
///
/// An error of the kind [`InDoubt`](crate::ErrorKind::InDoubt) means that the replicas were too slow, or that the
/// master has changed. The operation may still take effect then, and also if this is dropped.
#[must_use = "the operation may not have run yet"]
pub struct PendingResult<'s, T> {
    service: &'s Service,
    outcome: CompletionResult<T>,
}

impl<'s, T: Send + 'static> PendingResult<'s, T> {
    pub(super) fn new(service: &'s Service, outcome: CompletionResult<T>) -> Self {
        Self { service, outcome }
    }

    /// Converts the value, and leaves the remaining steps to the caller.
    pub(crate) fn and_then<U: Send + 'static>(
        self,
        convert: impl FnOnce(T) -> Result<U, BrokerError> + Send + 'static,
    ) -> CompletionResult<U> {
        self.outcome?.and_then(convert)
    }
}

impl<'s, T: Send + 'static> IntoFuture for PendingResult<'s, T> {
    type Output = Result<T, BrokerError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T, BrokerError>> + Send + 's>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.service.complete(self.outcome))
    }
}

impl Service {
    /// Runs the remaining steps of an operation.
    pub(crate) async fn complete<T: Send + 'static>(&self, mut outcome: CompletionResult<T>) -> Result<T, BrokerError> {
        loop {
            outcome = match outcome? {
                Completion::Ready(value) => return Ok(value),
                Completion::AfterCommit { at, result } => {
                    CommitWaitQueue::for_one(self, at).wait().await?;
                    return result;
                }
                Completion::Blocking(job) => {
                    let running = tokio::task::spawn_blocking(self.guard_job(job));
                    running.await.unwrap_or_else(|_| Err(BrokerError::internal()))
                }
                Completion::Async(task) => Self::guard_task(task).await,
                // Only the polls of a session are held like this.
                Completion::Held => Err(BrokerError::internal()),
            };
        }
    }

    /// Prepares a job for the blocking pool. The store stays open until it has run, and its panic fails only its
    /// request. It is rejected if the node is about to close the store.
    pub(crate) fn guard_job<T: Send + 'static>(&self, job: BlockingJob<T>) -> BlockingJob<T> {
        let broker = self.broker.clone();
        // The token comes first, so that either the node waits for this job, or the job sees that it is too late.
        let keeps_store_open = broker.replication.role_tasks.token();
        let is_late = broker.replication.role_tasks.is_closed();
        broker.metrics.instruments.blocking_requests.fetch_add(1, Ordering::Relaxed);
        Box::new(move || {
            // The admission may be long ago, and another broker may have opened the directory since.
            let outcome = if is_late || broker.log.store.is_closed() {
                Err(BrokerError::store_closed())
            } else {
                mq_process::catch(job).unwrap_or_else(|_| Err(BrokerError::internal()))
            };
            broker.metrics.instruments.blocking_requests.fetch_sub(1, Ordering::Relaxed);
            drop(keeps_store_open);
            outcome
        })
    }

    /// Runs a task so that its panic fails only its request.
    pub(crate) async fn guard_task<T: Send + 'static>(task: AsyncTask<T>) -> CompletionResult<T> {
        mq_process::catch_async(task).await.unwrap_or_else(|_| Err(BrokerError::internal()))
    }
}
