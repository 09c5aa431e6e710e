//! The low-level access that `mq-admin` needs: any request over a client's connections, and the queues of a topic
//! without a consumer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_protocol::body::{MessageQueue, TopicRoute};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::ViewMessage;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::{ByteString, record};

use crate::client::Client;
use crate::consumer::{Filter, PullResult};
use crate::error::{CallError, ClientError, RouteError};
use crate::message::ReceivedMessage;
use crate::security::SecurityOptions;

/// Sends requests of any code over the connections of a [`Client`]. It is for tools such as `mq-admin`. Applications
/// use producers and consumers.
#[derive(Clone, Debug)]
pub struct RawClient(Client);

impl RawClient {
    /// Uses the connections and routes of this client.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self(client)
    }

    /// Returns the client whose connections are used.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0
    }

    /// Returns the client's [`request_timeout`](crate::ClientOptions::request_timeout).
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        self.0.0.options.request_timeout
    }

    /// Returns the client's credentials and TLS options.
    #[must_use]
    pub fn security(&self) -> &SecurityOptions {
        &self.0.0.security
    }

    /// Returns the addresses of the name servers. There is at least one.
    #[must_use]
    pub fn name_servers(&self) -> &[ByteString] {
        self.0.0.routes.name_servers().addresses()
    }

    /// Sends a request to the broker at this address, once. It does not follow a failover.
    ///
    /// # Errors
    ///
    /// [`CallError::Request`] if connecting and responding take longer than `timeout` together, or the connection ends.
    /// [`CallError::Rejected`] if the response code is not `SUCCESS`.
    pub fn call_broker<'a>(
        &'a self,
        address: &'a ByteString,
        command: Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(async move { self.0.0.call_with_timeout(address, command, timeout).await })
    }

    /// Sends a request to the name server at this address, which need not be one of the client's.
    ///
    /// # Errors
    ///
    /// [`CallError::Request`] if the name server cannot be reached or does not respond within the request timeout.
    /// [`CallError::Rejected`] if the response code is not `SUCCESS`.
    pub fn call_name_server<'a>(
        &'a self,
        address: &'a ByteString,
        command: Command,
    ) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(async move { self.0.0.routes.name_servers().call_at(address, command).await })
    }

    /// Sends a request to the name servers in turn, and returns the first successful response.
    ///
    /// # Errors
    ///
    /// [`CallError::Rejected`] if none succeeds and at least one rejects the request. [`CallError::Request`] if none
    /// responds.
    pub fn call_any_name_server<'a>(&'a self, command: &'a Command) -> BoxFuture<'a, Result<Command, CallError>> {
        Box::pin(async move { self.0.0.routes.name_servers().call(command).await })
    }

    /// Returns the route of a topic as a name server reports it now. It bypasses the route cache.
    ///
    /// # Errors
    ///
    /// [`RouteError::NoTopic`] if the topic does not exist. [`RouteError::Denied`] if the client may not use it.
    /// [`RouteError::NoNameServer`] if no name server returns a readable route.
    pub fn fetch_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<TopicRoute, RouteError>> {
        Box::pin(async move { Ok(self.0.0.routes.name_servers().route(&topic.into()).await?.0) })
    }

    /// Refreshes the cached route of a topic, and returns its readable queues in order.
    ///
    /// # Errors
    ///
    /// Fails as [`fetch_route`](Self::fetch_route) does, but only if no route is cached.
    pub async fn refresh_queues(&self, topic: &str) -> Result<Vec<Arc<MessageQueue>>, RouteError> {
        Ok(self.0.0.routes.refresh(&topic.into()).await?.readable.clone())
    }

    /// Returns the broker name and the address of each master in the cached route of a topic.
    ///
    /// # Errors
    ///
    /// Fetches a route that is not cached, and then fails as [`fetch_route`](Self::fetch_route) does.
    pub async fn masters(&self, topic: &str) -> Result<Vec<(String, ByteString)>, RouteError> {
        let route = self.0.0.routes.get(&topic.into()).await?;
        Ok(route.named_masters().map(|(name, address)| (name.to_owned(), address.clone())).collect())
    }

    /// Pulls once as `TOOLS_CONSUMER`. It joins no group, commits nothing, and does not wait for new messages.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the queue's broker is in no route. [`ClientError::Call`] if the broker does not
    /// respond, or rejects the pull, for example because the filter is invalid or the topic is not readable.
    pub async fn peek(
        &self,
        queue: &Arc<MessageQueue>,
        from: QueueOffset,
        max_messages: u32,
        filter: &Filter,
    ) -> Result<PullResult, ClientError> {
        let subscription = filter.subscription(&queue.topic, crate::now().0);
        self.0.0.peek(queue, from, max_messages, &subscription).await
    }

    /// Returns the offset of the oldest message of a queue.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the queue's broker is in no route. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn min_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        self.0.0.min_offset(queue).await
    }

    /// Returns the offset that the next message of a queue gets.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the queue's broker is in no route. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn max_offset(&self, queue: &MessageQueue) -> Result<QueueOffset, ClientError> {
        self.0.0.max_offset(queue).await
    }

    /// Returns the offset of the first message that was stored at this time or later.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the queue's broker is in no route. [`ClientError::Call`] if the broker returns no
    /// offset.
    pub async fn offset_at(&self, queue: &MessageQueue, time: UnixMillis) -> Result<QueueOffset, ClientError> {
        self.0.0.offset_at(queue, time).await
    }

    /// Commits an offset in the name of a group, and waits for the broker's response.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the queue's broker is in no route. [`ClientError::Call`] if the broker does not
    /// respond or rejects the offset.
    pub async fn commit(&self, group: &str, queue: &MessageQueue, offset: QueueOffset) -> Result<(), ClientError> {
        self.0.0.commit(&group.into(), queue, offset, true).await
    }

    /// Reads the message at this offset of a broker's commit log. Its queue gets `broker_name`. `None`: the response is
    /// empty.
    ///
    /// # Errors
    ///
    /// [`CallError::Rejected`] if no message begins at the offset. [`CallError::Request`] if the broker does not
    /// respond within the request timeout. [`CallError::Unreadable`] if the record is damaged.
    pub async fn message_at(
        &self,
        address: &ByteString,
        broker_name: &str,
        offset: LogOffset,
    ) -> Result<Option<ReceivedMessage>, CallError> {
        let command = Command::request_with(request::VIEW_MESSAGE_BY_ID, &ViewMessage { offset, topic: None });
        Ok(self.fetch_messages(address, broker_name, command).await?.pop())
    }

    /// Sends a request whose response body has stored messages, and decodes them. Their queues get `broker_name`.
    ///
    /// # Errors
    ///
    /// Fails as [`call_broker`](Self::call_broker) does with the request timeout, or with [`CallError::Unreadable`] if
    /// a record is damaged.
    pub async fn fetch_messages(
        &self,
        address: &ByteString,
        broker_name: &str,
        command: Command,
    ) -> Result<Vec<ReceivedMessage>, CallError> {
        let code = command.code;
        let response = self.0.0.call(address, command).await?;
        let records =
            record::decode_all(&response.body).map_err(|error| CallError::unreadable(address, code, error))?;
        let messages = records.into_iter().map(|stored| {
            let queue = MessageQueue {
                topic: stored.message.topic.to_string(),
                broker_name: broker_name.to_owned(),
                queue_id: stored.message.queue_id.0,
            };
            ReceivedMessage::new(stored, &Arc::new(queue))
        });
        Ok(messages.collect())
    }
}
