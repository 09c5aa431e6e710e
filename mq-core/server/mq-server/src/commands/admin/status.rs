//! `mq admin group status` and `mq admin group stuck`: what a group's consumers report about themselves.

use anyhow::{Result, bail};
use mq_admin::Admin;
use mq_protocol::body::{ConsumerRunningInfoBody, MAX_STUCK_KEYS};
use serde_json::Value;

use super::groups;
use crate::output::{OutputTable, timestamp};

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
    if let Some(wanted) = wanted
        && members.is_empty()
    {
        bail!("{wanted} is not connected: see `mq admin group clients {group}`");
    }
    let grpc_clients = grpc_clients(admin, group).await?;
    let grpc_remark = || format!("gRPC consumers report no statistics; see `mq admin group progress {group}`");
    let mut remark = String::new();
    for (client, master) in members {
        match admin.running_info(&master, group, &client).await {
            Ok(info) if info.is_of_grpc_client() => {
                remark = grpc_remark();
                for subscription in info.subscription_set {
                    table.row(empty_row(&client, subscription.topic.into()));
                }
            }
            Ok(info) => rows(&mut table, &client, &info),
            // A broker cannot ask a gRPC client without a telemetry stream, and Checkback's libraries open none.
            Err(_) if grpc_clients.contains(&client) => {
                remark = grpc_remark();
                table.row(empty_row(&client, Value::Null));
            }
            Err(error) => {
                tracing::warn!(client, %error, "the consumer does not report its status");
                table.row(empty_row(&client, Value::Null));
            }
        }
    }
    Ok(table.remark(remark))
}

/// Returns a row for each stuck key. The command fails if a consumer does not respond, because keys may be missing.
pub(super) async fn stuck_keys(admin: &Admin, group: &str) -> Result<OutputTable> {
    let columns = ["key", "topic", "broker", "queue", "offset", "attempts", "since", "client", "error"];
    let mut table = OutputTable::new(&columns).times(&["since"]).prose(&["error"]).optional(&["client"]);
    let mut members = admin.members(group).await?;
    let mut reports = vec![(Value::Null, admin.stuck_keys(group).await?)];
    if members.is_empty() {
        table = table.remark(groups::offline_remark(admin, group).await?);
    }
    // gRPC consumers report nothing, but their brokers see which messages they return.
    let grpc_clients = grpc_clients(admin, group).await?;
    members.retain(|client, _| !grpc_clients.contains(client));
    if !grpc_clients.is_empty() {
        reports.push((Value::Null, admin.stuck_pops(group).await?));
    }
    let mut failures = Vec::new();
    for (client, master) in members {
        match admin.running_info(&master, group, &client).await {
            Ok(info) => reports.push((client.as_str().into(), info.stuck_keys)),
            Err(error) => failures.push(format!("{client} did not report its keys: {error}")),
        }
    }
    for (client, keys) in reports {
        if !keys.is_empty() {
            table = table.remark(format!(
                "fix the handler or its data, or use `mq admin offset skip-one`; resend or dismiss a dead letter; each \
                 broker or consumer reports at most {MAX_STUCK_KEYS} keys of a topic"
            ));
        }
        for stuck in keys {
            table.row([
                stuck.key.into(),
                stuck.queue.topic.into(),
                stuck.queue.broker_name.into(),
                stuck.queue.queue_id.into(),
                stuck.offset.0.into(),
                stuck.attempts.into(),
                timestamp::format(stuck.since),
                client.clone(),
                stuck.error.into(),
            ]);
        }
    }
    Ok(table.failures(failures))
}

async fn grpc_clients(admin: &Admin, group: &str) -> Result<Vec<String>> {
    let connections = admin.consumers(group).await?.into_iter().flat_map(|(_, consumers)| consumers.connection_set);
    Ok(connections.filter(|it| it.grpc_version.is_some()).map(|it| it.client_id).collect())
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
