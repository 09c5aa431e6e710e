//! One measurement: warm-up, measured time, the last responses, and the report.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

use crate::counters::LoadCounters;
use crate::histogram::LatencyHistogram;
use crate::options::{RunLength, TargetOptions};
use crate::report::{BenchmarkReport, Quantiles, ServerResourceUsage};
use crate::target::TargetTopic;
use crate::usage;

/// How long the last responses and deliveries may take after the end.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first response on each connection may take.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Tasks that put load on the server, usually one for each connection.
pub(crate) type WorkerSet = JoinSet<Result<()>>;

pub(crate) struct BenchmarkRun {
    pub(crate) scenario: &'static str,
    pub(crate) destination: TargetTopic,
    pub(crate) counters: Rc<LoadCounters>,
    pids: Vec<u32>,
    warmup: Duration,
    duration: Duration,
}

pub(crate) struct MeasuredInterval {
    seconds: f64,
    cpu: Duration,
}

impl BenchmarkRun {
    pub(crate) async fn new(scenario: &'static str, target: &TargetOptions, run_length: &RunLength) -> Result<Self> {
        Ok(Self {
            scenario,
            destination: target.resolve().await?,
            counters: Rc::new(LoadCounters::new(run_length.count)),
            pids: target.pid.clone(),
            warmup: run_length.warmup(),
            duration: run_length.duration(),
        })
    }

    /// Measures workers that stop by themselves once the run is finished.
    pub(crate) async fn finish(
        &self,
        mut workers: WorkerSet,
        load: String,
        latency_of: &'static str,
    ) -> Result<BenchmarkReport> {
        let measured = self.measure(&mut workers, || ()).await?;
        self.counters.end();
        // Requests that still have no response after this time are abandoned.
        tokio::time::timeout(DRAIN_TIMEOUT, all_ended(&mut workers)).await.unwrap_or(Ok(()))?;
        self.report(load, &measured, latency_of, &self.counters.latency())
    }

    /// Warms up, calls `begun`, and measures until the time is over, the count is reached or the workers have ended.
    pub(crate) async fn measure(&self, workers: &mut WorkerSet, begun: impl FnOnce()) -> Result<MeasuredInterval> {
        if !self.warmup.is_zero() {
            tokio::select! {
                ready = self.warm_up() => ready?,
                ended = all_ended(workers) => ended?,
            }
        }
        let cpu_before = usage::cpu(&self.pids)?;
        let began = Instant::now();
        self.counters.begin();
        begun();
        tokio::select! {
            () = tokio::time::sleep(self.duration) => {}
            () = self.counters.count_reached() => {}
            ended = all_ended(workers) => ended?,
        }
        let seconds = began.elapsed().as_secs_f64();
        let cpu = usage::cpu(&self.pids)?.saturating_sub(cpu_before);
        Ok(MeasuredInterval { seconds, cpu })
    }

    /// The warm-up begins once every connection has had a response, because a thousand connections take a while to
    /// open.
    async fn warm_up(&self) -> Result<()> {
        let has_responses = tokio::time::timeout(FIRST_RESPONSE_TIMEOUT, self.counters.all_responded()).await.is_ok();
        ensure!(
            has_responses,
            "{} connections had no response within {FIRST_RESPONSE_TIMEOUT:?}",
            self.counters.awaiting_response()
        );
        tokio::time::sleep(self.warmup).await;
        Ok(())
    }

    pub(crate) fn report(
        &self,
        load: String,
        measured: &MeasuredInterval,
        latency_of: &'static str,
        latency: &LatencyHistogram,
    ) -> Result<BenchmarkReport> {
        let messages = self.counters.done();
        let (failed, first_error) = self.counters.failures();
        Ok(BenchmarkReport {
            scenario: self.scenario,
            address: self.destination.address.clone(),
            topic: self.destination.topic.clone(),
            load,
            messages,
            failed,
            first_error,
            seconds: measured.seconds,
            messages_per_second: messages as f64 / measured.seconds,
            mib_per_second: self.counters.bytes() as f64 / measured.seconds / f64::from(1 << 20),
            latency_of,
            latency_ms: Quantiles::new(latency),
            server: self.server_cost(measured.cpu, messages)?,
        })
    }

    fn server_cost(&self, cpu: Duration, messages: u64) -> Result<Option<ServerResourceUsage>> {
        if self.pids.is_empty() {
            return Ok(None);
        }
        Ok(Some(ServerResourceUsage {
            cpu_us_per_message: cpu.as_secs_f64() * 1e6 / messages.max(1) as f64,
            cpu_seconds: cpu.as_secs_f64(),
            anonymous_mib: usage::anonymous_mib(&self.pids)?,
        }))
    }
}

/// Returns once all workers have ended, or with the error of the first that failed.
async fn all_ended(workers: &mut WorkerSet) -> Result<()> {
    while let Some(ended) = workers.join_next().await {
        ended.context("a worker panicked")??;
    }
    Ok(())
}
