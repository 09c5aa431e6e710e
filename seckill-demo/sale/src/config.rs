//! Command line and environment of the binary. Only `main` reads it.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use shop_platform::arguments::{ListenArgs, ReadinessProbeArgs};
use shop_platform::signature::Secret;

use crate::admission::AdmissionOptions;

/// The flash sale of the reference shop.
#[derive(Debug, Parser)]
#[command(name = "flash-sale", version)]
pub struct Cli {
    #[command(flatten)]
    pub log: shop_platform::process::LogOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a flash sale: create and open sales, accept buyers, and report the outcome of their purchases.
    Serve(ServeArgs),
    /// Exit with 0 if the service at this address is ready: a health check for containers.
    Ready(ReadinessProbeArgs),
}

#[derive(Debug, Args)]
pub struct ServeArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    /// The gate's Redis: a server or nodes of a cluster, separated by commas, or sentinels with `?sentinel_master=NAME`.
    /// `rediss://` uses TLS. The maxmemory-policy must be noeviction.
    #[arg(long, env = "REDIS_URL", default_value = "redis://127.0.0.1:6379")]
    pub redis_url: String,
    #[arg(long, env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    pub namesrv_addr: String,
    #[arg(long, env = "ORDER_SERVICE_URL", default_value = "http://127.0.0.1:8091")]
    pub order_service_url: String,
    /// The key that signs the sessions of users. All services of a shop share it.
    #[arg(long, env = "SESSION_KEY")]
    pub session_key: Secret,
    /// The token for managing sales. order-service must have the same one.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Secret,
    #[command(flatten)]
    pub admission: AdmissionArgs,
}

#[derive(Debug, Args)]
pub struct AdmissionArgs {
    /// The maximum number of hashes that a buyer computes for one ticket. A browser computes about a million in a second. 0 disables the proof.
    #[arg(long, env = "PROOF_DIFFICULTY", default_value_t = 1_000_000)]
    pub proof_difficulty: u32,
    /// For how many seconds nginx may cache the state of a sale, and that it is sold out.
    #[arg(long, env = "CACHE_SECONDS", default_value_t = 1)]
    pub cache_seconds: u64,
    /// The maximum number of requests of one user per second.
    #[arg(long, env = "REQUESTS_PER_USER", default_value = "10")]
    pub requests_per_user: NonZeroU32,
    /// The maximum number of requests from one address per second. Many people may share one.
    #[arg(long, env = "REQUESTS_PER_ADDRESS", default_value = "500")]
    pub requests_per_address: NonZeroU32,
    /// The address of a proxy whose X-Real-IP header names the client. Separate several by commas.
    #[arg(long, env = "PROXIES", value_delimiter = ',')]
    pub proxies: Vec<IpAddr>,
}

impl From<AdmissionArgs> for AdmissionOptions {
    fn from(args: AdmissionArgs) -> AdmissionOptions {
        AdmissionOptions {
            proof_difficulty: args.proof_difficulty,
            cache_ttl: Duration::from_secs(args.cache_seconds),
            per_user: args.requests_per_user,
            per_address: args.requests_per_address,
            proxies: args.proxies,
        }
    }
}
