//! `mq admin lite`: shows lite topics, their subscribers, and the lag of their groups.

use anyhow::Result;
use clap::Subcommand;
use mq_admin::Admin;
use mq_protocol::ids::UnixMillis;
use serde_json::Value;

use crate::output::{OutputTable, timestamp};

/// How many lite topics a table of lags has for each broker.
pub(super) const DEFAULT_TOP: i32 = 20;

#[derive(Debug, Subcommand)]
pub(super) enum LiteSubcommand {
    /// Lists the topics that have lite topics, with their number and their groups.
    List,
    /// Shows the offsets and the subscribers of a lite topic.
    Show { topic: String, lite_topic: String },
    /// Lists the lite topics in which a group has the largest lag.
    Lag {
        group: String,
        /// How many to list for each broker.
        #[arg(long, default_value_t = DEFAULT_TOP)]
        top: i32,
    },
}

pub(super) async fn lite(admin: &Admin, command: &LiteSubcommand) -> Result<OutputTable> {
    match command {
        LiteSubcommand::List => list(admin).await,
        LiteSubcommand::Show { topic, lite_topic } => show(admin, topic, lite_topic).await,
        LiteSubcommand::Lag { group, top } => lag(admin, group, *top).await,
    }
}

async fn list(admin: &Admin) -> Result<OutputTable> {
    let mut table =
        OutputTable::new(&["topic", "broker", "lite topics", "expiration min", "groups"]).lists(&["groups"], ", ");
    for (master, parent) in admin.parent_topics().await? {
        table.row([
            parent.topic.into(),
            master.name.into(),
            parent.lite_topic_count.into(),
            if parent.ttl > 0 { parent.ttl.into() } else { Value::Null },
            Vec::from_iter(parent.groups).into(),
        ]);
    }
    Ok(table)
}

async fn show(admin: &Admin, topic: &str, lite_topic: &str) -> Result<OutputTable> {
    let columns = ["broker", "min offset", "max offset", "last message", "subscribers"];
    let mut table = OutputTable::new(&columns).times(&["last message"]).lists(&["subscribers"], ", ");
    for (master, info) in admin.lite_topic(topic, lite_topic).await? {
        let subscribers =
            info.subscriber.iter().map(|subscriber| format!("{}: {}", subscriber.group, subscriber.client_id));
        table.row([
            master.name.into(),
            info.topic_offset.min_offset.into(),
            info.topic_offset.max_offset.into(),
            timestamp::format(UnixMillis(info.topic_offset.last_update_timestamp)),
            subscribers.collect::<Value>(),
        ]);
    }
    Ok(table)
}

pub(super) async fn lag(admin: &Admin, group: &str, top: i32) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["lite topic", "broker", "lag", "oldest message"]).times(&["oldest message"]);
    let mut total = 0;
    for (master, info) in admin.lite_lag(group, top).await? {
        total += info.total_lag_count;
        for row in info.lag_count_top_k {
            let oldest = timestamp::format(UnixMillis(row.earliest_unconsumed_timestamp));
            table.row([row.lite_topic.into(), master.name.as_str().into(), row.lag_count.into(), oldest]);
        }
    }
    Ok(table.remark(format!("lag in all lite topics: {total}")))
}
