//! Command-line arguments that several programs of the shop have.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use clap::Args;
use mq_net::Listener;

use crate::gateway::GatewayOptions;
use crate::signature::Secret;

#[derive(Clone, Debug, Args)]
pub struct ListenArgs {
    /// Address of the HTTP interface.
    #[arg(long, env = "LISTEN")]
    pub listen: SocketAddr,
    /// Allow addresses that other machines reach, without TLS.
    #[arg(long)]
    pub insecure: bool,
}

impl ListenArgs {
    pub async fn bind(&self) -> anyhow::Result<Listener> {
        let local = self.listen.ip().is_loopback();
        ensure!(
            local || self.insecure,
            "{} is reachable from other machines: add --insecure to allow that",
            self.listen
        );
        Listener::bind(self.listen).await.with_context(|| format!("cannot listen on {}", self.listen))
    }
}

#[derive(Clone, Debug, Args)]
pub struct GatewayArgs {
    /// The payment gateway's URL. Stripe's is `https://api.stripe.com`, and the default is the simulator's.
    #[arg(long, env = "GATEWAY_URL", default_value = "http://127.0.0.1:8082")]
    pub gateway_url: String,
    /// The secret key for the gateway's API.
    #[arg(long, env = "GATEWAY_API_KEY")]
    pub gateway_api_key: Secret,
    /// The key with which the gateway signs its webhooks.
    #[arg(long, env = "GATEWAY_WEBHOOK_SECRET")]
    pub gateway_webhook_secret: Secret,
}

impl From<GatewayArgs> for GatewayOptions {
    fn from(args: GatewayArgs) -> GatewayOptions {
        GatewayOptions {
            url: args.gateway_url,
            api_key: args.gateway_api_key,
            webhook_secret: args.gateway_webhook_secret,
        }
    }
}

#[derive(Debug, Args)]
pub struct ReadinessProbeArgs {
    /// Address of the HTTP interface.
    #[arg(long, env = "LISTEN")]
    pub listen: SocketAddr,
}
