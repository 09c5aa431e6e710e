//! Sends a message: chooses the queue, retries, and reports whether it may be stored.

use std::sync::Arc;
use std::time::Duration;

use mq_process::failpoints::reach;
use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use mq_protocol::cluster::MOVING;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::header::SendMessageResponse;
use tokio::time::Instant;

use super::outgoing_message::OutgoingMessage;
use super::{Producer, SendReceipt, SendStatus, queue_selector};
use crate::client::retry_backoff;
use crate::error::{CallError, RequestError, RouteError, SendError, SendFailure};
use crate::remoting::{BackoffWaitPolicy, Connection, LingerPolicy};
use crate::route::Route;

/// Pause before a broker that was too busy is tried again, when there is no other.
const BUSY_BACKOFF: Duration = Duration::from_millis(20);
/// During a failover or over a quota, no attempt begins with less time than this. It would time out, and leave in doubt
/// what is not stored.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(100);
/// The pause before a retry while a drain moves the send's queue to another broker.
const MOVE_BACKOFF: Duration = Duration::from_millis(50);
/// A send waits this long for a move. A drain rejects sends for at most 8 s at a time.
const MOVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Where a send may go.
#[derive(Clone, Copy)]
pub(super) enum SendTarget<'t> {
    Any,
    /// The queue of this key, also for retries.
    Key(&'t str),
    Queue(&'t MessageQueue),
    /// Any queue of this broker or its successor, also for retries.
    Broker(&'t str),
    /// The broker that has an order key's queue. It or its successor reads the queue id from the message's properties.
    Home(&'t str),
}

/// What a failed attempt means for the next one.
enum AttemptFailure {
    /// Another attempt makes sense.
    Retryable(SendFailure),
    /// The broker may be between two masters. Attempts that stored nothing go on until the deadline.
    Failover(SendFailure),
    /// The user has exceeded a quota. Attempts go on until the deadline.
    Throttled(SendFailure),
    /// The broker is being drained, and has stored nothing. Attempts go on until the deadline.
    Moving(SendFailure),
    Fatal(SendFailure),
}

impl AttemptFailure {
    /// A broker that has denied a send would deny it again. Another one may accept it, because a broker that is not
    /// writable uses the same code.
    fn fatal_if_denied(self, has_alternative: bool) -> Self {
        match self {
            Self::Retryable(SendFailure::Call(error)) if error.is_denied() && !has_alternative => {
                Self::Fatal(error.into())
            }
            other => other,
        }
    }
}

impl Producer {
    /// Sends the message once, without a response.
    pub(super) async fn write_oneway(&self, outgoing: &OutgoingMessage) -> Result<(), SendError> {
        reach("send-before");
        let sent = async {
            let route = self.inner().routes.for_sending(&outgoing.header.topic).await?;
            let queue = self.choose(&route, SendTarget::Any, None)?;
            let address = address_of(&route, &queue)?;
            let deadline = Instant::now() + self.0.options.send_timeout;
            let connection = self.connect(address, false, deadline).await.map_err(CallError::from)?;
            Ok(connection.oneway(outgoing.command(&queue)).await.map_err(CallError::from)?)
        };
        sent.await.map_err(|reason: SendFailure| outgoing.error(1, reason))
    }

    pub(super) async fn send_to(
        &self,
        outgoing: &OutgoingMessage,
        target: SendTarget<'_>,
    ) -> Result<SendReceipt, SendError> {
        // A crash test finds a plain send that should be part of a transaction at these two points.
        reach("send-before");
        let (receipt, _) = self.send_with_retries(outgoing, target, false).await?;
        reach("send-after");
        Ok(receipt)
    }

    /// Tries until the message is acknowledged or rejected for good, or the attempts or the time are used up. With
    /// `at_most_once`, there is no further attempt after one that may have been stored.
    pub(super) async fn send_with_retries(
        &self,
        outgoing: &OutgoingMessage,
        target: SendTarget<'_>,
        at_most_once: bool,
    ) -> Result<(SendReceipt, Command), SendError> {
        let began = Instant::now();
        let mut deadline = began + self.0.options.send_timeout;
        let mut failed_broker: Option<Arc<MessageQueue>> = None;
        let mut may_be_stored = false;
        let mut attempt = 1;
        let mut retries = 0;
        loop {
            let avoid = failed_broker.as_ref().map(|queue| queue.broker_name.as_str());
            let (queue, failed) = match self.attempt(outgoing, target, avoid, deadline).await {
                Ok((receipt, response)) => {
                    self.trace_sent(outgoing, &receipt, &response, began.elapsed());
                    return Ok((receipt, response));
                }
                Err(failed) => failed,
            };
            if matches!(failed, AttemptFailure::Failover(_)) {
                self.inner().request_master_refresh();
            }
            let is_moving = matches!(failed, AttemptFailure::Moving(_));
            if is_moving && !matches!(target, SendTarget::Any | SendTarget::Queue(_)) {
                deadline = deadline.max(self.deadline_of_move(began));
            }
            let switches = matches!(failed, AttemptFailure::Failover(_) | AttemptFailure::Moving(_))
                && matches!(target, SendTarget::Any)
                && queue.as_ref().is_some_and(|queue| self.has_healthy_alternative(queue));
            let (reason, may_retry, waits) = match failed {
                AttemptFailure::Retryable(reason) => (reason, true, false),
                AttemptFailure::Failover(reason)
                | AttemptFailure::Throttled(reason)
                | AttemptFailure::Moving(reason) => (reason, true, true),
                AttemptFailure::Fatal(reason) => (reason, false, false),
            };
            let error = outgoing.error(attempt, reason);
            retries += u32::from(!waits || error.may_be_stored());
            let error = error.or_stored_before(may_be_stored);
            may_be_stored = error.may_be_stored();
            let last_start = if waits { deadline - MIN_ATTEMPT_TIME } else { deadline };
            let is_exhausted = retries > self.0.options.retries || Instant::now() >= last_start;
            if !may_retry || is_exhausted || (at_most_once && may_be_stored) {
                return Err(error);
            }
            tracing::debug!(%error, "sending again");
            failed_broker = queue.or(failed_broker);
            attempt += 1;
            if switches {
                continue;
            }
            if is_moving {
                tokio::time::sleep(MOVE_BACKOFF).await;
                let refreshing = Box::pin(self.inner().refresh_cluster(&outgoing.header.topic));
                let _ = tokio::time::timeout_at(last_start, refreshing).await;
            } else if waits {
                let next = Instant::now() + retry_backoff(began.elapsed());
                tokio::time::sleep_until(next.min(last_start)).await;
            } else {
                self.before_retry(&error.reason, &outgoing.header.topic).await;
            }
        }
    }

    /// Restarts the timeout of a send that waits for a drain to move its queue, up to [`MOVE_TIMEOUT`] in total. If a
    /// broker hangs meanwhile, the send thus still fails after the usual timeout.
    fn deadline_of_move(&self, began: Instant) -> Instant {
        let deadline = (Instant::now() + self.0.options.send_timeout).min(began + MOVE_TIMEOUT);
        let mut moving_until = self.inner().cluster.moving_until.lock();
        *moving_until = Some(deadline).max(*moving_until);
        deadline
    }

    /// Says whether another broker of the queue's topic responds and has not failed lately.
    fn has_healthy_alternative(&self, failed: &MessageQueue) -> bool {
        let Some(route) = self.inner().routes.found(&failed.topic) else { return false };
        let now = Instant::now();
        route.writable.iter().map(|queue| queue.broker_name.as_str()).any(|broker| {
            broker != failed.broker_name
                && self.0.faults.is_available(broker, now)
                && self.inner().cluster.is_responsive(broker)
        })
    }

    /// Says whether a send that any broker may take should go to this one.
    pub(super) fn is_available(&self, broker: &str, now: Instant) -> bool {
        let is_avoided = self.0.options.avoid_slow_brokers && !self.0.faults.is_available(broker, now);
        !is_avoided && self.inner().cluster.is_responsive(broker)
    }

    async fn attempt(
        &self,
        outgoing: &OutgoingMessage,
        target: SendTarget<'_>,
        avoid: Option<&str>,
        deadline: Instant,
    ) -> Result<(SendReceipt, Command), (Option<Arc<MessageQueue>>, AttemptFailure)> {
        let unrouted = |error: RouteError| (None, AttemptFailure::Fatal(error.into()));
        let route = self.inner().routes.for_sending(&outgoing.header.topic).await.map_err(unrouted)?;
        let no_master = |error: RouteError| match route.lacks_a_master() {
            true => (None, AttemptFailure::Failover(error.into())),
            false => unrouted(error),
        };
        let queue = self.choose(&route, target, avoid).map_err(no_master)?;
        let has_alternative = matches!(target, SendTarget::Any) && route.has_other_writable(&queue.broker_name);
        let address = match address_of(&route, &queue) {
            Ok(address) => address,
            // The topic has a static order, and the broker of this queue is away. Only messages of its queues wait for
            // it.
            Err(error) if has_alternative => {
                self.0.faults.record_failure(&queue.broker_name, Instant::now());
                return Err((Some(queue), AttemptFailure::Retryable(error.into())));
            }
            Err(error) => return Err(no_master(error)),
        };
        let connection = match self.connect(address, has_alternative, deadline).await {
            Ok(connection) => connection,
            Err(error) => {
                self.0.faults.record_failure(&queue.broker_name, Instant::now());
                let failed = self.retryable_failure(&queue, error.into());
                return Err((Some(queue), failed.fatal_if_denied(has_alternative)));
            }
        };
        if outgoing.is_half()
            && let Err(reason) = self.check_capabilities(connection.address(), outgoing)
        {
            let failed =
                if has_alternative { AttemptFailure::Retryable(reason) } else { AttemptFailure::Fatal(reason) };
            return Err((Some(queue), failed));
        }
        match self.exchange(&connection, outgoing, &queue, deadline).await {
            Ok(stored) => Ok(stored),
            Err(failed) => Err((Some(queue), failed.fatal_if_denied(has_alternative))),
        }
    }

    async fn connect(
        &self,
        address: &ByteString,
        has_alternative: bool,
        deadline: Instant,
    ) -> Result<Arc<Connection>, RequestError> {
        let on_backoff = if has_alternative { BackoffWaitPolicy::Fail } else { BackoffWaitPolicy::WaitUntil(deadline) };
        self.inner().connection_to_master(address, on_backoff).await
    }

    fn retryable_failure(&self, queue: &MessageQueue, error: CallError) -> AttemptFailure {
        if error.may_be_failover() && self.inner().may_fail_over(&queue.broker_name) {
            AttemptFailure::Failover(error.into())
        } else {
            AttemptFailure::Retryable(error.into())
        }
    }

    async fn exchange(
        &self,
        connection: &Connection,
        outgoing: &OutgoingMessage,
        queue: &Arc<MessageQueue>,
        deadline: Instant,
    ) -> Result<(SendReceipt, Command), AttemptFailure> {
        let began = Instant::now();
        let timeout = deadline.saturating_duration_since(began);
        let linger = if outgoing.is_half() { self.linger() } else { LingerPolicy::Immediate };
        let response = connection.request_with(outgoing.command(queue), timeout, linger).await;
        let now = Instant::now();
        let response = response.map_err(|error| {
            self.0.faults.record_failure(&queue.broker_name, now);
            self.retryable_failure(queue, error.into())
        })?;
        let Some(status) = SendStatus::from_code(response.code) else {
            if response.code == response::GO_AWAY {
                connection.close();
            }
            let error = CallError::from(connection.rejection(outgoing.code, &response));
            if response.code == response::SERVICE_NOT_AVAILABLE {
                self.0.faults.record_failure(&queue.broker_name, now);
                if response.remark.as_ref().is_some_and(|remark| remark.starts_with(MOVING)) {
                    return Err(AttemptFailure::Moving(error.into()));
                }
            }
            return Err(match response.code {
                response::FLOW_CONTROL => AttemptFailure::Throttled(error.into()),
                code if is_retryable(code) => self.retryable_failure(queue, error),
                _ => AttemptFailure::Fatal(error.into()),
            });
        };
        self.0.faults.record_latency(&queue.broker_name, now - began, now);
        let header: SendMessageResponse = response
            .header()
            .map_err(|error| AttemptFailure::Fatal(SendFailure::Call(connection.unreadable(outgoing.code, error))))?;
        Ok((outgoing.receipt(status, header, queue), response))
    }

    fn choose(
        &self,
        route: &Route,
        target: SendTarget<'_>,
        failed_broker: Option<&str>,
    ) -> Result<Arc<MessageQueue>, RouteError> {
        let queues = &route.writable;
        let now = Instant::now();
        let available = |broker: &str| self.is_available(broker, now);
        let chosen = match target {
            SendTarget::Any => {
                queue_selector::round_robin(queues, route.next_index(), failed_broker, available).cloned()
            }
            SendTarget::Key(key) => queue_selector::by_hash(queues, key).cloned(),
            SendTarget::Queue(queue) => Some(Arc::new(queue.clone())),
            SendTarget::Broker(broker) | SendTarget::Home(broker) => {
                let there = route.queues_at(self.inner().cluster.view.load().resolve(broker));
                queue_selector::round_robin(&there, route.next_index(), None, |_| true).cloned()
            }
        };
        chosen.ok_or_else(|| match target {
            SendTarget::Home(broker) => RouteError::NoHome { topic: route.topic().into(), broker: broker.into() },
            _ => RouteError::NoQueue { topic: route.topic().into() },
        })
    }

    /// Prepares the next attempt, for example with a fresh route.
    async fn before_retry(&self, reason: &SendFailure, topic: &ByteString) {
        let SendFailure::Call(error) = reason else { return };
        match error.code() {
            Some(response::TOPIC_NOT_EXIST) => drop(self.inner().routes.refresh(topic).await),
            Some(response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE) => tokio::time::sleep(BUSY_BACKOFF).await,
            _ => {}
        }
    }
}

fn address_of<'r>(route: &'r Route, queue: &MessageQueue) -> Result<&'r ByteString, RouteError> {
    let unknown =
        || RouteError::NoBroker { topic: queue.topic.as_str().into(), broker: queue.broker_name.as_str().into() };
    route.master(&queue.broker_name).ok_or_else(unknown)
}

/// Says whether another broker, or the same one a little later, may accept the message.
fn is_retryable(code: i32) -> bool {
    matches!(
        code,
        response::SYSTEM_ERROR
            | response::SYSTEM_BUSY
            | response::SERVICE_NOT_AVAILABLE
            | response::NO_PERMISSION
            | response::TOPIC_NOT_EXIST
            | response::NO_BUYER_ID
            | response::NOT_IN_CURRENT_UNIT
            | response::GO_AWAY
    )
}
