//! Request and reply: the sender of a message waits for a reply from its consumer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::body::MessageQueue;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::header::PushReplyMessage;
use mq_protocol::properties::{Properties, name};
use mq_protocol::topic;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Producer, REPLY, SendReceipt};
use crate::error::SendError;
use crate::message::{Message, ReceivedMessage};

/// Limit of one client's requests that wait at the same time.
const MAX_REQUESTS: usize = 65_536;

/// A request that got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestReplyError {
    /// No broker acknowledged the request.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The request was sent, but no reply came in time. A consumer may still handle it later.
    #[error("no reply to message {message_id} within {timeout:?}")]
    NoReply {
        /// The unique key of the request. It is empty if the time ran out during the send.
        message_id: ByteString,
        /// The timeout of the request.
        timeout: Duration,
    },
    /// 65,536 requests of this client wait for their replies. The request was not sent.
    #[error("this client has reached its limit of {MAX_REQUESTS} requests without a reply; wait for some of them")]
    TooMany,
}

/// The message does not ask for a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("message {message_id} is not a request: it has no property {missing}")]
pub struct NotARequestError {
    /// The unique key of the message.
    pub message_id: ByteString,
    /// The property that a request would have.
    pub missing: &'static str,
}

/// A reply that did not reach the sender of the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The message has no sender that waits for a reply. Nothing was sent.
    #[error(transparent)]
    NotARequest(#[from] NotARequestError),
    /// The broker did not acknowledge the reply.
    #[error(transparent)]
    Send(#[from] SendError),
}

impl Producer {
    /// Sends a message and waits for the reply of its consumer. `timeout` is the time for both ways.
    ///
    /// The reply comes through a broker of the message's topic, because that broker knows this client.
    ///
    /// # Errors
    ///
    /// [`RequestReplyError::TooMany`] if too many requests wait already. [`RequestReplyError::Send`] if
    /// [`Producer::send`] fails. [`RequestReplyError::NoReply`] if `timeout` is over, which may also happen during the
    /// send.
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<ReceivedMessage, RequestReplyError> {
        let id = self.inner().next_key();
        let message = message
            .property(name::CORRELATION_ID, id.clone())
            .property(name::REPLY_TO_CLIENT, self.inner().id.clone())
            .property(name::TTL, timeout.as_millis().to_string());
        let waiting = self.inner().requests.open(id).ok_or(RequestReplyError::TooMany)?;
        let mut message_id = ByteString::new();
        let replied = async {
            message_id = self.send(message).await?.message_id;
            Ok(waiting.reply().await)
        };
        match tokio::time::timeout(timeout, replied).await {
            Ok(Ok(Some(reply))) => Ok(reply),
            Ok(Err(error)) => Err(RequestReplyError::Send(error)),
            Ok(Ok(None)) | Err(_) => Err(RequestReplyError::NoReply { message_id, timeout }),
        }
    }

    /// Replies to a request through the broker from which it came, because the sender is connected to that broker.
    ///
    /// # Errors
    ///
    /// [`ReplyError::NotARequest`] if the message was not sent as a request. [`ReplyError::Send`] if the send fails, or
    /// the broker cannot pass the reply on. A reply that may be stored is not sent again.
    pub async fn reply(
        &self,
        request: &ReceivedMessage,
        body: impl Into<Bytes> + Send,
    ) -> Result<SendReceipt, ReplyError> {
        let reply = request.reply(body)?;
        let broker = &request.queue.broker_name;
        let queues = self.queues(&reply.topic).await.unwrap_or_default();
        match queues.iter().find(|queue| queue.broker_name == *broker) {
            Some(queue) => Ok(self.send_to_queue(reply, queue).await?),
            None => Ok(self.send(reply).await?),
        }
    }
}

impl ReceivedMessage {
    /// Makes the reply to this request, which any producer can send. [`Producer::reply`] makes and sends it.
    ///
    /// # Errors
    ///
    /// Fails if the message lacks one of the properties of a request: the cluster, the correlation id or the sender's
    /// client id.
    pub fn reply(&self, body: impl Into<Bytes>) -> Result<Message, NotARequestError> {
        let need = |missing: &'static str| {
            let not_a_request = || NotARequestError { message_id: self.message_id.clone(), missing };
            self.properties.get(missing).cloned().ok_or_else(not_a_request)
        };
        let reply = Message::new(topic::reply_topic(&need(name::CLUSTER)?), body)
            .property(name::MESSAGE_TYPE, REPLY)
            .property(name::CORRELATION_ID, need(name::CORRELATION_ID)?)
            .property(name::REPLY_TO_CLIENT, need(name::REPLY_TO_CLIENT)?)
            .property(name::TTL, self.property(name::TTL).unwrap_or_default().to_owned());
        Ok(reply)
    }
}

/// The requests of a client that wait for their replies.
#[derive(Default)]
pub(crate) struct PendingReplies(Mutex<HashMap<ByteString, oneshot::Sender<ReceivedMessage>>>);

/// A request that waits for its reply. Dropping this removes it.
struct PendingReply<'r> {
    requests: &'r PendingReplies,
    id: ByteString,
    reply: oneshot::Receiver<ReceivedMessage>,
}

impl PendingReplies {
    /// Adds a request. `None`: the limit of waiting requests is reached.
    fn open(&self, id: ByteString) -> Option<PendingReply<'_>> {
        let mut waiting = self.0.lock();
        if waiting.len() >= MAX_REQUESTS {
            return None;
        }
        let (sender, reply) = oneshot::channel();
        waiting.insert(id.clone(), sender);
        Some(PendingReply { requests: self, id, reply })
    }

    fn complete(&self, id: &str, reply: ReceivedMessage) {
        let waiting = self.0.lock().remove(id);
        if waiting.is_none_or(|waiting| waiting.send(reply).is_err()) {
            tracing::debug!(id, "a reply matches no pending request");
        }
    }
}

impl PendingReply<'_> {
    async fn reply(mut self) -> Option<ReceivedMessage> {
        (&mut self.reply).await.ok()
    }
}

impl Drop for PendingReply<'_> {
    fn drop(&mut self) {
        self.requests.0.lock().remove(&self.id);
    }
}

/// Handles a reply (code 326). It runs on the connection's reader.
pub(crate) fn on_reply(requests: &PendingReplies, command: &Command) -> Command {
    let header: PushReplyMessage = match command.header() {
        Ok(header) => header,
        Err(error) => return command.error(response::SYSTEM_ERROR, error.to_string()),
    };
    let properties = Properties::parse(&header.properties.unwrap_or_default());
    let Some(id) = properties.get(name::CORRELATION_ID).cloned() else {
        return command.error(response::SYSTEM_ERROR, "the reply has no CORRELATION_ID");
    };
    let queue = MessageQueue {
        topic: header.topic.to_string(),
        broker_name: String::new(),
        queue_id: u32::try_from(header.queue_id).unwrap_or(0),
    };
    let reply = ReceivedMessage::pushed(properties, command.body.clone(), header.sys_flag, Arc::new(queue));
    let reply = ReceivedMessage {
        born_timestamp: header.born_timestamp,
        store_timestamp: header.store_timestamp,
        reconsume_times: header.reconsume_times.unwrap_or(0),
        flag: header.flag,
        ..reply
    };
    requests.complete(&id, reply);
    command.response(response::SUCCESS)
}
