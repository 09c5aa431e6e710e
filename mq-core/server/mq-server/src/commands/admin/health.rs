//! Stats that reveal problems: `mq admin broker health` and `mq admin group lag`.

use std::slice;

use anyhow::{Result, bail};
use mq_admin::{Admin, RuntimeStats};
use mq_protocol::body::{BrokerConsumeStats, ConsumeStats};
use mq_protocol::drain::RemainderKind;
use mq_protocol::topic::is_system_group;
use serde_json::Value;

use super::readiness;
use crate::output::OutputTable;

/// Returns the stats of the masters. The command fails if a master, slave or replica is not ready. An address as `broker`
/// checks only that process, also if the name servers do not know it.
pub(super) async fn brokers(admin: &Admin, broker: Option<&str>, all: bool) -> Result<OutputTable> {
    let names = readiness::names_by_address(admin).await?;
    if let Some(address) = broker.filter(|broker| broker.contains(':')) {
        if let Some(problem) = readiness::problem(admin, address).await {
            bail!("{problem}");
        }
        return master_stats(admin, Some(names.get(address).map_or(address, String::as_str)), all).await;
    }
    let mut problems = Vec::new();
    for (address, name) in &names {
        if broker.is_none_or(|broker| broker == name.as_str()) {
            problems.extend(readiness::problem(admin, address).await);
        }
    }
    Ok(master_stats(admin, broker, all).await?.failures(problems))
}

/// A row for each broker. Stats that it does not report stay empty: Apache's brokers have none for half messages and pops. With
/// `all`, the broker's own groups count, too.
async fn master_stats(admin: &Admin, broker: Option<&str>, all: bool) -> Result<OutputTable> {
    let mut table = OutputTable::new(&[
        "broker",
        "lag",
        "in flight",
        "popped",
        "retries",
        "delayed",
        "timers",
        "timers late s",
        "pending half messages",
        "parked half messages",
        "dead letters",
        "not on disk",
        "disk used %",
        "disk free",
    ])
    .sizes(&["not on disk", "disk free"]);
    let mut warnings = Vec::new();
    for master in admin.masters_named(broker).await? {
        let runtime = admin.runtime(&master).await?;
        let stats = RuntimeStats(&runtime);
        warnings.extend(stats.warning().map(|warning| format!("{}: {warning}", master.name)));
        let consumed = by_group(admin.consume_stats(&master).await?, all);
        let (lag, in_flight) = consumed
            .iter()
            .fold((0, 0), |(lag, in_flight), (_, stats)| (lag + stats.lag(), in_flight + stats.in_flight()));
        let summaries = Box::pin(admin.group_summaries(slice::from_ref(&master))).await?;
        let dead: u64 = summaries.iter().map(|group| group.open_dead_letters).sum();
        let number = |name| Value::from(stats.number(name));
        let report = admin.drain_report(&master.name).await.ok();
        let remaining = |kind| Value::from(report.as_ref().map(|report| report.count(kind)));
        table.row([
            master.name.as_str().into(),
            lag.into(),
            in_flight.into(),
            number("popInFlightMessages"),
            remaining(RemainderKind::Retries),
            remaining(RemainderKind::Delayed),
            number("timerCongestNum"),
            number("timerReadBehind"),
            number("pendingHalfMessages"),
            number("parkedHalfMessages"),
            dead.into(),
            stats.bytes("remainHowManyDataToFlush").into(),
            stats.disk_used_percent().into(),
            stats.disk_bytes().map(|(_, free)| free).into(),
        ]);
    }
    if broker.is_none() {
        warnings.extend(missing_masters_warning(admin).await?);
    }
    Ok(table.remarks(warnings))
}

/// Returns a warning if a broker is left out because it has no master.
pub(super) async fn missing_masters_warning(admin: &Admin) -> Result<Option<String>> {
    let names = admin.brokers_without_master().await?.join(", ");
    Ok((!names.is_empty()).then(|| format!("incomplete: no master reports the stats of {names}")))
}

/// Rounds messages a second to two decimal places.
pub(super) fn rounded_rate(rate: f64) -> Value {
    ((rate * 100.0).round() / 100.0).into()
}

/// The consumption of each group in each topic. Without `all`, the brokers' own groups are left out.
fn by_group(consumed: BrokerConsumeStats, all: bool) -> Vec<(String, ConsumeStats)> {
    let groups = consumed.consume_stats_list.into_iter().flatten();
    let wanted = groups.filter(|(group, _)| all || !is_system_group(group));
    wanted.flat_map(|(group, topics)| topics.into_iter().map(move |stats| (group.clone(), stats))).collect()
}

/// A row for each group and topic with a lag or with messages in flight. With `all`, the other groups and the brokers' own are
/// included.
pub(super) async fn groups(admin: &Admin, all: bool) -> Result<OutputTable> {
    let lags = if all { admin.all_lags().await? } else { admin.lags(&[]).await? };
    let total: u64 = lags.iter().map(|lag| lag.messages).sum();
    let mut table = OutputTable::new(&["group", "topic", "lag", "in flight"]);
    for lag in lags.into_iter().filter(|lag| all || (lag.messages, lag.in_flight) != (0, 0)) {
        table.row([lag.group.into(), lag.topic.into(), lag.messages.into(), lag.in_flight.into()]);
    }
    let summary = if total == 0 { "no group is behind".to_owned() } else { format!("lag {total}") };
    Ok(table.remark(missing_masters_warning(admin).await?.unwrap_or(summary)))
}
