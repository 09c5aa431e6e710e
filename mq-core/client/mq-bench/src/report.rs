//! The results of a run: text for people, JSON for programs.

use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::histogram::LatencyHistogram;

/// The longest name is "written to acknowledged".
const NAME_WIDTH: usize = 25;

#[derive(Debug, Serialize)]
pub struct BenchmarkReport {
    pub scenario: &'static str,
    pub address: String,
    pub topic: String,
    pub load: String,
    pub messages: u64,
    pub failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_error: Option<String>,
    pub seconds: f64,
    pub messages_per_second: f64,
    pub mib_per_second: f64,
    /// Names the two moments between which `latency_ms` is measured.
    pub latency_of: &'static str,
    pub latency_ms: Quantiles,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerResourceUsage>,
}

#[derive(Debug, Serialize)]
pub struct Quantiles {
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

#[derive(Debug, Serialize)]
pub struct ServerResourceUsage {
    pub cpu_us_per_message: f64,
    pub cpu_seconds: f64,
    pub anonymous_mib: f64,
}

impl Quantiles {
    /// All are 0 if nothing succeeded, because JSON has no NaN.
    pub(crate) fn new(latencies: &LatencyHistogram) -> Self {
        let at = |percent| if latencies.count() == 0 { 0.0 } else { latencies.percentile_ms(percent) };
        Self { p50: at(50.0), p99: at(99.0), p999: at(99.9), max: at(100.0) }
    }
}

impl BenchmarkReport {
    /// Returns NaN if no server process was measured.
    pub fn cpu_us_per_message(&self) -> f64 {
        self.server.as_ref().map_or(f64::NAN, |server| server.cpu_us_per_message)
    }

    /// Fails if the server rejected requests.
    pub fn check(&self) -> Result<()> {
        let why = self.first_error.as_deref().unwrap_or_default();
        ensure!(self.failed == 0, "{}: {} failed, the first with {why}", self.scenario, self.failed);
        Ok(())
    }
}

/// The lines for people; programs read the serialized form.
impl fmt::Display for BenchmarkReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:<NAME_WIDTH$}{} at {}, topic {}", "scenario", self.scenario, self.address, self.topic)?;
        let mut row = |name: &str, value: String| write!(out, "\n{name:<NAME_WIDTH$}{value}");
        row("load", self.load.clone())?;
        row("messages", format!("{} in {:.2} s, {} failed", self.messages, self.seconds, self.failed))?;
        if let Some(error) = &self.first_error {
            row("first failure", error.clone())?;
        }
        row("rate", format!("{:.0} messages/s, {:.1} MiB/s", self.messages_per_second, self.mib_per_second))?;
        let Quantiles { p50, p99, p999, max } = &self.latency_ms;
        row(self.latency_of, format!("p50 {p50:.3} ms, p99 {p99:.3} ms, p99.9 {p999:.3} ms, max {max:.3} ms"))?;
        if let Some(server) = &self.server {
            let total = format!("{:.2} s", server.cpu_seconds);
            let each = server.cpu_us_per_message;
            row("server CPU", if self.messages == 0 { total } else { format!("{each:.2} µs/message ({total})") })?;
            row("server memory", format!("{:.1} MiB anonymous", server.anonymous_mib))?;
        }
        Ok(())
    }
}
