//! The subcommands that run a simulator until shutdown, and their arguments.

use clap::{Args, Subcommand};
use shop_platform::arguments::ListenArgs;
use shop_platform::clock::Clock;
use shop_platform::signature::Secret;
use shop_platform::{database, process};
use tokio_util::sync::CancellationToken;

use crate::gateway::{GatewaySimulator, GatewaySimulatorOptions};
use crate::partners::{PartnerSimulator, PartnersOptions};

#[derive(Clone, Debug, Subcommand)]
pub enum SimulatorCommand {
    /// Run the simulated payment gateway.
    Gateway(GatewayArgs),
    /// Run the simulated carrier and the simulated provider of SMS and push messages.
    Partners(PartnersArgs),
}

#[derive(Clone, Debug, Args)]
pub struct GatewayArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://gateway.db?mode=rwc")]
    pub database_url: String,
    /// The secret key with which the merchant calls the API.
    #[arg(long, env = "GATEWAY_API_KEY")]
    pub gateway_api_key: Secret,
    /// The key that signs the webhooks.
    #[arg(long, env = "GATEWAY_WEBHOOK_SECRET")]
    pub gateway_webhook_secret: Secret,
    /// Where the merchant receives webhooks.
    #[arg(long, env = "WEBHOOK_URL", default_value = "http://127.0.0.1:8091/gateway/webhook")]
    pub webhook_url: String,
    /// Where the browsers of buyers reach this process.
    #[arg(long, env = "PUBLIC_URL", default_value = "http://127.0.0.1:8082")]
    pub public_url: String,
    /// The token for the staff's paths and for fault injection.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Option<Secret>,
}

#[derive(Clone, Debug, Args)]
pub struct PartnersArgs {
    #[command(flatten)]
    pub listen: ListenArgs,
    #[arg(long, env = "DATABASE_URL", default_value = "sqlite://partners.db?mode=rwc")]
    pub database_url: String,
    /// The key shared with the merchants.
    #[arg(long, env = "PARTNERS_SECRET")]
    pub partners_secret: Secret,
    /// The token for reading parcels and texts, and for fault injection.
    #[arg(long, env = "ADMIN_TOKEN")]
    pub admin_token: Option<Secret>,
}

impl SimulatorCommand {
    pub async fn run(self, shutdown: CancellationToken) -> anyhow::Result<()> {
        let run = async |stop| match self.clone() {
            SimulatorCommand::Gateway(args) => gateway(args, stop).await,
            SimulatorCommand::Partners(args) => partners(args, stop).await,
        };
        process::retry_while_database_unavailable(&shutdown, run).await
    }
}

async fn gateway(args: GatewayArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.listen.bind().await?;
    let db = database::connect(&args.database_url).await?;
    let options = GatewaySimulatorOptions {
        db,
        clock: Clock::system(),
        api_key: args.gateway_api_key,
        webhook_secret: args.gateway_webhook_secret,
        webhook_url: args.webhook_url,
        public_url: args.public_url,
        admin_token: args.admin_token,
    };
    GatewaySimulator::open(options).await?.run(listener, shutdown).await
}

async fn partners(args: PartnersArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.listen.bind().await?;
    let db = database::connect(&args.database_url).await?;
    let PartnersArgs { partners_secret: secret, admin_token, .. } = args;
    let options = PartnersOptions { db, clock: Clock::system(), secret, admin_token };
    PartnerSimulator::open(options).await?.run(listener, shutdown).await
}
