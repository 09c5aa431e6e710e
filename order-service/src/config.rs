//! Command line and environment of the binary's processes. Only `main` reads it.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use shop_platform::access::AccessControl;
use shop_platform::arguments::{ListenArgs, ReadinessProbeArgs};
use shop_platform::clock::Clock;
use shop_platform::publisher::CheckbackOptions;
use shop_platform::signature::Secret;

use crate::orders::users::PresetUser;
use crate::schemas::ServiceName;

/// Orders, payments and red packets of the reference shop.
#[derive(Debug, Parser)]
#[command(name = "order-service", version)]
pub struct Cli {
    #[command(flatten)]
    pub log: shop_platform::process::LogOptions,
    #[command(subcommand)]
    pub command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// Orders and payments, and the orders of flash sales.
    Serve(ServeArgs),
    /// Red packets: gifts of money that paid orders earn and friends open, and the wallets of their finders.
    RedPackets(RedPacketsArgs),
    /// Packs paid orders and hands their parcels to the carrier.
    Logistics(LogisticsArgs),
    /// Notifies buyers of their orders' progress by SMS and push message.
    Notifications(NotificationsArgs),
    /// The points that users have for their orders.
    Points(PointsArgs),
    /// Follows the orders' database and reports daily sales.
    Analytics(AnalyticsArgs),
    /// Creates or updates the tables of a service, so that the service can run as a user without CREATE.
    Migrate(MigrateArgs),
    /// Publishes a service's messages since a time again, after a restore of the broker. It is safe to run twice.
    Republish(RepublishArgs),
    /// Exits with 0 if the process at this address is ready: a health check for containers.
    Ready(ReadinessProbeArgs),
}

#[derive(Debug, Args)]
pub struct MigrateArgs {
    pub service: ServiceName,
    /// The service's database, with a user who may create tables.
    #[arg(long, env = "DATABASE_URL")]
    pub database_url: String,
}

#[derive(Debug, Args)]
pub struct RepublishArgs {
    pub service: PublishingService,
    /// Publish what has changed at this time or later, such as 2026-11-21T12:00:00Z.
    #[arg(long, value_name = "TIME")]
    pub since: jiff::Timestamp,
    /// The service's database.
    #[arg(long, env = "DATABASE_URL")]
    pub database_url: String,
    #[arg(long, env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    pub namesrv_addr: String,
    /// The time in seconds after which an unpaid order is closed, as for `serve`.
    #[arg(long, env = "CLOSE_AFTER_SECONDS", default_value = "1800", value_parser = clap::value_parser!(u64).range(1..=259_200))]
    pub close_after_seconds: u64,
}

/// A service that publishes messages with its transactions.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PublishingService {
    Orders,
    Logistics,
}

/// How a service knows its callers.
#[derive(Debug, Args)]
pub struct AccessArgs {
    /// The key that signs the sessions of users. All services of a shop share it.
    #[arg(long, env = "SESSION_KEY")]
    pub session_key: Secret,
    /// The token of operators and of other services. Without one, nobody has their rights.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Option<Secret>,
}

impl AccessArgs {
    pub fn access(self) -> Arc<AccessControl> {
        AccessControl::new(Clock::system(), self.session_key, self.admin_token)
    }
}

/// Settings of a service that users call, and that takes part in the shop's messages.
#[derive(Debug, Args)]
pub struct CommonServiceArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub access: AccessArgs,
    #[arg(long, env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    pub namesrv_addr: String,
}

#[derive(Debug, Args)]
pub struct ServeArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://orders.db?mode=rwc")]
    pub database_url: String,
    /// The payment gateway's URL.
    #[arg(long, env = "GATEWAY_URL", default_value = "http://127.0.0.1:8082")]
    pub gateway_url: String,
    /// The key shared with the gateway.
    #[arg(long, env = "GATEWAY_SECRET")]
    pub gateway_secret: Secret,
    /// The URL for the gateway's callbacks. Default: this service's own.
    #[arg(long, env = "CALLBACK_URL")]
    pub callback_url: Option<String>,
    /// Users to create at the start if they are missing: `name:password`, separated by commas.
    #[arg(long, env = "PRESET_USERS", value_delimiter = ',')]
    pub preset_users: Vec<PresetUser>,
    /// The time in seconds after which an unpaid order is closed.
    #[arg(long, env = "CLOSE_AFTER_SECONDS", default_value = "1800", value_parser = clap::value_parser!(u64).range(1..=259_200))]
    pub close_after_seconds: u64,
    #[command(flatten)]
    pub checks: CheckbackArgs,
}

/// Settings of a service that publishes messages with its transactions.
#[derive(Debug, Args)]
pub struct CheckbackArgs {
    /// The broker's `transactionCheckInterval` in milliseconds.
    #[arg(long, env = "CHECK_INTERVAL_MS", default_value = "30000")]
    pub check_interval_ms: u64,
    /// The age in milliseconds from which a checkback may roll back a transaction that wrote nothing.
    #[arg(long, env = "TRANSACTION_DEADLINE_MS", default_value = "60000")]
    pub transaction_deadline_ms: u64,
}

impl From<CheckbackArgs> for CheckbackOptions {
    fn from(args: CheckbackArgs) -> CheckbackOptions {
        let interval = Duration::from_millis(args.check_interval_ms);
        CheckbackOptions { interval, deadline: Duration::from_millis(args.transaction_deadline_ms) }
    }
}

#[derive(Debug, Args)]
pub struct RedPacketsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://red-packets.db?mode=rwc")]
    pub database_url: String,
    /// The time in seconds after the payment in which friends can open a red packet. RocketMQ's brokers delay a message by
    /// at most three days.
    #[arg(long, env = "PACKET_SECONDS", default_value = "86400", value_parser = clap::value_parser!(u32).range(1..=259_200))]
    pub packet_seconds: u32,
}

#[derive(Debug, Args)]
pub struct PointsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://points.db?mode=rwc")]
    pub database_url: String,
}

#[derive(Debug, Args)]
pub struct AnalyticsArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    /// The orders' database.
    #[arg(long, env = "SOURCE_URL", default_value = "sqlite://orders.db")]
    pub source_url: String,
    /// The analytics store, a database of its own.
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://analytics.db?mode=rwc")]
    pub database_url: String,
    /// The token of operators. Without one, nobody can read the reports.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Option<Secret>,
}

/// How a service reaches the carrier and the provider of texts.
#[derive(Debug, Args)]
pub struct PartnerArgs {
    /// The partners' URL.
    #[arg(long, env = "PARTNERS_URL", default_value = "http://127.0.0.1:8088")]
    pub partners_url: String,
    /// The key shared with the partners.
    #[arg(long, env = "PARTNERS_SECRET")]
    pub partners_secret: Secret,
}

#[derive(Debug, Args)]
pub struct LogisticsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[command(flatten)]
    pub partner: PartnerArgs,
    #[command(flatten)]
    pub checks: CheckbackArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://logistics.db?mode=rwc")]
    pub database_url: String,
}

#[derive(Debug, Args)]
pub struct NotificationsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[command(flatten)]
    pub partner: PartnerArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://notifications.db?mode=rwc")]
    pub database_url: String,
}
