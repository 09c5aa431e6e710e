//! Command line and environment of the binary.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use seckill_demo::stack::database::DatabaseKind;

use crate::soak;

/// The benchmark and the soak test of the reference shop.
#[derive(Debug, Parser)]
#[command(name = "shop-lab", version)]
pub struct Cli {
    #[command(flatten)]
    pub log: shop_platform::process::LogOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Put load on the whole shop, kill its processes at random, and compare the tables of all services at the end.
    Soak(SoakArgs),
    /// Measure how many orders a second the whole shop completes on PostgreSQL.
    Bench(BenchArgs),
}

#[derive(Debug, Args)]
pub struct BenchArgs {
    /// How many orders are measured.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub orders: u64,
}

#[derive(Debug, Args)]
pub struct SoakArgs {
    /// How long there is load. Fractions such as 0.5 are allowed.
    #[arg(long, default_value = "30", value_parser = soak::command::minutes)]
    pub minutes: f64,
    /// End the load early, when standard input is closed.
    #[arg(long)]
    pub until_eof: bool,
    /// Use the brokers of this name server, which the soak does not kill. They must have no messages of another shop.
    #[arg(long, value_name = "IP:PORT")]
    pub name_server: Option<SocketAddr>,
    /// Decides what buyers do and what is killed when. Default: a random one, which is printed.
    #[arg(long)]
    pub seed: Option<u64>,
    /// How long the shop may take to settle once the load has ended.
    #[arg(long, default_value = "5", value_name = "MINUTES", value_parser = soak::command::minutes)]
    pub settle_minutes: f64,
    /// Where the services keep their tables. The soak kills the MariaDB server, too.
    #[arg(long, value_enum, default_value_t = DatabaseKind::Mariadb)]
    pub database: DatabaseKind,
    /// Keep the tables and the log in this directory. Default: remove them after a success.
    #[arg(long)]
    pub data: Option<PathBuf>,
}
