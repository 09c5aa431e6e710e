//! Waits until a part of the stack is ready.

use std::net::SocketAddr;

use anyhow::{Result, anyhow, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_net::{Connector, Probe};
use reqwest::Client;
use shop_platform::http::http_client;

use super::shop::retry;

/// The readiness check of a part.
#[derive(Clone, Copy, Debug)]
pub enum ReadinessProbe {
    /// The part accepts connections.
    Tcp(SocketAddr),
    /// `GET /readyz` succeeds.
    Http(SocketAddr),
    /// The broker serves requests, and clients find it at the name server. A broker listens before it opens its store, and
    /// `mq up` starts its name server only after that.
    Broker { broker: SocketAddr, name_server: SocketAddr },
}

impl ReadinessProbe {
    #[must_use]
    pub fn address(self) -> SocketAddr {
        let (Self::Tcp(at) | Self::Http(at) | Self::Broker { broker: at, .. }) = self;
        at
    }

    pub async fn wait(&self) -> Result<()> {
        let what = format!("{} to become ready", self.address());
        let http = http_client();
        retry(&what, || self.check(&http)).await
    }

    /// Probes once. The error says why the part is not ready.
    pub async fn check(&self, http: &Client) -> Result<()> {
        match self {
            Self::Tcp(at) => {
                Connector::default().connect(at).await?;
            }
            Self::Http(at) => {
                http.get(format!("http://{at}/readyz")).send().await?.error_for_status()?;
            }
            Self::Broker { broker, name_server } => Box::pin(check_broker(*broker, *name_server)).await?,
        }
        Ok(())
    }
}

async fn check_broker(broker: SocketAddr, name_server: SocketAddr) -> Result<()> {
    Probe::Ready.send(&broker.to_string()).await?.map_err(|reason| anyhow!("{reason}"))?;
    let admin = Admin::new(ClientOptions::new(name_server.to_string()))?;
    let masters = admin.masters().await;
    admin.client().close();
    // The broker's settings may advertise another host than loopback.
    let port = format!(":{}", broker.port());
    let is_registered = masters?.iter().any(|master| master.address.ends_with(port.as_str()));
    ensure!(is_registered, "broker {broker} is not registered at name server {name_server}");
    Ok(())
}
