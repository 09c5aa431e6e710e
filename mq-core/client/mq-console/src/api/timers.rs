//! The page of delays and timers: what is due when. Only Checkback's broker reports that.

use axum::Json;
use axum::extract::{Extension, Query};
use mq_protocol::body::{DelayLevelBacklog, DueMessage, DueTimeBucket, ScheduledMessageSummary, TopicTimerCount};
use schemars::JsonSchema;
use serde::Serialize;

use super::BrokerQuery;
use crate::console::Console;
use crate::problem::ApiResult;
use crate::tables::Table;

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TimerOverview {
    at: i64,
    broker: String,
    /// The names of all masters.
    brokers: Vec<String>,
    /// For how long the oldest timer has been overdue.
    late_seconds: u64,
    /// Timers by the time that is left.
    ranges: Table<DueTimeBucket>,
    /// The 50 topics with the most timers.
    topics: Table<TopicTimerCount>,
    /// Messages with a delay level. Retries wait there, too.
    levels: Table<DelayLevelBacklog>,
    /// The first 50 messages of timers and delay levels.
    next: Table<DueMessage>,
}

pub(crate) async fn timers(
    Extension(console): Extension<Console>,
    Query(choice): Query<BrokerQuery>,
) -> ApiResult<TimerOverview> {
    let (master, brokers) = console.choose_master(choice.broker.as_deref()).await?;
    let ScheduledMessageSummary { late_seconds, ranges, topics, levels, next } = console.admin.due(&master).await?;
    let command = console.lines.admin("broker timers").option("broker", &master.name).end();
    Ok(Json(TimerOverview {
        at: mq_client::now().0,
        broker: master.name,
        brokers,
        late_seconds,
        ranges: Table { rows: ranges, command: command.clone() },
        topics: Table { rows: topics, command: command.clone() },
        levels: Table { rows: levels, command: command.clone() },
        next: Table { rows: next, command },
    }))
}
