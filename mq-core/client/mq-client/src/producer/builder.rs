//! Builds a producer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_protocol::ByteString;
use mq_protocol::body::{OutboxRowChange, RelayQuery, RelayReport};
use mq_protocol::topic;

use super::check::{CheckDispatcher, CheckFn, box_checker};
use super::fault::BrokerAvoidanceTable;
use super::{Producer, ProducerInner, ProducerOptions, RelayResponder, TransactionChecker};
use crate::client::{Client, ClientOptions, RegisteredProducer, SharedClientOrOptions};
use crate::error::ClientError;
use crate::security::SecurityOptions;
use crate::trace::Tracer;

const DEFAULT_GROUP: &str = "DEFAULT_PRODUCER";

/// Configures a [`Producer`]. [`Producer::builder`] makes it.
pub struct ProducerBuilder {
    client: SharedClientOrOptions,
    group: ByteString,
    options: ProducerOptions,
    topics: Vec<ByteString>,
    checker: Option<CheckFn>,
    relay: Option<RelayResponder>,
    uses_all_brokers: bool,
}

impl ProducerBuilder {
    pub(super) fn new(name_servers: String) -> Self {
        Self {
            client: SharedClientOrOptions::new(name_servers),
            group: ByteString::from_static(DEFAULT_GROUP),
            options: ProducerOptions::default(),
            topics: Vec::new(),
            checker: None,
            relay: None,
            uses_all_brokers: false,
        }
    }

    /// Sets the producer group. The default is `DEFAULT_PRODUCER`.
    #[must_use]
    pub fn group(mut self, group: impl Into<ByteString>) -> Self {
        self.group = group.into();
        self
    }

    /// Uses the connections of this client instead of new ones. A client can have one producer of each group.
    #[must_use]
    pub fn client(mut self, client: Client) -> Self {
        self.client.shared = Some(client);
        self
    }

    /// Sets the credentials and the TLS options of the producer's own client. The default is [`SecurityOptions::from_env`].
    #[must_use]
    pub fn security(self, security: SecurityOptions) -> Self {
        self.client_options(|options| options.security = Some(security))
    }

    /// Changes the options of the producer's own client. They have no effect on a shared [`client`](Self::client).
    #[must_use]
    pub fn client_options(mut self, change: impl FnOnce(&mut ClientOptions)) -> Self {
        change(&mut self.client.options);
        self
    }

    /// Changes the producer's options.
    #[must_use]
    pub fn options(mut self, change: impl FnOnce(&mut ProducerOptions)) -> Self {
        change(&mut self.options);
        self
    }

    /// Sets the timeout of one send with all of its retries. The default is 3 s.
    #[must_use]
    pub fn send_timeout(self, send_timeout: Duration) -> Self {
        self.options(|options| options.send_timeout = send_timeout)
    }

    /// Names topics to whose brokers the producer connects at once, and again after a lost connection. So they can ask
    /// this client about its group's half messages.
    #[must_use]
    pub fn topics<T: Into<ByteString>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Sets the function that responds to a broker's checks about half messages of this group. [`Producer::send_half`]
    /// needs it.
    #[must_use]
    pub fn checker(mut self, checker: impl TransactionChecker) -> Self {
        self.checker = Some(box_checker(checker));
        self
    }

    /// Registers at all brokers, so that each can ask about the group's half messages. Use it if the topics are not known
    /// beforehand. [`Producer::is_registered`] then needs any one broker.
    #[must_use]
    pub fn all_brokers(mut self) -> Self {
        self.uses_all_brokers = true;
        self
    }

    /// Registers as the relay of the [declared databases](Producer::declare_database). Checkback's broker then passes the queries
    /// of `mq explain` and of the console on to `report`, and the retry or discard of a rejected row to `change`, whose error is
    /// the reason for the operator. Both have four seconds.
    #[must_use]
    pub fn relay<F, C>(
        mut self,
        report: impl Fn(RelayQuery) -> F + Send + Sync + 'static,
        change: impl Fn(OutboxRowChange) -> C + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = RelayReport> + Send + 'static,
        C: Future<Output = Result<(), String>> + Send + 'static,
    {
        self.relay = Some(RelayResponder::new(report, change));
        self
    }

    /// Registers the group and its topics at the brokers. If a server cannot be reached, this is not an error, and the
    /// producer tries again.
    ///
    /// # Errors
    ///
    /// [`ClientError::Invalid`] if the name of the group, of a topic or of the trace topic is invalid, or if
    /// [`Client::new`] rejects the name servers. An error that [`is_denied`](ClientError::is_denied) if credentials,
    /// permissions or TLS keep the producer from one of its [`topics`](Self::topics).
    pub fn build(self) -> BoxFuture<'static, Result<Producer, ClientError>> {
        Box::pin(async move {
            let invalid = |error: topic::TopicOrGroupNameError| ClientError::Invalid(error.to_string());
            topic::check_group(&self.group).map_err(invalid)?;
            for topic in &self.topics {
                topic::check_topic(topic).map_err(invalid)?;
            }
            if let Some(traces) = &self.options.trace {
                topic::check_topic(traces).map_err(invalid)?;
            }
            let client = self.client.open()?;
            let start = |topic: ByteString| Tracer::start(client.clone(), topic, &self.group);
            let tracer = self.options.trace.clone().map(start);
            let registered = RegisteredProducer {
                databases: Vec::new(),
                topics: self.topics,
                checks: self.checker.map(|checker| Arc::new(CheckDispatcher::new(checker))),
                relay: self.relay,
                uses_all_brokers: self.uses_all_brokers,
                tracer: tracer.as_ref().map(Tracer::downgrade),
            };
            client.0.register_producer(self.group.clone(), registered).await?;
            let faults = BrokerAvoidanceTable::default();
            Ok(Producer(Arc::new(ProducerInner { client, group: self.group, options: self.options, faults, tracer })))
        })
    }
}
