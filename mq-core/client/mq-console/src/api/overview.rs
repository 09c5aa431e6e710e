//! The first page: gathers the facts from which `attention` decides, and the totals of the cluster.

use std::cmp::Reverse;
use std::time::Duration;

use axum::Json;
use axum::extract::{Extension, Query};
use futures_util::future::try_join_all;
use mq_admin::{Admin, Master};
use mq_client::ClientError;
use mq_protocol::body::{RelayQuery, TopicKind, TopicListQuery, TxnListQuery};
use mq_protocol::topic::is_system_group;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::attention::{AttentionInputs, AttentionItem, MAX_ITEMS_PER_KIND, attention};
use super::brokers;
use super::nodes::{self, BrokerNodeRow, ClusterNodes, NodeStatus};
use crate::console::Console;
use crate::error_text::sentence;
use crate::problem::ApiResult;
use crate::tables::Table;

const DEFAULT_THRESHOLD_SECONDS: u64 = 30;

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct OverviewQuery {
    /// A lag, a pending half message or a row of an outbox needs attention once it has waited for so many seconds. The default is 30.
    threshold: Option<u64>,
}

/// A total is `null` unless every broker has reported its share.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Overview {
    at: i64,
    /// The worst comes first.
    attention: Vec<AttentionItem>,
    /// The number of items that are left out.
    more: usize,
    in_per_second: Option<f64>,
    out_per_second: Option<f64>,
    lag: Option<u64>,
    /// The dead letters that no operator has resent or dismissed.
    dead_letters: Option<u64>,
    pending_half_messages: Option<u64>,
    parked_half_messages: Option<u64>,
    timers: Option<u64>,
    /// The number of users' topics.
    topics: Option<usize>,
    /// The number of users' groups.
    groups: Option<usize>,
    brokers: Table<BrokerNodeRow>,
    command: String,
}

/// Fails only without a name server. A broker that does not respond is an item of the overview.
pub(crate) async fn overview(
    Extension(console): Extension<Console>,
    Query(query): Query<OverviewQuery>,
) -> ApiResult<Overview> {
    let admin = &console.fast_admin;
    let (ClusterNodes { all, controller_error }, view) =
        tokio::try_join!(nodes::gather(admin, None), Box::pin(admin.cluster_view()))?;
    let mut absent_brokers: Vec<String> = view.members().map(|record| record.name.clone()).collect();
    absent_brokers.retain(|name| all.iter().all(|node| node.row.name != *name));
    let masters: Vec<NodeStatus> =
        all.iter().filter(|node| node.row.is_master && node.row.is_reachable).cloned().collect();
    let has_master = |node: &NodeStatus| masters.iter().any(|master| master.row.name == node.row.name);
    let is_complete = !all.is_empty() && absent_brokers.is_empty() && all.iter().all(has_master);
    let mut facts = AttentionInputs {
        threshold: Duration::from_secs(query.threshold.unwrap_or(DEFAULT_THRESHOLD_SECONDS)),
        nodes: all,
        absent_brokers,
        view,
        errors: controller_error
            .iter()
            .map(|error| format!("the controller has no leader: {}", sentence(error)))
            .collect(),
        ..AttentionInputs::default()
    };
    let targets: Vec<Master> = masters.iter().map(NodeStatus::target).collect();
    let (topics, relays) = tokio::join!(
        add_tables(&console.admin, &masters, &mut facts),
        Box::pin(console.admin.survey_relays(&targets, &RelayQuery::OldestRows))
    );
    match relays {
        Ok(relays) => facts.relays = relays,
        Err(error) => facts.errors.push(format!("relays and outboxes are missing here: {}", sentence(&error))),
    }
    if let Err(error) = &topics {
        facts.errors.push(format!("groups, transactions and the retention may be missing here: {}", sentence(error)));
    }
    let topics = if is_complete { topics.ok() } else { None };
    facts.now = mq_client::now().0;
    let (attention, more) = attention(&facts, &console.lines);
    let groups = topics.map(|_| &facts.groups);
    let masters = is_complete.then_some(&masters);
    let total = |name| masters?.iter().try_fold(0, |sum: u64, master| Some(sum.saturating_add(master.number(name)?)));
    let rate = |of: fn(&BrokerNodeRow) -> Option<f64>| {
        masters?.iter().try_fold(0.0, |sum, master| Some(sum + of(&master.row)?))
    };
    Ok(Json(Overview {
        at: facts.now,
        attention,
        more,
        in_per_second: rate(|broker| broker.in_per_second),
        out_per_second: rate(|broker| broker.out_per_second),
        lag: groups.map(|groups| groups.iter().map(|group| group.lag).sum()),
        dead_letters: groups.map(|groups| groups.iter().map(|group| group.open_dead_letters).sum()),
        pending_half_messages: total("pendingHalfMessages"),
        parked_half_messages: total("parkedHalfMessages"),
        timers: total("timerCongestNum"),
        topics,
        groups: groups.map(Vec::len),
        brokers: brokers::table(&console, facts.nodes, &facts.view),
        command: console.lines.admin("broker health").end(),
    }))
}

/// Adds the groups, the retentions and the oldest half messages to the facts. Returns the number of topics.
async fn add_tables(admin: &Admin, masters: &[NodeStatus], facts: &mut AttentionInputs) -> Result<usize, ClientError> {
    let targets: Vec<Master> = masters.iter().map(NodeStatus::target).collect();
    facts.groups = admin.group_summaries(&targets).await?;
    facts.groups.retain(|group| !is_system_group(&group.name));
    // With Apache's broker, the age of a lag takes requests for each group, so only the largest lags get one.
    facts.groups.sort_by_key(|group| Reverse(group.lag));
    let mut completing = Vec::new();
    for group in facts.groups.iter_mut().take(2 * MAX_ITEMS_PER_KIND).filter(|group| group.lag > 0) {
        completing.push(admin.complete_summary(group));
    }
    try_join_all(completing).await?;
    for master in masters {
        let retention = match master.number(brokers::RETENTION) {
            // Apache's broker has it only among its settings.
            None => brokers::number(&admin.settings(&master.target()).await?, brokers::RETENTION),
            hours => hours,
        };
        if retention == Some(0) {
            facts.without_retention.push(master.row.name.clone());
        }
        if master.number("pendingHalfMessages") > Some(0) {
            let oldest = admin
                .transactions(&master.target(), &TxnListQuery { limit: 1, ..TxnListQuery::default() })
                .await?
                .rows
                .pop();
            facts.oldest_half_messages.extend(oldest.map(|half| (master.row.name.clone(), half)));
        }
    }
    Ok(admin
        .topic_page(&targets, &TopicListQuery { kinds: TopicKind::USER_KINDS.into(), ..TopicListQuery::default() })
        .await?
        .total)
}
