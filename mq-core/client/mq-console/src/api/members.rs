//! The connected consumers of a group: what the brokers know of each, and what it reports about itself.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use mq_admin::{Admin, GroupProgress, QueueProgress};
use mq_client::{ClientError, MessageQueue};
use mq_protocol::body::{
    Connection, ConsumeRates, ConsumeType, ConsumerConnections, ConsumerRunningInfoBody, MessageModel, Subscription,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::tables::MAX_ROWS;

/// gRPC clients send a heartbeat every 10 or 30 s.
const MAX_HEARTBEAT_AGE_MS: u64 = 45_000;

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ConsumerGroupMember {
    pub(super) client: String,
    address: String,
    language: String,
    /// `remoting` or `grpc`.
    protocol: String,
    /// The version of a gRPC client's library, or the RocketMQ release that a remoting client names.
    version: String,
    #[schemars(with = "String")]
    consume_type: ConsumeType,
    #[schemars(with = "String")]
    model: MessageModel,
    subscriptions: Vec<MemberSubscription>,
    /// Its filters for the topics on which the members of the group disagree.
    differing_filters: Vec<MemberSubscription>,
    /// False if a remoting client did not respond, or a gRPC client's heartbeats have stopped. Only the former has statistics.
    is_reachable: bool,
    /// The time since a gRPC client's last heartbeat.
    heartbeat_age_ms: Option<u64>,
    /// The lag in the queues that it holds.
    lag: u64,
    queues: usize,
    /// The messages that it has received and not finished.
    cached_messages: u64,
    handled_per_second: f64,
    failed_per_second: f64,
    /// The mean time of its handler, in the slowest topic.
    handle_ms: f64,
    failed_in_an_hour: u64,
    properties: BTreeMap<String, String>,
    #[serde(skip)]
    pub(super) held: BTreeSet<MessageQueue>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MemberSubscription {
    topic: String,
    expression: String,
}

impl From<&Subscription> for MemberSubscription {
    fn from(subscription: &Subscription) -> Self {
        Self { topic: subscription.topic.clone(), expression: subscription.sub_string.clone() }
    }
}

/// Asks the first [`MAX_ROWS`] members at the same time, so that frozen ones cost one timeout.
pub(super) async fn gather(
    admin: &Admin,
    group: &str,
    progress: &GroupProgress,
) -> Result<Vec<ConsumerGroupMember>, ClientError> {
    let masters = admin.masters().await?;
    let brokers = admin.consumers(group).await?;
    let mut connected = BTreeMap::new();
    for (broker, consumers) in &brokers {
        let Some(master) = masters.iter().find(|master| master.name == *broker) else { continue };
        for one in &consumers.connection_set {
            // The broker that has heard of a member last describes it.
            let known = connected.entry(&one.client_id).or_insert((master, consumers, one));
            if one.heartbeat_age_ms <= known.2.heartbeat_age_ms {
                *known = (master, consumers, one);
            }
        }
    }
    let mut queries = Vec::new();
    for (master, consumers, connection) in connected.into_values().take(MAX_ROWS as usize) {
        queries.push(async move {
            let info = admin.running_info(master, group, &connection.client_id).await.ok();
            member(connection, consumers, info, progress)
        });
    }
    Ok(join_all(queries).await)
}

fn member(
    connection: &Connection,
    group: &ConsumerConnections,
    info: Option<ConsumerRunningInfoBody>,
    progress: &GroupProgress,
) -> ConsumerGroupMember {
    // A broker cannot ask a gRPC client without a telemetry stream, and Checkback's libraries open none.
    let is_reachable = if connection.grpc_version.is_some() {
        connection.heartbeat_age_ms.is_none_or(|age| age < MAX_HEARTBEAT_AGE_MS)
    } else {
        info.is_some()
    };
    let (protocol, version) = connection.protocol_and_version();
    let ConsumerRunningInfoBody { mq_table, properties, status_table, subscription_set, .. } = info.unwrap_or_default();
    // Members of one group may subscribe differently by mistake, so a member's own word counts.
    let mut subscriptions =
        if subscription_set.is_empty() { group.subscription_table.clone() } else { BTreeMap::new() };
    for own in subscription_set.iter().chain(&connection.subscriptions) {
        subscriptions.insert(own.topic.clone(), own.clone());
    }
    let held: BTreeSet<MessageQueue> = mq_table.keys().map(|queue| queue.0.clone()).collect();
    let sum = |rate: fn(&ConsumeRates) -> f64| status_table.values().map(rate).fold(0.0, |sum, rate| sum + rate);
    ConsumerGroupMember {
        client: connection.client_id.clone(),
        address: connection.client_addr.clone(),
        language: connection.language.clone(),
        protocol: protocol.to_owned(),
        version,
        consume_type: group.consume_type,
        model: group.message_model,
        subscriptions: subscriptions.values().map(MemberSubscription::from).collect(),
        differing_filters: connection.subscriptions.iter().map(MemberSubscription::from).collect(),
        is_reachable,
        heartbeat_age_ms: connection.heartbeat_age_ms,
        lag: progress.queues.iter().filter(|of| held.contains(&of.queue)).map(QueueProgress::lag).sum(),
        queues: held.len(),
        cached_messages: mq_table.values().map(|queue| queue.cached_msg_count).sum(),
        handled_per_second: sum(|rates| rates.acknowledged),
        failed_per_second: sum(|rates| rates.failed),
        handle_ms: status_table.values().map(|rates| rates.handle_ms).fold(0.0, f64::max),
        failed_in_an_hour: status_table.values().map(|rates| rates.failed_in_an_hour).sum(),
        properties,
        held,
    }
}
