//! `mq probe`: asks a server's `/livez` or `/readyz`, for images that have neither a shell nor curl.

use anyhow::{Context, Result, anyhow};
use clap::{Args, ValueEnum};
use mq_net::Probe;

#[derive(Debug, Args)]
pub(crate) struct ProbeOptions {
    #[arg(value_enum)]
    probe: ProbeName,
    /// The client port of a broker or a name server.
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:10911")]
    address: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProbeName {
    /// The process responds.
    Live,
    /// The server does its work. A replica leads or is in sync.
    Ready,
}

pub(crate) async fn run(options: &ProbeOptions) -> Result<()> {
    let address = &options.address;
    let probe = match options.probe {
        ProbeName::Live => Probe::Live,
        ProbeName::Ready => Probe::Ready,
    };
    let outcome = probe.send(address).await.with_context(|| format!("cannot probe {address}"))?;
    outcome.map_err(|reason| anyhow!("{address} is not ready: {reason}"))
}
