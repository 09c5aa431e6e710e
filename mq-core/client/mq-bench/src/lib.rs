//! The load generator of `mq bench`. It measures any broker that speaks RocketMQ's remoting protocol or its gRPC protocol.
//!
//! It has one thread and raw pipelined connections, because it shares the machine with the broker. The warm-up and the time
//! after the end are not counted. This crate starts no server: `mq-benchmarks` does.
//!
//! All benchmarks of the workspace measure and report with `statistics`, `histogram`, `usage`, `table` and `measurement`.

mod connection;
mod counters;
mod frames;
mod grpc;
pub mod histogram;
mod latency;
pub mod measurement;
pub mod options;
mod pacer;
mod pop;
mod producer;
mod pull;
pub mod report;
mod run;
pub mod statistics;
pub mod table;
mod target;
pub mod usage;

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use tokio::task::LocalSet;

use options::Scenario;
use report::BenchmarkReport;

/// Runs a scenario on the calling thread.
pub fn block_on<T>(load: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    LocalSet::new().block_on(&runtime, load)
}

impl Scenario {
    /// Runs the scenario to its end, on the runtime of [`block_on`]. It uses remoting if the scenario exists there.
    ///
    /// The future is boxed so that this crate compiles the load, because its caller may not be optimised.
    pub fn run(&self) -> LocalBoxFuture<'_, Result<BenchmarkReport>> {
        Box::pin(async move {
            match self {
                Self::Send(options) => producer::send(options).await,
                Self::Txn(options) => producer::txn(options).await,
                Self::Pull(options) => pull::pull(options).await,
                Self::Pop(options) => pop::pop(options).await,
                Self::Latency(options) => latency::latency(options).await,
                Self::Idle(_) | Self::Lite(_) => self.run_grpc(None).await,
            }
        })
    }
}

#[must_use]
pub fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
