//! The last hour of rates and lag: our own code GET_TIME_SERIES (7018).

use serde::{Deserialize, Serialize};

/// The time between two samples. A sample's time is a multiple of it, so that those of several brokers can be added.
pub const TIME_SERIES_STEP_MS: i64 = 30_000;
/// How long a broker keeps a sample.
pub const TIME_SERIES_SPAN_MS: i64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TimeSeriesKind {
    Broker,
    Topic,
    Group,
}

/// The body of the request. The response is a list of [`TimeSeriesSample`], oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeSeriesSubject {
    pub kind: TimeSeriesKind,
    /// The name of the topic or group. It is empty for the broker.
    #[serde(default)]
    pub name: String,
}

impl TimeSeriesSubject {
    #[must_use]
    pub fn broker() -> Self {
        Self { kind: TimeSeriesKind::Broker, name: String::new() }
    }

    #[must_use]
    pub fn topic(name: &str) -> Self {
        Self { kind: TimeSeriesKind::Topic, name: name.to_owned() }
    }

    #[must_use]
    pub fn group(name: &str) -> Self {
        Self { kind: TimeSeriesKind::Group, name: name.to_owned() }
    }
}

/// The average rates since the previous sample, and the lag at this time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TimeSeriesSample {
    pub at: i64,
    /// For a group, the rate of the topics that it reads.
    pub in_per_second: f64,
    pub out_per_second: f64,
    /// For a broker or a topic, the sum of its groups.
    pub lag: u64,
}
