//! The send of every protocol. `send_rules.rs` checks each request, `append.rs` stores all of them with one append, and
//! `commit.rs` holds their receipts.
//!
//! A remoting session takes these steps itself, so that all sends of one read share them.

use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_protocol::{ByteString, topic};
use tokio::time::Instant;

use super::commit::{longest_awaited_send, note_awaited_send};
use super::send_rules::prepare;
use super::{AppendBatch, CommitWaitQueue, Operation, ReplicationOutcome, SendReceipt, Service};
use crate::broker::Target;
use crate::delivery::send_properties::ParsedSendProperties;
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// The number of queues that official clients request for a new topic.
const DEFAULT_TOPIC_QUEUES: u32 = 4;

/// A message, a half message or a batch to store.
#[derive(Clone, Debug)]
pub struct SendRequest<'a> {
    pub producer_group: &'a ByteString,
    pub topic: &'a ByteString,
    /// `None`: the broker chooses. A priority, or the order key of a half message, takes precedence.
    pub queue_id: Option<QueueId>,
    pub properties: SendProperties<'a>,
    pub body: &'a Bytes,
    /// True if the body consists of messages in the format of [`mq_protocol::batch`].
    pub is_batch: bool,
    /// True if the sender gets no response, so that a rejection loses the message.
    pub is_oneway: bool,
    /// The application's own number, which is only stored.
    pub flag: i32,
    /// The bits of [`mq_protocol::sys_flag`]. Those of transactions are ignored.
    pub sys_flag: i32,
    pub born_timestamp: UnixMillis,
    /// How often a consumer has failed to process the message.
    pub reconsume_times: i32,
    /// Replaces the group's limit of retries in a send to its retry topic.
    pub max_reconsume_times: Option<i32>,
    /// The topic whose settings `topic` inherits if the send creates it.
    pub default_topic: &'a str,
    /// The number of queues that `topic` gets at most if the send creates it.
    pub default_topic_queues: u32,
}

impl<'a> SendRequest<'a> {
    /// Creates a request for a single message that is not a retry. The broker chooses the queue.
    #[must_use]
    pub fn new(
        producer_group: &'a ByteString,
        topic: &'a ByteString,
        properties: SendProperties<'a>,
        body: &'a Bytes,
    ) -> Self {
        Self {
            producer_group,
            topic,
            queue_id: None,
            properties,
            body,
            is_batch: false,
            is_oneway: false,
            flag: 0,
            sys_flag: 0,
            born_timestamp: UnixMillis(0),
            reconsume_times: 0,
            max_reconsume_times: None,
            default_topic: topic::AUTO_CREATE,
            default_topic_queues: DEFAULT_TOPIC_QUEUES,
        }
    }
}

/// The properties of a send: the text to store, and what it asks of the broker.
#[derive(Clone, Debug)]
pub struct SendProperties<'a> {
    pub(super) text: &'a ByteString,
    pub(super) options: ParsedSendProperties<'a>,
}

impl<'a> SendProperties<'a> {
    /// Reads the text form of [`mq_protocol::properties`] with one scan and no allocation.
    #[must_use]
    pub fn parse(text: &'a ByteString) -> Self {
        Self { text, options: ParsedSendProperties::parse(text) }
    }
}

impl Service {
    /// Stores sends in their order with one append, before it returns. The future has a receipt for each once they are
    /// durable and replicated, and once clients can find a topic that they have created.
    ///
    /// # Errors
    /// If a send breaks a rule or a quota, none is stored. After `InDoubt` they may still be delivered. After
    /// `UnderReplicated` they are stored, but on fewer replicas than `inSyncReplicas` requires.
    pub fn send<'s>(
        &'s self,
        from: &Connection,
        sends: &[SendRequest<'_>],
    ) -> impl Future<Output = Result<Vec<SendReceipt>, BrokerError>> + Send + use<'s> {
        let now = Instant::now();
        let waited = longest_awaited_send(&self.broker, from, now);
        let mut batch = AppendBatch::with_capacity(sends.len());
        let mut rejection = self.add_sends(from, sends, waited, &mut batch, ()).err();
        let mut commits = CommitWaitQueue::<()>::new(self);
        let mut receipts = Vec::with_capacity(sends.len());
        let mut to_new_topic = false;
        self.append(from.sender(), &mut batch, |(), result| {
            match result.outcome {
                Ok(receipt) => receipts.push(receipt),
                Err(error) => _ = rejection.get_or_insert_with(|| error.clone()),
            }
            if let Some(at) = result.waits_until {
                if commits.is_empty() {
                    note_awaited_send(from, at, now);
                }
                commits.push(at, now, result.half);
            }
            to_new_topic |= result.to_new_topic;
        });
        commits.request_flush();
        async move {
            if let Some(rejection) = rejection {
                return Err(rejection);
            }
            let replication = commits.wait().await?;
            if to_new_topic {
                self.broker.wait_for_routes().await;
            }
            match replication {
                ReplicationOutcome::Complete => Ok(receipts),
                ReplicationOutcome::Insufficient => Err(BrokerError::under_replicated()),
            }
        }
    }

    /// Admits sends and adds all or none of them to a batch for [`Service::append`]. It rejects them if an earlier
    /// request of the connection has `waited` too long for the log, so that the client tries another broker.
    pub(crate) fn add_sends<R: Copy>(
        &self,
        from: &Connection,
        sends: &[SendRequest<'_>],
        waited: Duration,
        batch: &mut AppendBatch<R>,
        request: R,
    ) -> Result<(), BrokerError> {
        let broker = &*self.broker;
        self.admit(from, Operation::Send, sends.iter().map(|send| Target::Topic(send.topic)))?;
        let limit = broker.settings.config.disk_busy_after;
        if waited > limit {
            return Err(BrokerError::disk_busy(waited, limit));
        }
        let permit = batch.permit.is_none().then(|| broker.leader_state.drain.fence.permit());
        broker.check_fence(|| sends.iter().all(|send| send.is_oneway || topic::is_retry_or_dead_letter(send.topic)))?;
        batch.push_sends(broker, from, request, sends.iter().map(|send| prepare(broker, from, send)))?;
        // The batch takes the permit only on success. After a rejection it may be empty and never be appended, so its
        // permit would block a drain.
        if permit.is_some() {
            batch.permit = permit;
        }
        for SendRequest { topic, properties, is_batch, .. } in sends {
            // A consumer that returns a request for a retry names its requester, too. That is another client.
            if let Some(requester) = properties.options.requester
                && !is_batch
                && !topic::is_retry(topic)
            {
                broker.peers.clients.register_requester(requester, from);
            }
        }
        Ok(())
    }
}
