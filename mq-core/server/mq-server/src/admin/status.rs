//! `mq admin group status`: what a group's consumers report about themselves.

use anyhow::{Result, bail};
use mq_admin::Admin;
use mq_protocol::body::ConsumerRunningInfoBody;
use serde_json::Value;

use super::{OutputTable, groups};

/// Returns a row for each consumer and topic. It is empty for a gRPC consumer, and for one that does not respond.
pub(super) async fn table(admin: &Admin, group: &str, wanted: Option<&str>) -> Result<OutputTable> {
    let mut table = OutputTable::new(&[
        "client",
        "topic",
        "queues",
        "cached",
        "pulled per second",
        "pull ms",
        "handled per second",
        "handle ms",
        "failed per second",
        "failed in an hour",
    ]);
    let members = admin.members(group).await?;
    if members.is_empty() {
        return Ok(table.remark(groups::offline_remark(admin, group).await?));
    }
    let is_wanted = |client: &str| wanted.is_none_or(|wanted| client == wanted);
    let members: Vec<_> = members.into_iter().filter(|(client, _)| is_wanted(client)).collect();
    if let Some(wanted) = wanted.filter(|_| members.is_empty()) {
        bail!("{wanted} is not connected: see `mq admin group clients {group}`");
    }
    let mut remark = String::new();
    for (client, master) in members {
        match admin.running_info(&master, group, &client).await {
            Ok(info) if info.is_of_grpc_client() => {
                remark = format!("gRPC consumers report no statistics; see `mq admin group progress {group}`");
                for subscription in info.subscription_set {
                    table.row(empty_row(&client, subscription.topic.into()));
                }
            }
            Ok(info) => rows(&mut table, &client, &info),
            Err(error) => {
                tracing::warn!(client, %error, "the consumer does not report its status");
                table.row(empty_row(&client, Value::Null));
            }
        }
    }
    Ok(table.remark(remark))
}

fn empty_row(client: &str, topic: Value) -> Vec<Value> {
    [client.into(), topic].into_iter().chain(std::iter::repeat_n(Value::Null, 8)).collect()
}

fn rows(table: &mut OutputTable, client: &str, info: &ConsumerRunningInfoBody) {
    let subscribed = info.subscription_set.iter().map(|subscription| subscription.topic.as_str());
    let read = info.mq_table.keys().map(|queue| queue.0.topic.as_str());
    let topics: std::collections::BTreeSet<&str> =
        info.status_table.keys().map(String::as_str).chain(subscribed).chain(read).collect();
    let tenths = |number: f64| Value::from((number * 10.0).round() / 10.0);
    for topic in topics {
        let held = info.mq_table.iter().filter(|(queue, _)| queue.0.topic == topic);
        let rates = info.status_table.get(topic).cloned().unwrap_or_default();
        table.row([
            client.into(),
            topic.into(),
            held.clone().count().into(),
            held.map(|(_, queue)| queue.cached_msg_count).sum::<u64>().into(),
            tenths(rates.pulled),
            tenths(rates.pull_ms),
            tenths(rates.acknowledged),
            tenths(rates.handle_ms),
            tenths(rates.failed),
            rates.failed_in_an_hour.into(),
        ]);
    }
}
