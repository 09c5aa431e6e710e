//! `mq explain`: shows what happened to a business key's messages. `mq-admin` gathers the steps, and `timeline` formats them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::explain::{Explanation, PendingStep, Stage};
use mq_protocol::ids::UnixMillis;
use tokio::time::{Instant, sleep};

use crate::options::connection::CommonOptions;
use crate::options::time::parse_time;
use crate::output::{self, OutputTable, timeline, timestamp};

/// How often `--wait` polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct ExplainOptions {
    #[command(flatten)]
    common: CommonOptions,
    #[command(flatten)]
    key: MessageKeyArgument,
    /// Only messages of this topic [default: all topics but the system's].
    #[arg(long)]
    topic: Option<String>,
    /// Only messages since this time, such as 12h (ago) or "2026-11-21 12:00:00" [default: all, including the archive].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<UnixMillis>,
    /// Wait up to SECONDS until no step waits or is missing, then print the result. A timer that is due later does not count.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=86_400))]
    wait: u64,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct MessageKeyArgument {
    /// The business key: one of the messages' KEYS, such as an order number, or a unique key. The newest 32 messages of each topic
    /// and broker are shown.
    ///
    /// The search needs messageIndexEnable, and covers what your access list allows. Connected relays search the oldest
    /// 100,000 rows of each outbox for at most two seconds. A connected Rust consumer, or else a relay of its database,
    /// reports on the inbox. Without either, a skipped message looks like one that was handled.
    ///
    /// The broker does not record when a group consumes a message, so a delivery without a trace has the earliest
    /// possible time. A broker forgets past checks when it restarts, except those of parked messages. Apache's broker
    /// reports neither checks nor verdicts.
    ///
    /// The exit status is 0 even if a step is missing. It is 1 for an unknown key, and if a broker or the archive
    /// cannot be searched.
    #[arg(value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    positional: Option<String>,
    /// The business key, if it begins with a dash.
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new(), allow_hyphen_values = true)]
    key: Option<String>,
}

/// Succeeds even if steps are missing, because reporting them is the command's purpose. Fails like `grep` if no message has the key.
/// It also fails if a broker or the archive could not be searched.
pub(crate) async fn run(options: &ExplainOptions) -> Result<OutputTable> {
    let admin = options.common.connect().await?;
    if let Some(topic) = &options.topic {
        admin.route(topic).await.map_err(|error| options.common.with_hint(error.into()))?;
    }
    let MessageKeyArgument { positional, key } = &options.key;
    let key = positional.as_ref().or(key.as_ref()).context("a key is required")?;
    let deadline = Instant::now() + Duration::from_secs(options.wait);
    let since = options.since.unwrap_or(UnixMillis(0));
    let explanation = loop {
        let result = admin.explain_since(key, options.topic.as_deref(), since).await;
        let explanation = result.map_err(|error| options.common.with_hint(error.into()))?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || is_settled(&explanation, timestamp::now(), time_left) {
            break explanation;
        }
        sleep(POLL_INTERVAL).await;
    };
    let text = timeline::render(&explanation, output::width());
    Ok(OutputTable::report(text, serde_json::to_value(&explanation)?).with_outcome(outcome(&explanation)))
}

/// Returns true if nothing is missing, and only timers remain that are not due within `time_left`.
fn is_settled(explanation: &Explanation, now: UnixMillis, time_left: Duration) -> bool {
    let is_due_later =
        |step: &PendingStep| step.is_scheduled() && step.due.is_some_and(|due| due.since(now) > time_left);
    explanation.missing.is_empty() && explanation.waiting.iter().all(is_due_later)
}

fn outcome(Explanation { key, timeline, missing, .. }: &Explanation) -> Result<()> {
    let is_complete = missing.iter().all(|step| step.stage != Stage::Search);
    ensure!(
        is_complete,
        "the explanation of {key} is incomplete, because a broker or the archive could not be searched"
    );
    ensure!(!timeline.is_empty(), "nothing is known of {key}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ignores_only_timers_that_are_due_after_it() {
        for (stage, due_ms, expected) in [
            (Stage::Delayed, Some(31_000), true),
            (Stage::Delayed, Some(29_000), false),
            (Stage::Delayed, None, false),
            (Stage::Delivery, Some(31_000), false),
        ] {
            let step = PendingStep { stage, message: String::new(), what: String::new(), due: due_ms.map(UnixMillis) };
            let explanation = Explanation { waiting: vec![step], ..Explanation::default() };
            let settled = is_settled(&explanation, UnixMillis(0), Duration::from_secs(30));
            assert_eq!(settled, expected, "{stage:?} at {due_ms:?}");
        }
    }
}
