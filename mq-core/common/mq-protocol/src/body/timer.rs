//! The number of delayed messages per topic: `config/timermetrics`, and the response to 61.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DataVersion;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TimerMetrics {
    pub data_version: DataVersion,
    pub timing_count: BTreeMap<String, TimerMetric>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TimerMetric {
    pub count: i64,
    /// Time of the last change, in Unix milliseconds.
    pub time_stamp: i64,
}
