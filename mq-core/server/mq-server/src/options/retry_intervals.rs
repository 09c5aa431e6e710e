//! Reads and writes a group's retry intervals in the form of `--retry-intervals`, such as `10s,1m,5m`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use mq_protocol::body::RetryPolicy;
use serde_json::Value;

use super::time::parse_duration;

/// The last interval repeats, so a longer list is never needed.
const MAX_INTERVALS: usize = 64;
/// A handler cannot ask for a longer delay either.
const MAX_INTERVAL: Duration = Duration::from_secs(12 * 3600);

/// The delays before the first retry and the following ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetryIntervals(Vec<Duration>);

impl RetryIntervals {
    /// Returns `None` if the group has the default policy or an exponential one.
    pub(crate) fn from_policy(group_retry_policy: &Value) -> Option<Self> {
        RetryPolicy::from_json(group_retry_policy)?.intervals().map(Self)
    }

    pub(crate) fn to_policy(&self) -> Value {
        RetryPolicy::json_of_intervals(&self.0)
    }
}

impl FromStr for RetryIntervals {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("give at least one interval, such as 10s,1m,5m".into());
        }
        let intervals: Vec<Duration> = text.split(',').map(str::trim).map(parse_interval).collect::<Result<_, _>>()?;
        if intervals.len() > MAX_INTERVALS {
            return Err(format!(
                "give at most {MAX_INTERVALS} intervals, not {}; the last one repeats",
                intervals.len()
            ));
        }
        Ok(Self(intervals))
    }
}

impl fmt::Display for RetryIntervals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let intervals: Vec<String> = self.0.iter().copied().map(format_interval).collect();
        f.write_str(&intervals.join(","))
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).map_err(|_| format!("{text:?} is not a duration; write 90s, 30m or 2h"))?;
    if interval > MAX_INTERVAL {
        return Err(format!("an interval can be at most {}, not {text}", format_interval(MAX_INTERVAL)));
    }
    Ok(interval)
}

/// Uses the largest unit that is exact. Apache's tools can set milliseconds.
fn format_interval(interval: Duration) -> String {
    let millis = interval.as_millis();
    let units: [(u128, &str); 3] = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) =
        units.into_iter().find(|(size, _)| millis >= *size && millis.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", millis / size)
}
