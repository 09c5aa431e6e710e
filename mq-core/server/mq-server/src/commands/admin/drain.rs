//! `mq admin broker add`, `mq admin broker drain` and `mq admin broker remove`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::Admin;
use mq_protocol::cluster::{BrokerRecord, BrokerState};
use mq_protocol::drain::{DrainOptions, DrainReport, Remainder, RemainderKind};
use tokio::time::{Instant, sleep};

use crate::output::{OutputTable, note};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the command tolerates a broker that does not report its drain. It outlasts a failover or a restart.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
const SELECTOR_WARNING: &str =
    "Producers that select queues themselves keep their order only in topics with `mq admin topic order`.";

#[derive(Debug, Args)]
pub(super) struct DrainArguments {
    /// The broker's name.
    broker: String,
    /// The broker that inherits keys and timers [default: the one that has inherited from the fewest brokers].
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Give up the unread messages and dead letters of this group. May be repeated.
    #[arg(long, value_name = "GROUP")]
    ignore_group: Vec<String>,
    /// Give up the unread messages of this topic. May be repeated.
    #[arg(long, value_name = "TOPIC")]
    ignore_topic: Vec<String>,
    /// Return once the drain has started.
    #[arg(long)]
    no_wait: bool,
    /// Only show what remains.
    #[arg(long, conflicts_with_all = ["to", "ignore_group", "ignore_topic", "no_wait", "cancel"])]
    pub(super) status: bool,
    /// Make the broker active again, unless its keys have moved.
    #[arg(long, conflicts_with_all = ["to", "ignore_group", "ignore_topic", "no_wait"])]
    cancel: bool,
}

pub(super) async fn add(admin: &Admin, name: &str, replicas: Option<usize>) -> Result<OutputTable> {
    note(format_args!("Waiting for {name}. Start it now, if it does not run."));
    let mut lines = vec![format!("{name} is added.")];
    for skipped in Box::pin(admin.add_broker(name, replicas)).await? {
        lines.push(format!("Not copied: {skipped}"));
    }
    lines.push(
        "Message groups and lite topics stay on their brokers until `mq admin topic order TOPIC --spread`.".into(),
    );
    lines.push(SELECTOR_WARNING.into());
    Ok(OutputTable::done_lines(lines))
}

pub(super) async fn drain(admin: &Admin, arguments: &DrainArguments) -> Result<OutputTable> {
    let name = &arguments.broker;
    if arguments.cancel {
        admin.cancel_drain(name).await?;
        return Ok(OutputTable::done(format!("{name} is active")));
    }
    if !arguments.status {
        let options = DrainOptions {
            successor: arguments.to.clone(),
            ignored_groups: arguments.ignore_group.clone(),
            ignored_topics: arguments.ignore_topic.clone(),
        };
        Box::pin(admin.start_drain(name, options)).await?;
        note(SELECTOR_WARNING);
    }
    if arguments.status || arguments.no_wait {
        list_grpc_clients(admin, name).await;
        return table(&admin.drain_report(name).await?);
    }
    note(format_args!(
        "The drain continues if you interrupt this. `mq admin broker drain {name} --status` names topics and groups."
    ));
    wait_until_drained(admin, name).await?;
    list_grpc_clients(admin, name).await;
    Ok(OutputTable::done(format!("{name} is drained; run `mq admin broker remove {name}`")))
}

/// Prints the progress whenever it changes.
async fn wait_until_drained(admin: &Admin, name: &str) -> Result<()> {
    let mut printed = String::new();
    let mut reported_at = Instant::now();
    loop {
        let line = match admin.drain_report(name).await {
            Ok(report) if report.is_drained() => return Ok(()),
            Ok(report) => {
                ensure!(report.record.state != BrokerState::Active, "the drain of {name} was cancelled");
                reported_at = Instant::now();
                rounded_progress(report)
            }
            Err(error) if error.is_denied() || reported_at.elapsed() >= OUTAGE_TIMEOUT => {
                return Err(error)
                    .context(format!("{name} reports no drain status; run the command again once it has a master"));
            }
            Err(error) => format!("waiting for the master of {name}: {error}"),
        };
        if line != printed {
            note(&line);
            printed = line;
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn describe_state(record: &BrokerRecord) -> String {
    let BrokerRecord { name, state, successor, .. } = record;
    let successor = successor.as_deref().unwrap_or_default();
    let state = match state {
        BrokerState::Active => "is active".to_owned(),
        BrokerState::Draining => format!("is draining to {successor}"),
        BrokerState::Moved => format!("has moved its keys to {successor}"),
        BrokerState::Removed => "is removed".to_owned(),
    };
    format!("{name} {state}")
}

fn progress(report: &DrainReport) -> String {
    let state = describe_state(&report.record);
    let error = report.last_error.as_ref().map(|error| format!("; {error}")).unwrap_or_default();
    let advice = report.advice().map(|advice| format!("; {advice}"));
    let wait = report.waiting_for.as_ref().map(|what| format!("; waiting for {what}")).unwrap_or_default();
    format!("{state}: {}{wait}{}{error}", report.summary(), advice.unwrap_or_default())
}

/// Describes the progress with the countdown rounded up to 10 s. An exact one would print a new line every second.
fn rounded_progress(mut report: DrainReport) -> String {
    for row in report.remaining.iter_mut().filter(|row| row.kind == RemainderKind::StaleRoutes) {
        row.count = row.count.next_multiple_of(10);
    }
    progress(&report)
}

fn table(report: &DrainReport) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["remaining", "topic", "group", "count"]);
    for Remainder { kind, topic, group, count } in &report.remaining {
        table.row([kind.label().into(), topic.as_str().into(), group.as_deref().into(), (*count).into()]);
    }
    Ok(table.remark(progress(report)).document(serde_json::to_value(report)?))
}

/// Warns of the gRPC clients that are still connected to the broker. They are no error, because they may know other
/// addresses too. A failed query is ignored, because a removed broker may be stopped already.
async fn list_grpc_clients(admin: &Admin, name: &str) {
    if let Ok(report) = Box::pin(admin.drain_report(name)).await
        && !report.grpc_clients.is_empty()
    {
        note(format_args!(
            "These gRPC clients have recently used {name}. Any whose configured endpoints lead only to it will stop working:"
        ));
        for client in &report.grpc_clients {
            note(format_args!("  {client}"));
        }
    }
}

/// `successor` is given only together with `--accept-loss`.
pub(super) async fn remove(admin: &Admin, name: &str, successor: Option<&str>) -> Result<OutputTable> {
    match successor {
        Some(successor) => Box::pin(admin.remove_lost_broker(name, successor)).await?,
        None => {
            list_grpc_clients(admin, name).await;
            Box::pin(admin.remove_broker(name)).await?;
        }
    }
    Ok(OutputTable::done_lines(vec![
        format!(
            "{name} is removed. Stop its processes. If it is a replica group, then run `mq admin cluster delete {name}`."
        ),
        "Under `mq up --brokers`, skip both steps: the broker keeps running and stores no more messages.".into(),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_rounds_up_only_the_countdown() {
        for (count, rounded) in [(1, 10), (30, 30), (31, 40)] {
            let row = |kind| Remainder { kind, topic: String::new(), group: None, count };
            let line = rounded_progress(DrainReport {
                record: BrokerRecord::active("a"),
                remaining: vec![row(RemainderKind::Timers), row(RemainderKind::StaleRoutes)],
                waiting_for: None,
                last_error: None,
                grpc_clients: Vec::new(),
            });
            assert!(line.ends_with(&format!("timers {count}, seconds of stale routes {rounded}")), "{line}");
        }
    }
}
