//! The output of `mq admin group rate`, `pause` and `resume`.

use anyhow::Result;
use mq_admin::Admin;
use mq_protocol::throttle::Pause;
use serde_json::Value;

use super::health;
use crate::output::{OutputTable, timestamp};

pub(super) async fn status(admin: &Admin, group: &str) -> Result<OutputTable> {
    let status = admin.group_rate(group).await?;
    let columns = ["group", "rate", "paused", "paused until", "lag", "drained in s"];
    let mut table = OutputTable::new(&columns).times(&["paused until"]);
    table.row([
        group.into(),
        status.rate.into(),
        status.pause.is_some().into(),
        if let Some(Pause::Until(end)) = status.pause { timestamp::format(end) } else { Value::Null },
        status.backlog.into(),
        status.drain_time.map(|time| time.as_secs()).into(),
    ]);
    let mut remark = match status.rate {
        None => format!("group {group} has no rate limit"),
        Some(rate) if status.has_unequal_rates => {
            format!("the rate differs between brokers; `mq admin group rate {group} {rate}` sets it on all")
        }
        Some(rate) => format!("group {group} is limited to {rate} messages a second"),
    };
    if !status.brokers_without_pause.is_empty() {
        let brokers = status.brokers_without_pause.join(", ");
        remark =
            format!("the pause is missing on {brokers}; repeat `mq admin group pause {group}`, or resume the group");
    } else if status.pause.is_some() {
        remark = format!("{remark}; it is paused, and `mq admin group resume {group}` ends the pause");
    }
    Ok(table.remark(health::missing_masters_warning(admin).await?.unwrap_or(remark)))
}
