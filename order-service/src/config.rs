//! Command line and environment of the binary's processes. Only `main` reads it.

use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use mq_client::UnixMillis;
use mq_net::Listener;
use shop_platform::access::AccessControl;
use shop_platform::arguments::{GatewayArgs, ListenArgs, ReadinessProbeArgs};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::http::MerchantKey;
use shop_platform::publisher::PublisherOptions;
use shop_platform::service::ServiceContext;
use shop_platform::signature::Secret;
use txn_sdk::PublishMode;

use crate::orders::users::PresetUser;
use crate::schemas::ServiceName;

/// Orders, payments and red packets of the reference shop.
#[derive(Debug, Parser)]
#[command(name = "order-service", version)]
pub struct Cli {
    #[command(flatten)]
    pub log: shop_platform::process::LogOptions,
    #[command(subcommand)]
    pub command: ShopCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub enum ServiceCommand {
    /// Orders and payments, and the orders of flash sales.
    Serve(ServeArgs),
    /// Red packets: gifts of money that paid orders earn and friends open, and the wallets of their finders.
    RedPackets(RedPacketsArgs),
    /// Packs paid orders and hands their parcels to the carrier.
    Logistics(PartnerArgs),
    /// Notifies buyers of their orders' progress by SMS and push message.
    Notifications(PartnerArgs),
    /// The points that users have for their orders.
    Points(CommonServiceArgs),
    /// Publishes the changes of the orders' database, and reports daily sales.
    Analytics(AnalyticsArgs),
}

#[derive(Debug, Subcommand)]
pub enum ShopCommand {
    #[command(flatten)]
    Service(ServiceCommand),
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
    /// Publish what has changed at this time or later, such as 2026-11-21T12:00:00Z or 2h (ago). It takes the forms that `mq` takes.
    #[arg(long, value_name = "TIME", value_parser = mq_admin::time::parse_time)]
    pub since: UnixMillis,
    /// The service's database.
    #[arg(long, env = "DATABASE_URL")]
    pub database_url: String,
    #[arg(long, env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    pub namesrv_addr: String,
    /// The time in seconds after which an unpaid order is closed, as for `serve`.
    #[arg(long, env = "CLOSE_AFTER_SECONDS", default_value = "1800", value_parser = clap::value_parser!(u64).range(1..=259_200))]
    pub close_after_seconds: u64,
    #[command(flatten)]
    pub publishing: PublisherArgs,
}

/// A service that publishes messages with its transactions.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PublishingService {
    Orders,
    Logistics,
    RedPackets,
}

/// Settings of a service that users call, and that takes part in the shop's messages.
#[derive(Clone, Debug, Args)]
pub struct CommonServiceArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    /// The service's own database. Default: an SQLite file with the service's name.
    #[arg(long, env = "DATABASE_URL")]
    pub database_url: Option<String>,
    #[arg(long, env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    pub namesrv_addr: String,
    /// The key that signs the sessions of users. All services of a shop share it.
    #[arg(long, env = "SESSION_KEY")]
    pub session_key: Secret,
    /// The token of operators and of other services. Without one, nobody has their rights.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Option<Secret>,
    #[command(flatten)]
    pub publishing: PublisherArgs,
}

impl CommonServiceArgs {
    /// Binds the address, and connects to the database of the service with this name.
    pub async fn connect(self, name: &str) -> anyhow::Result<(Listener, ServiceContext)> {
        let listener = self.listen.bind().await?;
        let url = self.database_url.unwrap_or_else(|| format!("sqlite://{name}.db?mode=rwc"));
        // Only one process of a host can listen on an address. Containers on different hosts may have the same IP address.
        let host = std::env::var("HOSTNAME").unwrap_or_default();
        let context = ServiceContext {
            instance: format!("{host}-{}", listener.local_addr()?),
            db: database::connect(&url).await?,
            clock: Clock::system(),
            name_servers: self.namesrv_addr,
            access: AccessControl::new(Clock::system(), self.session_key, self.admin_token),
            publishing: self.publishing.into(),
        };
        Ok((listener, context))
    }
}

#[derive(Clone, Debug, Args)]
pub struct ServeArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    #[command(flatten)]
    pub gateway: GatewayArgs,
    /// Users to create at the start if they are missing: `name:password`, separated by commas.
    #[arg(long, env = "PRESET_USERS", value_delimiter = ',')]
    pub preset_users: Vec<PresetUser>,
    /// The host names of the shop's pages, separated by commas. A payment's `return_url` must name one. `*` allows all.
    #[arg(long, env = "RETURN_HOSTS", value_delimiter = ',', default_value = "localhost,127.0.0.1")]
    pub return_hosts: Vec<String>,
    /// The time in seconds after which an unpaid order is closed.
    #[arg(long, env = "CLOSE_AFTER_SECONDS", default_value = "1800", value_parser = clap::value_parser!(u64).range(1..=259_200))]
    pub close_after_seconds: u64,
}

/// Settings of a service that publishes messages with its transactions.
#[derive(Clone, Debug, Args)]
pub struct PublisherArgs {
    /// Publish through the outbox instead of half messages, and be ready while no broker runs.
    #[arg(long, env = "OUTBOX")]
    pub outbox: bool,
    /// The broker's `transactionCheckInterval` in milliseconds.
    #[arg(long, env = "CHECK_INTERVAL_MS", default_value = "30000")]
    pub check_interval_ms: u64,
    /// The age in milliseconds from which a checkback may roll back a transaction that wrote nothing.
    #[arg(long, env = "TRANSACTION_DEADLINE_MS", default_value = "60000")]
    pub transaction_deadline_ms: u64,
}

impl From<PublisherArgs> for PublisherOptions {
    fn from(args: PublisherArgs) -> PublisherOptions {
        PublisherOptions {
            mode: if args.outbox { PublishMode::Outbox } else { PublishMode::HalfMessages },
            check_interval: Duration::from_millis(args.check_interval_ms),
            deadline: Duration::from_millis(args.transaction_deadline_ms),
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct RedPacketsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    /// The time in seconds in which friends can open a red packet. It is at most three days.
    #[arg(long, env = "PACKET_SECONDS", default_value = "86400", value_parser = clap::value_parser!(u32).range(1..=259_200))]
    pub packet_seconds: u32,
}

#[derive(Clone, Debug, Args)]
pub struct AnalyticsArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    /// The orders' database.
    #[arg(long, env = "SOURCE_URL", default_value = "sqlite://orders.db")]
    pub source_url: String,
}

/// Settings of a service that calls the carrier or the provider of texts.
#[derive(Clone, Debug, Args)]
pub struct PartnerArgs {
    #[command(flatten)]
    pub service: CommonServiceArgs,
    /// The partners' URL.
    #[arg(long, env = "PARTNERS_URL", default_value = "http://127.0.0.1:8088")]
    pub partners_url: String,
    /// The key shared with the partners.
    #[arg(long, env = "PARTNERS_SECRET")]
    pub partners_secret: Secret,
}

impl PartnerArgs {
    pub fn merchant(&self) -> MerchantKey {
        MerchantKey { secret: self.partners_secret.clone(), clock: Clock::system() }
    }
}
