//! Why the broker rejects a request, worded for the client. `broker/errors.rs` converts the errors of other parts.
//!
//! Nothing here knows a protocol's status codes: each front end maps an [`ErrorKind`] to its own.

mod lite;
mod pop;
mod replication;

use std::borrow::Cow;
use std::time::Duration;

use mq_protocol::cluster::MOVING;
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::rejections::RejectionCause;

/// The class of a [`BrokerError`]. It tells a client what to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    InvalidArgument,
    /// The message has to be corrected before the next attempt.
    InvalidMessage,
    /// A message cannot be delivered at the time that it asks for.
    InvalidDeliveryTime,
    InvalidFilter,
    InvalidLiteTopic,
    /// A consumer commits a negative offset.
    InvalidOffset,
    /// The request has no valid credentials.
    Unauthenticated,
    /// The user's access list, or a setting of the broker, the topic or the group, forbids the request.
    PermissionDenied,
    /// The user has used up a quota. A later attempt may succeed.
    QuotaExceeded,
    /// The present state forbids the request, as it does a contrary verdict. Another attempt fails, too.
    FailedPrecondition,
    /// The table of offsets does not accept a consumer's commit, usually because the queue has a new owner.
    StaleOffset,
    /// The broker knows an older subscription than the request has. The next heartbeat brings the new one.
    StaleSubscription,
    /// A query has no result.
    NotFound,
    TopicNotFound,
    GroupNotFound,
    /// No half message matches a verdict.
    TransactionNotFound,
    SubscriptionNotFound,
    FilterNotFound,
    /// A receipt handle names no message that is in flight.
    MessageNotFound,
    /// The client that would have to respond is not connected.
    ClientOffline,
    ClientTimeout,
    /// A limit of held polls, or of messages in flight, is reached.
    TooManyPolls,
    PollTimeout,
    TooManyLiteTopics,
    TooManyLiteSubscriptions,
    /// A later attempt may succeed.
    Busy,
    /// This broker cannot serve the request now, and another one may.
    Unavailable,
    /// The queue of a send moves to another broker. Nothing was stored.
    Moving,
    /// The replicas have not confirmed the request, which may still take effect. Clients try again.
    InDoubt,
    /// An operator's action is in the log, and is not confirmed as durable. It must not be repeated blindly.
    SyncTimeout,
    /// The message is stored, but on fewer replicas than the settings ask for.
    UnderReplicated,
    Unsupported,
    Internal,
}

/// A rejected request. The message says what happened, which limit is reached, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BrokerError {
    pub(crate) kind: ErrorKind,
    pub(crate) message: Cow<'static, str>,
    pub(crate) cause: Option<RejectionCause>,
}

impl BrokerError {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: message.into(), cause: None }
    }

    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the error of a send whose queue moves away from the broker with this name.
    #[must_use]
    pub fn moving(name: &str) -> Self {
        Self::new(
            ErrorKind::Moving,
            format!("{MOVING} broker {name} is being drained; refresh the route and send again"),
        )
    }

    pub(crate) fn connection_closed() -> Self {
        Self::new(ErrorKind::Unavailable, "the connection is closed")
    }

    pub(crate) fn internal() -> Self {
        Self::new(
            ErrorKind::Internal,
            "the broker failed to handle this request, see its log; other requests are not \
            affected",
        )
    }

    pub(crate) fn disk_busy(waited: Duration, limit: Duration) -> Self {
        let waited = waited.as_millis();
        let limit = limit.as_millis();
        Self::new(
            ErrorKind::Busy,
            format!(
                "[BUSY] earlier messages of this connection have waited for the disk for {waited} ms, the limit is \
                 {limit} (osPageCacheBusyTimeOutMills); retry after {waited} ms"
            ),
        )
    }

    pub(crate) fn invalid_message(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::InvalidMessage, message)
    }

    pub(crate) fn body_too_large(bytes: usize, limit: usize) -> Self {
        Self::invalid_message(format!(
            "the body takes {bytes} bytes, the limit is {limit} (maxMessageSize); compress it or send it in parts"
        ))
    }

    pub(crate) fn not_a_node() -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            "only nodes may send this request; connect with TLS and a node certificate",
        )
    }

    pub(crate) fn recall_forbidden() -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            "message recall is disabled; set recallMessageEnable=true in the broker's configuration",
        )
    }

    pub(crate) fn not_recallable(reason: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::FailedPrecondition, format!("the message cannot be recalled: {reason}"))
    }

    pub(crate) fn not_audited(error: &std::io::Error) -> Self {
        let reason = format!("nothing was done: the audit line cannot be written to checkback/audit.jsonl: {error}");
        Self::new(ErrorKind::Unavailable, reason)
    }

    pub(crate) fn no_such_topic(topic: &str) -> Self {
        Self::new(ErrorKind::TopicNotFound, format!("topic[{topic}] does not exist; create it or check its name"))
    }

    pub(crate) fn system_topic(topic: &str) -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            format!("topic[{topic}] belongs to the system; clients may not send to it"),
        )
    }

    pub(crate) fn not_writable(topic: &str) -> Self {
        Self::new(ErrorKind::PermissionDenied, format!("sending to topic[{topic}] is forbidden by its permissions"))
    }

    pub(crate) fn not_readable(topic: &str) -> Self {
        Self::new(ErrorKind::PermissionDenied, format!("reading topic[{topic}] is forbidden by its permissions"))
    }

    pub(crate) fn broker_not_writable() -> Self {
        Self::new(ErrorKind::PermissionDenied, "this broker is not writable (brokerPermission)")
    }

    pub(crate) fn broker_not_readable() -> Self {
        Self::new(ErrorKind::PermissionDenied, "this broker is not readable (brokerPermission)")
    }

    pub(crate) fn no_such_queue(topic: &str, queue_id: i32, queues: u32) -> Self {
        Self::new(
            ErrorKind::InvalidArgument,
            format!("topic[{topic}] has {queues} queues, there is no queue {queue_id}; refresh its route"),
        )
    }

    pub(crate) fn no_such_group(group: &str) -> Self {
        Self::new(
            ErrorKind::GroupNotFound,
            format!("subscription group [{group}] does not exist; create it or send a heartbeat first"),
        )
    }

    pub(crate) fn group_may_not_consume(group: &str) -> Self {
        Self::new(ErrorKind::PermissionDenied, format!("subscription group [{group}] may not consume (consumeEnable)"))
    }

    pub(crate) fn group_may_not_broadcast(group: &str) -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            format!("subscription group [{group}] may not consume in broadcast mode (consumeBroadcastEnable)"),
        )
    }

    pub(crate) fn group_may_not_read(group: &str, topic: &str) -> Self {
        Self::new(
            ErrorKind::PermissionDenied,
            format!("an operator forbade subscription group [{group}] to read topic[{topic}]"),
        )
    }

    pub(crate) fn not_subscribed(group: &str, topic: &str) -> Self {
        Self::new(
            ErrorKind::SubscriptionNotFound,
            format!("group [{group}] has no subscription to topic[{topic}] here; its next heartbeat brings it"),
        )
    }

    pub(crate) fn subscription_not_latest(group: &str, topic: &str) -> Self {
        Self::new(
            ErrorKind::StaleSubscription,
            format!("the subscription of [{group}] to topic[{topic}] is newer than the last heartbeat"),
        )
    }

    pub(crate) fn filter_unsupported() -> Self {
        Self::new(
            ErrorKind::Internal,
            "this broker does not filter by SQL92; set enablePropertyFilter=true, or subscribe by tags",
        )
    }

    /// Rejects a pull whose filter came in a heartbeat and cannot be used. Only pulls can report this to the members.
    pub(crate) fn no_filter(group: &str, topic: &str, reason: &str) -> Self {
        Self::new(
            ErrorKind::FilterNotFound,
            format!("the filter of group [{group}] for topic[{topic}] cannot be used: {reason}"),
        )
    }

    pub(crate) fn expression_too_long(bytes: usize, limit: usize) -> Self {
        Self::new(
            ErrorKind::InvalidFilter,
            format!("the filter takes {bytes} bytes, the limit is {limit}; subscribe to fewer tags, or to all"),
        )
    }

    pub(crate) fn no_offset(group: &str, topic: &str) -> Self {
        Self::new(ErrorKind::NotFound, format!("group [{group}] has no offset of topic[{topic}] yet"))
    }

    pub(crate) fn no_message_with_key(topic: &str, key: &str) -> Self {
        let message = format!("no message of topic[{topic}] has the key {key} in this time; widen it or check the key");
        Self::new(ErrorKind::NotFound, message)
    }

    pub(crate) fn no_half_with_key(topic: &str, key: &str) -> Self {
        let message = format!(
            "the index has no half message of topic[{topic}] with the id {key}; use the transaction id of the receipt"
        );
        Self::new(ErrorKind::TransactionNotFound, message)
    }

    pub(crate) fn no_such_half(reason: impl std::fmt::Display) -> Self {
        Self::new(
            ErrorKind::TransactionNotFound,
            format!("{reason}; use the topic and the transaction id of the receipt"),
        )
    }

    pub(crate) fn not_indexed() -> Self {
        Self::new(
            ErrorKind::Unavailable,
            "this broker does not find messages by key (messageIndexEnable=false); query by message id",
        )
    }

    pub(crate) fn no_members(group: &str) -> Self {
        Self::new(ErrorKind::Internal, format!("no member of group [{group}] is connected to this broker"))
    }

    pub(crate) fn not_online(group: &str) -> Self {
        Self::new(ErrorKind::ClientOffline, format!("the consumer group[{group}] not online"))
    }

    pub(crate) fn reply_without_requester() -> Self {
        Self::new(ErrorKind::Internal, "the reply has no property REPLY_TO_CLIENT; make it from the request")
    }

    pub(crate) fn reply_is_half() -> Self {
        Self::invalid_message("a reply (324, 325) cannot be a half message; send it without TRAN_MSG")
    }

    pub(crate) fn requester_offline(client_id: &str) -> Self {
        Self::new(ErrorKind::Internal, format!("the requester {client_id} is not connected to this broker"))
    }

    pub(crate) fn reply_rejected(client_id: &str, reason: &str) -> Self {
        Self::new(ErrorKind::Internal, format!("the requester {client_id} did not accept the reply: {reason}"))
    }

    pub(crate) fn member_not_online(group: &str, client_id: &str) -> Self {
        Self::new(ErrorKind::Internal, format!("The Consumer <{group}> <{client_id}> not online"))
    }

    pub(crate) fn member_without_stream(group: &str, client_id: &str) -> Self {
        let message = format!(
            "consumer <{group}> <{client_id}> is online, but cannot be asked: it has no telemetry stream; some gRPC \
             clients take minutes to open one again"
        );
        Self::new(ErrorKind::Internal, message)
    }

    pub(crate) fn member_timeout(group: &str, client_id: &str, within: Duration) -> Self {
        let message = format!("consumer <{group}> <{client_id}> did not respond within {within:?}");
        Self::new(ErrorKind::ClientTimeout, message)
    }

    pub(crate) fn outside_queue(offset: i64, min: QueueOffset, max: QueueOffset) -> Self {
        let message = format!("Target offset {offset} not in consume queue range [{min}-{max}]");
        Self::new(ErrorKind::Internal, message)
    }

    pub(crate) fn lock_without_owner() -> Self {
        Self::new(ErrorKind::InvalidArgument, "a lock needs clientId and consumerGroup")
    }

    pub(crate) fn not_an_offset_id(id: &str) -> Self {
        Self::new(ErrorKind::Internal, format!("{id:?} is not the id of a stored message (offsetMsgId, 32 hex digits)"))
    }

    pub(crate) fn response_too_large(bytes: usize, limit: usize) -> Self {
        Self::new(
            ErrorKind::Internal,
            format!("the response takes {bytes} bytes, a frame holds {limit}; request a part (one topic, one page)"),
        )
    }

    pub(crate) fn damaged(error: impl std::fmt::Display) -> Self {
        Self::new(ErrorKind::Internal, format!("a stored message cannot be read: {error}"))
    }

    pub(crate) fn no_message_at(offset: LogOffset) -> Self {
        Self::new(ErrorKind::Internal, format!("there is no message at commit-log offset {offset}, or no longer"))
    }
}
