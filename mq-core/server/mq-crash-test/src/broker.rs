//! The broker of one round, with gRPC and an [`Interceptor`]. It reports what is still pending, and sends the test's own messages.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use mq_admin::{Admin, Master, QueueProgress};
use mq_broker::{BrokerConfig, Connection, DelayLevels, NodeHandle, SendProperties, SendRequest, ServicePermit};
use mq_client::{ClientOptions, Filter, QueueOffset, ReceivedMessage, SecurityOptions, UnixMillis};
use mq_embedded::TestBroker;
use mq_embedded::server::FrontEnd;
use mq_grpc::GrpcServer;
use mq_protocol::body::{MessageModel, OutboxRowState, PoppedMessageQuery, RelayQuery, TxnListQuery};
use mq_protocol::header::{ResetOffset, ResetOffsetOptions, UnregisterClient};
use mq_protocol::{ByteString, topic};
use tokio_util::sync::CancellationToken;

use crate::environment::BrokerAddresses;
use crate::interceptor::{Delivery, Interceptor, Subscription};
use crate::message::{TestMessage, is_user_topic};
use crate::pending::{PendingWork, WorkKind};
use crate::progress::{Observer, Progress};

const PRODUCER_GROUP: &str = "mq-crash-test";
/// A message with an unwanted tag wakes no long poll, so the group passes it only when the poll ends.
const MAX_POLL: Duration = Duration::from_millis(500);
/// The time that resets a group to the end of its queues.
const END_OF_QUEUE: UnixMillis = UnixMillis(-1);
/// The limit of keys whose timelines a failure shows.
const MAX_TIMELINES: usize = 5;

/// Fields drop in their order, and the servers stop only once the permit is gone.
pub(crate) struct RoundBroker {
    pub(crate) interceptor: Arc<Interceptor>,
    admin: Admin,
    master: Master,
    connection: Connection,
    permit: ServicePermit,
    servers: TestBroker,
}

impl RoundBroker {
    pub(crate) async fn start(interceptor: Interceptor, request_timeout: Duration) -> Result<Self> {
        let servers = TestBroker::start_with(Some(grpc_front_end), shorten_polls).await?;
        let interceptor = Arc::new(interceptor);
        servers.node().opened().await.set_delivery_hook(interceptor.clone());
        let client = ClientOptions { request_timeout, ..ClientOptions::new(servers.name_servers()) };
        let admin = Admin::new(client.security(SecurityOptions::default()))?;
        let master = Box::pin(admin.masters()).await?.pop().context("the broker is not registered")?;
        let permit = servers.node().acquire().await;
        let connection = permit.service().connect(servers.address());
        Ok(Self { interceptor, admin, master, connection, permit, servers })
    }

    pub(crate) fn addresses(&self) -> BrokerAddresses {
        BrokerAddresses { name_servers: self.servers.name_servers(), grpc: self.servers.address().to_string() }
    }

    pub(crate) fn delay_levels(&self) -> &DelayLevels {
        &self.servers.node().config().delay_levels
    }

    pub(crate) fn close(&self) {
        self.admin.client().close();
    }

    /// Stores a message in its queue, and returns its offset there.
    pub(crate) async fn send(&self, message: &TestMessage) -> Result<QueueOffset> {
        let group = ByteString::from_static(PRODUCER_GROUP);
        let properties = message.properties_to_send();
        let request = SendRequest {
            queue_id: Some(message.queue_id),
            flag: message.flag,
            sys_flag: message.sys_flag,
            born_timestamp: message.born_timestamp,
            ..SendRequest::new(&group, &message.topic, SendProperties::parse(&properties), &message.body)
        };
        let service = self.permit.service();
        let receipts = Box::pin(service.send(&self.connection, &[request])).await;
        let receipts = receipts.with_context(|| format!("the test cannot send {message}"))?;
        let (offset, _) = receipts[0].position();
        Ok(offset)
    }

    /// Sends the copy of a withheld message to its group, and returns where it is.
    pub(crate) async fn deliver(&self, delivery: &Delivery) -> Result<PoppedMessageQuery> {
        let Delivery { group, message, .. } = delivery;
        let offset = self.send(&message.addressed_to(group)).await?;
        Ok(PoppedMessageQuery {
            group: group.clone(),
            topic: message.topic.to_string(),
            queue_id: message.queue_id.0,
            offset: offset.0,
        })
    }

    /// Returns true once the group has acknowledged a copy, or has reported its failure.
    pub(crate) async fn has_attempted(&self, copy: &PoppedMessageQuery) -> Result<bool> {
        let queues = self.progress(&copy.group, &copy.topic).await?;
        let has_passed = queues.iter().any(|row| row.queue.queue_id == copy.queue_id && row.committed.0 > copy.offset);
        // A pop moves the offset before the acknowledgement.
        let popped = Box::pin(self.admin.popped(&self.master, copy)).await?;
        Ok(popped.error.is_some() || (has_passed && popped.popped_at.is_none() && popped.wait.is_none()))
    }

    /// Returns each connected consumer as its group and its client id.
    pub(crate) async fn consumers(&self) -> Result<Vec<(String, String)>> {
        let mut consumers = Vec::new();
        for group in self.user_groups().await? {
            let members = Box::pin(self.admin.members(&group)).await?;
            consumers.extend(members.into_keys().map(|client_id| (group.clone(), client_id)));
        }
        Ok(consumers)
    }

    /// Ends the queue locks of killed consumers, which would last up to a minute.
    pub(crate) async fn unregister(&self, killed: Vec<(String, String)>) -> Result<()> {
        let service = self.permit.service();
        for (group, client_id) in killed {
            let consumer_group = Some(group.into());
            let header = UnregisterClient { client_id: client_id.into(), producer_group: None, consumer_group };
            service.unregister(&self.connection, &header).await?;
        }
        Ok(())
    }

    /// Discards all acknowledgements, and the pops in flight.
    pub(crate) async fn rewind(&self) -> Result<()> {
        let service = self.permit.service();
        let lags = Box::pin(self.admin.lags(&[])).await?;
        for lag in lags.iter().filter(|lag| is_user_topic(&lag.topic)) {
            // Only a reset to the end discards the pops in flight.
            for timestamp in [END_OF_QUEUE, UnixMillis(0)] {
                let header = ResetOffset {
                    topic: lag.topic.as_str().into(),
                    group: lag.group.as_str().into(),
                    timestamp,
                    is_force: Some(true),
                    queue_id: None,
                    offset: None,
                };
                service.reset_offsets(&self.connection, header, ResetOffsetOptions { asks_stuck: None }).await?;
            }
        }
        Ok(())
    }

    /// Returns the subscriptions that the broker knows from heartbeats or offsets, except those of broadcast consumers.
    pub(crate) async fn subscriptions(&self) -> Result<BTreeSet<Subscription>> {
        let mut found = BTreeSet::new();
        for group in self.user_groups().await? {
            let Some((_, consumers)) = Box::pin(self.admin.consumers(&group)).await?.pop() else { continue };
            if consumers.message_model == MessageModel::Broadcasting {
                continue;
            }
            for (topic, filter) in consumers.subscription_table {
                let subscription = |tag| Subscription { group: group.clone(), topic: topic.clone(), tag };
                if filter.tags_set.is_empty() {
                    found.insert(subscription(None));
                }
                found.extend(filter.tags_set.into_iter().map(Some).map(subscription));
            }
        }
        for lag in Box::pin(self.admin.lags(&[])).await? {
            if !found.iter().any(|known| known.group == lag.group && known.topic == lag.topic) {
                found.insert(Subscription { group: lag.group, topic: lag.topic, tag: None });
            }
        }
        found.retain(|subscription| is_user_topic(&subscription.topic));
        Ok(found)
    }

    /// Lists what has not happened yet, in the order in which a message travels, so that none slips between two readings.
    /// `expected` counts even while its consumers start. Fails for a message that only an operator would deliver.
    pub(crate) async fn pending_work(&self, expected: &BTreeSet<Subscription>) -> Result<Vec<PendingWork>> {
        let mut pending = self.pending_rows().await?;
        if let Some(half) =
            Box::pin(self.admin.transactions(&self.master, &TxnListQuery::default())).await?.rows.first()
        {
            let description = format!("a half message of group {} still has no verdict", half.group);
            pending.push(PendingWork { kind: WorkKind::Verdict, description });
        }
        let current = self.subscriptions().await?;
        let topics: BTreeSet<_> = current.union(expected).map(|known| (&known.group, &known.topic)).collect();
        for (group, topic) in topics {
            for queue in self.progress(group, topic).await? {
                pending.extend(PendingWork::in_queue(group, &queue));
            }
        }
        for lag in Box::pin(self.admin.lags(&[])).await? {
            if lag.messages > 0 && topic::is_retry(&lag.topic) {
                let description = format!("group {} still retries a message", lag.group);
                pending.push(PendingWork { kind: WorkKind::Handling, description });
            }
        }
        let groups = Box::pin(self.admin.group_summaries(std::slice::from_ref(&self.master))).await?;
        if let Some(group) = groups.iter().find(|group| group.dead_letters > 0) {
            bail!("group {} has a dead letter", group.name);
        }
        Ok(pending)
    }

    /// Asks the connected relays for the rows of their outboxes.
    async fn pending_rows(&self) -> Result<Vec<PendingWork>> {
        let masters = std::slice::from_ref(&self.master);
        let survey = Box::pin(self.admin.survey_relays(masters, &RelayQuery::OldestRows)).await?;
        let mut pending = Vec::new();
        for (_, row) in survey.rows() {
            if let OutboxRowState::Rejected { reason } = &row.state {
                bail!("the relay has rejected a row of {}: {reason}", row.topic);
            }
            let description = format!("a row of producer group {} (see --group) is still in the outbox", row.group);
            pending.push(PendingWork { kind: WorkKind::Transfer, description });
        }
        for known in &survey.abandoned {
            let description = format!("producer group {} still has no relay", known.outbox.group);
            pending.push(PendingWork { kind: WorkKind::Stalled, description });
        }
        Ok(pending)
    }

    /// Returns the messages of all queues of a topic.
    pub(crate) async fn read_topic(&self, name: &str) -> Result<Vec<ReceivedMessage>> {
        let mut messages = Vec::new();
        for queue in Box::pin(self.admin.readable_queues(name)).await? {
            let add = |message: ReceivedMessage| {
                messages.push(message);
                ControlFlow::Continue(())
            };
            Box::pin(self.admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, add)).await?;
        }
        Ok(messages)
    }

    /// Returns a key of each message that the service has sent.
    pub(crate) async fn message_keys(&self) -> Result<BTreeSet<String>> {
        let mut names = Box::pin(self.admin.user_topics()).await?;
        // A message that was rolled back, or that waits for its time, is not in its own topic.
        names.extend([topic::HALF, topic::TIMER, topic::SCHEDULE].map(str::to_owned));
        let mut keys = BTreeSet::new();
        for name in names {
            for message in self.read_topic(&name).await? {
                keys.insert(message.keys().next().unwrap_or(&message.message_id).to_owned());
            }
        }
        Ok(keys)
    }

    pub(crate) async fn show_timelines(&self, observer: Observer<'_>) -> Result<()> {
        let keys = self.message_keys().await?;
        if keys.is_empty() {
            observer.line("\nThe test's broker has received no message, not even a half message.");
        } else {
            observer.line(
                "\nA timeline has only what is stored. It does not show a run of a handler that the crash has ended.",
            );
        }
        for key in keys.iter().take(MAX_TIMELINES) {
            observer.line(format_args!("\nThe timeline of {key}:"));
            let explanation = Box::pin(self.admin.explain(key, None)).await?;
            observer.notify(Progress::Timeline(&explanation));
        }
        if keys.len() > MAX_TIMELINES {
            observer.line(format_args!("\n{} more keys have a timeline.", keys.len() - MAX_TIMELINES));
        }
        Ok(())
    }

    async fn user_groups(&self) -> Result<Vec<String>> {
        let groups = Box::pin(self.admin.groups()).await?;
        Ok(groups.into_keys().filter(|group| !topic::is_system_group(group)).collect())
    }

    /// Returns a group's progress in the queues of a topic, without its retry topics.
    async fn progress(&self, group: &str, topic: &str) -> Result<Vec<QueueProgress>> {
        let mut queues = Box::pin(self.admin.progress(group, Some(topic))).await?.queues;
        queues.retain(|row| row.queue.topic == topic);
        Ok(queues)
    }
}

fn grpc_front_end(node: NodeHandle, shutdown: CancellationToken) -> FrontEnd {
    let server = GrpcServer::new(node);
    FrontEnd { handler: server.handler(), task: Box::pin(async move { server.run(shutdown).await }) }
}

fn shorten_polls(config: &mut BrokerConfig) {
    config.max_hold = MAX_POLL;
    config.max_poll = MAX_POLL;
}
