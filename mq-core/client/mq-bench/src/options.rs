//! The command line of the scenarios.

use std::time::Duration;

use clap::{Args, Subcommand};
use mq_client::SecurityOptions;

const DEFAULT_SECONDS: f64 = 10.0;
const DEFAULT_WARMUP_SECONDS: f64 = 1.0;

#[derive(Debug, Clone, Subcommand)]
pub enum Scenario {
    /// Sends messages and waits for each acknowledgement.
    Send(SendOptions),
    /// Sends half messages and commits or rolls back each; both requests are acknowledged.
    Txn(TxnOptions),
    /// Pulls what the topic's queues hold.
    Pull(PullOptions),
    /// Pops what the topic's queues hold, and acknowledges each pop; with --grpc, each message.
    Pop(PopOptions),
    /// Measures the time from send to delivery, at a fixed rate of sends.
    Latency(LatencyOptions),
    /// Connects gRPC consumers that wait on an empty topic; --pid shows what they cost.
    Idle(IdleOptions),
    /// Sends one message to each of many lite topics through gRPC; --pid shows what they cost.
    Lite(LiteOptions),
}

impl Scenario {
    /// Signs every request and connects with TLS as these options say. By default it does neither.
    #[must_use]
    pub fn security(mut self, security: SecurityOptions) -> Self {
        self.target_mut().security = security;
        self
    }

    pub fn target_mut(&mut self) -> &mut TargetOptions {
        match self {
            Self::Send(options) => &mut options.target,
            Self::Txn(options) => &mut options.target,
            Self::Pull(options) => &mut options.backlog.target,
            Self::Pop(options) => &mut options.backlog.target,
            Self::Latency(options) => &mut options.target,
            Self::Idle(options) => &mut options.target,
            Self::Lite(options) => &mut options.target,
        }
    }
}

#[derive(Debug, Clone, Args)]
pub struct TargetOptions {
    /// The broker's address.
    #[arg(long, default_value = "127.0.0.1:10911", conflicts_with = "namesrv")]
    pub addr: String,
    /// Query this name server for the broker (the first that serves the topic) and for its queues.
    #[arg(long, value_name = "ADDRESS")]
    pub namesrv: Option<String>,
    /// The topic stays for later runs. Its messages block a drain until `mq admin topic delete`.
    #[arg(long, default_value = "mq-bench")]
    pub topic: String,
    /// Queues of the topic, when no name server is given; a new topic gets as many.
    #[arg(long, default_value_t = 4)]
    pub queues: u32,
    /// Report CPU time per message and anonymous memory of this local server process; may be given several times.
    #[arg(long)]
    pub pid: Vec<u32>,
    #[arg(skip)]
    pub security: SecurityOptions,
}

#[derive(Debug, Clone, Args)]
pub struct RunLength {
    /// How long to measure [default: 10, unless --count is given].
    #[arg(long)]
    pub seconds: Option<f64>,
    /// Stop after this many messages; those of the warm-up are not counted.
    #[arg(long)]
    pub count: Option<u64>,
    /// Seconds of load before measuring begins [default: 1, or 0 with --count].
    #[arg(long)]
    pub warmup: Option<f64>,
}

impl RunLength {
    pub(crate) fn duration(&self) -> Duration {
        match (self.seconds, self.count) {
            (Some(seconds), _) => Duration::from_secs_f64(seconds),
            (None, Some(_)) => Duration::MAX,
            (None, None) => Duration::from_secs_f64(DEFAULT_SECONDS),
        }
    }

    pub(crate) fn warmup(&self) -> Duration {
        let default = if self.count.is_some() { 0.0 } else { DEFAULT_WARMUP_SECONDS };
        Duration::from_secs_f64(self.warmup.unwrap_or(default).max(0.0))
    }
}

#[derive(Debug, Clone, Args)]
pub struct LoadOptions {
    #[arg(long, default_value_t = 4)]
    pub connections: usize,
    /// Requests in flight on each connection.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub in_flight: u32,
    /// Body bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
}

#[derive(Debug, Clone, Args)]
pub struct SendOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub load: LoadOptions,
    /// Messages in one request.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub batch: u32,
    /// Spread the sends over this many topics of one queue each; their names are --topic and a number.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub topics: u32,
    /// Give each message a body of random bytes, which no compression shrinks.
    #[arg(long, conflicts_with = "batch")]
    pub random_bodies: bool,
    #[command(flatten)]
    pub run_length: RunLength,
}

#[derive(Debug, Clone, Args)]
pub struct TxnOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub load: LoadOptions,
    /// The part of the transactions that is rolled back, 0 to 1.
    #[arg(long, default_value_t = 0.0)]
    pub rollback: f64,
    #[command(flatten)]
    pub run_length: RunLength,
}

// Not a doc comment, because clap would print it: the topic that a scenario reads, and for how long.
#[derive(Debug, Clone, Args)]
pub struct BacklogOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    /// Read the topic repeatedly for this long (each pop round as a new group) [default: read it once].
    #[arg(long)]
    pub seconds: Option<f64>,
    /// Stop after this many messages.
    #[arg(long)]
    pub count: Option<u64>,
}

impl BacklogOptions {
    /// Without --seconds and --count the readers end by themselves, however long they take.
    pub(crate) fn run_length(&self) -> RunLength {
        RunLength { seconds: self.seconds, count: self.count.or(Some(u64::MAX)), warmup: Some(0.0) }
    }
}

#[derive(Debug, Clone, Args)]
pub struct PullOptions {
    #[command(flatten)]
    pub backlog: BacklogOptions,
    /// Messages of one pull.
    #[arg(long, default_value_t = 32)]
    pub batch: i32,
}

#[derive(Debug, Clone, Args)]
pub struct PopOptions {
    #[command(flatten)]
    pub backlog: BacklogOptions,
    /// Messages of one pop.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(i32).range(1..=32))]
    pub batch: i32,
    /// Do not delete the consumer groups of this run at its end.
    #[arg(long)]
    pub keep_groups: bool,
}

#[derive(Debug, Clone, Args)]
pub struct LatencyOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    /// Messages a second.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub rate: u64,
    /// Body bytes.
    #[arg(long, default_value_t = 256)]
    pub size: usize,
    #[command(flatten)]
    pub run_length: RunLength,
}

#[derive(Debug, Clone, Args)]
pub struct IdleOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    /// Consumers, each with a connection of its own.
    #[arg(long, default_value_t = 2000)]
    pub consumers: usize,
    /// How long they wait after the last one has connected.
    #[arg(long, default_value_t = DEFAULT_SECONDS)]
    pub seconds: f64,
}

#[derive(Debug, Clone, Args)]
pub struct LiteOptions {
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub load: LoadOptions,
    /// Lite topics below the parent topic.
    #[arg(long, default_value_t = 100_000)]
    pub lite_topics: u64,
}
