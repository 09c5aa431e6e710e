//! The flags of `mq namesrv`, `mq broker` and `mq up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, RangedU64ValueParser, TypedValueParser};
use mq_broker::Host;
use mq_namesrv::ControllerConfig;

use super::security::ServerSecurityFlags;
use super::settings::{BrokerConfigOptions, data_path_parser};
use crate::store_directory::nodes::MAX_BROKERS;

/// RocketMQ's default ports.
pub(crate) const NAMESRV_PORT: u16 = 9876;
/// The console's port lies above those of five name servers, and below all ports that the system or a test picks.
pub(crate) const CONSOLE_PORT: u16 = 9886;

#[derive(Debug, Args)]
pub(crate) struct NamesrvOptions {
    /// The port to listen on; 0 means any free port.
    #[arg(long, default_value_t = NAMESRV_PORT)]
    pub(crate) port: u16,
    /// The address to listen on.
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: Host,
    /// The file that keeps the key-value configuration [default: in the directory of --controller, or else in memory only].
    #[arg(long, value_name = "FILE", value_parser = data_path_parser())]
    pub(crate) kv_config: Option<PathBuf>,
    /// Also run a node of the controller, which elects the masters of replica groups. It keeps its file in this directory.
    #[arg(long, value_name = "DIR", value_parser = data_path_parser())]
    pub(crate) controller: Option<PathBuf>,
    /// All name servers of the controller, this one included, `host:port` each, separated by `;` [default: this one alone].
    #[arg(long, value_name = "ADDRESSES", requires = "controller")]
    pub(crate) peers: Option<String>,
    /// The `host:port` at which peers and tools reach this name server [default: from --bind and --port].
    #[arg(long, value_name = "ADDRESS", requires = "controller")]
    pub(crate) advertise: Option<String>,
    /// How long a peer has to respond, in milliseconds. A new leader is elected after about twice this long without one.
    #[arg(long, value_name = "MS", default_value_t = ControllerConfig::DEFAULT_PEER_TIMEOUT_MS)]
    #[arg(requires = "controller", value_parser = clap::value_parser!(u64).range(50..=2000))]
    pub(crate) peer_timeout: u64,
    /// Serve metrics for Prometheus at this `IP:PORT`, such as 127.0.0.1:5558 [default: no metrics].
    #[arg(long, value_name = "ADDRESS", env = "MQ_METRICS")]
    pub(crate) metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Args)]
pub(crate) struct BrokerOptions {
    #[command(flatten)]
    pub(crate) store: BrokerConfigOptions,
    /// Name servers, `host:port` each, separated by `;`. Overrides namesrvAddr of broker.conf.
    #[arg(short, long, value_name = "ADDRESSES", env = "NAMESRV_ADDR")]
    pub(crate) namesrv: Option<String>,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Args)]
pub(crate) struct UpOptions {
    #[command(flatten)]
    pub(crate) store: BrokerConfigOptions,
    /// The name server's port; 0 means any free port.
    #[arg(long, default_value_t = NAMESRV_PORT)]
    pub(crate) namesrv_port: u16,
    /// With 3 or 5, start that many name servers and replicas as child processes. The name servers' ports count up by 1, and the
    /// replicas' by 10.
    #[arg(long, default_value = "1", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|count| count.parse::<usize>()))]
    pub(crate) nodes: usize,
    /// Start this many brokers as one cluster: broker-a, broker-b and so on. Each is a replica group of --nodes child processes.
    #[arg(long, default_value_t = 1, value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_BROKERS as u64))]
    pub(crate) brokers: usize,
    /// Also run a relay for the database at this URL, such as postgres://shop@localhost/shop or sqlite://shop.db, and create the
    /// checkback_* tables there. In production, run `mq relay` instead.
    #[arg(long, value_name = "URL")]
    pub(crate) database: Option<String>,
    #[command(flatten)]
    pub(crate) console: UpConsoleOptions,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Args)]
pub(crate) struct UpConsoleOptions {
    /// The console's port; 0 means any free port. If it is taken, the broker starts without a console.
    #[arg(long, default_value_t = CONSOLE_PORT)]
    pub(crate) console_port: u16,
    /// Start no console.
    #[arg(long, conflicts_with = "console_port")]
    pub(crate) no_console: bool,
}
