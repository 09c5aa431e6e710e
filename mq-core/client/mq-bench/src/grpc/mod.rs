//! The scenarios through RocketMQ 5's gRPC protocol. They keep to what the official clients do, because Apache's proxy
//! serves nothing else: topics have a type, a client sends its settings first, and every call has a deadline.

mod client;
mod consumer;
mod producer;
mod setup;

use anyhow::{Result, bail};
use futures_util::future::LocalBoxFuture;

use crate::options::Scenario;
use crate::report::BenchmarkReport;

impl Scenario {
    /// Runs the scenario through gRPC at `address`, or else at the broker's own address. Topics and groups are created
    /// through the broker's remoting port in both cases.
    pub fn run_grpc<'a>(&'a self, address: Option<&'a str>) -> LocalBoxFuture<'a, Result<BenchmarkReport>> {
        match self {
            Self::Send(options) => Box::pin(producer::send(options, address)),
            Self::Txn(options) => Box::pin(producer::txn(options, address)),
            Self::Lite(options) => Box::pin(producer::lite(options, address)),
            Self::Pop(options) => Box::pin(consumer::receive(options, address)),
            Self::Idle(options) => Box::pin(consumer::idle(options, address)),
            Self::Pull(_) | Self::Latency(_) => Box::pin(async {
                bail!("gRPC clients do not pull, so `pull` and `latency` need remoting; `pop` measures their receives")
            }),
        }
    }
}
