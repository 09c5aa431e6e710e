//! Command line and environment of the binary. Only `main` reads it.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use shop_platform::arguments::{GatewayArgs, ListenArgs, ReadinessProbeArgs};
use shop_platform::signature::Secret;
use shop_simulators::command::SimulatorCommand;

use crate::faults::Fault;
use crate::replay::ShopVariant;
use crate::stack::programs::{NAME_SERVER_PORT, PROXY_PORT, loopback};
use crate::stack::up::BrokerNodeCount;
use crate::stack::walk;

/// Starts the reference shop, injects faults into it, and replays crashes.
#[derive(Debug, Parser)]
#[command(name = "seckill-demo", version)]
pub struct Cli {
    #[command(flatten)]
    pub log: shop_platform::process::LogOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Read an ALTCHA challenge from standard input, solve it and print the proof, as the widget of a browser does.
    Solve,
    /// Start the whole shop on this machine: redis, broker, orders, gateway, red packets, flash sale.
    Up(UpArgs),
    /// Break a part of the running demo, and see what becomes of an order or a sale. Without a name: list all faults.
    Fault(FaultArgs),
    /// Prepare a shop whose services are started one by one, as containers are.
    #[command(subcommand)]
    Prepare(PrepareCommand),
    /// Try the workflows of a new shop that runs with the usual ports and the demo's secrets, and print the results.
    Walk(WalkArgs),
    /// Kill real processes at crash points, and show which messages are lost or reordered.
    Replay(ReplayArgs),
    #[command(flatten)]
    Simulator(SimulatorCommand),
    /// Exit with 0 if the simulator at this address is ready: a health check for containers.
    Ready(ReadinessProbeArgs),
    /// The order service of the replay's rivals.
    #[command(hide = true)]
    RivalOrders(RivalArgs),
    /// The consumer of the replay's rivals.
    #[command(hide = true)]
    RivalRedPackets(RivalArgs),
}

#[derive(Debug, Args)]
pub struct UpArgs {
    /// The URL of a running Redis. Default: start redis-server.
    #[arg(long, env = "REDIS_URL")]
    pub redis_url: Option<String>,
    /// The directory for all files. Default: a temporary directory that is removed at the end.
    #[arg(long)]
    pub data: Option<PathBuf>,
    /// Try every journey, print the results and stop everything. The exit status is 0 only if all succeeded.
    #[arg(long)]
    pub check: bool,
    /// Try the journeys on the brokers of this name server, and leave out the faults. The brokers must
    /// have no messages of another shop.
    #[arg(long, value_name = "IP:PORT", requires = "check")]
    pub name_server: Option<SocketAddr>,
    /// How many processes the broker has.
    #[arg(long, default_value = "1", conflicts_with = "name_server")]
    pub nodes: BrokerNodeCount,
    /// How many brokers share the topics, up to 5. Each has one node, without replicas.
    #[arg(long, default_value_t = 1, conflicts_with_all = ["name_server", "nodes"])]
    pub brokers: usize,
    /// A setting for the broker's broker.conf. It may be given several times.
    #[arg(long = "broker-set", value_name = "KEY=VALUE", conflicts_with = "name_server")]
    pub broker_settings: Vec<String>,
    /// Let the services publish through the outbox instead of half messages. The flash sale's gate keeps its half messages.
    #[arg(long)]
    pub outbox: bool,
    /// Serve the pages and the console on all addresses, as a container's published ports need it. Every visitor gets the
    /// operator's token and can kill the shop's processes.
    #[arg(long)]
    pub insecure: bool,
    #[command(flatten)]
    pub walk: WalkArgs,
}

#[derive(Debug, Args)]
pub struct FaultArgs {
    pub name: Option<Fault>,
    /// The demo's address.
    #[arg(long, default_value_t = loopback(PROXY_PORT))]
    pub at: SocketAddr,
}

#[derive(Debug, Args)]
pub struct WalkArgs {
    /// How many buyers come to the flash sale. One of 20 gets a unit.
    #[arg(long, default_value_t = walk::BUYERS)]
    pub buyers: usize,
}

#[derive(Debug, Subcommand)]
pub enum PrepareCommand {
    /// Create the topics, so that consumers which start later are ready for the first message of each.
    Topics {
        #[arg(long, env = "NAMESRV_ADDR", default_value_t = loopback(NAME_SERVER_PORT))]
        namesrv_addr: SocketAddr,
        /// Also limit the orders of flash sales to this rate, unless they have a rate.
        #[arg(long)]
        orders_per_second: Option<u32>,
    },
    /// Add the demo's products to the shop, unless it has them.
    Products {
        /// The address of the order service.
        #[arg(long, default_value = "127.0.0.1:8091")]
        orders: SocketAddr,
        #[arg(long, env = "ADMIN_TOKEN")]
        admin_token: Secret,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ReplayScenario {
    /// Crash at every point where a paid order's red packet can be lost, and count the losses.
    PaidNoRedPacket,
    /// Lose the verdict of one payment, refund it, and show each step. --points and --orders do not apply.
    RefundedBeforePaid,
}

#[derive(Debug, Args)]
pub struct ReplayArgs {
    pub scenario: ReplayScenario,
    /// Print one JSON document instead of a table.
    #[arg(long)]
    pub json: bool,
    /// Run only these points: producer, broker, master, consumer, or a part of a point's name. Separate several by commas.
    #[arg(long, value_delimiter = ',')]
    pub points: Vec<String>,
    /// The number of paid orders in each case. The second one crashes.
    #[arg(long, default_value_t = 3)]
    pub orders: usize,
    /// Keep every case's files and log in this directory. Default: remove them after a success.
    #[arg(long)]
    pub data: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct RivalArgs {
    #[arg(long)]
    pub variant: ShopVariant,
    #[command(flatten)]
    pub gateway: GatewayArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[arg(long, env = "DATABASE_URL")]
    pub database_url: String,
    #[arg(long, env = "NAMESRV_ADDR")]
    pub namesrv_addr: String,
}
