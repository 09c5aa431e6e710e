//! Waits until a part of the stack is ready.

use std::net::SocketAddr;

use anyhow::Result;
use mq_net::Connector;

use super::shop::until;

/// The readiness check of a part.
#[derive(Clone, Copy, Debug)]
pub enum ReadinessProbe {
    /// The part accepts connections.
    Tcp(SocketAddr),
    /// `GET /readyz` succeeds.
    Http(SocketAddr),
}

impl ReadinessProbe {
    #[must_use]
    pub fn address(self) -> SocketAddr {
        let (Self::Tcp(at) | Self::Http(at)) = self;
        at
    }

    pub async fn wait(&self) -> Result<()> {
        let what = format!("{} to become ready", self.address());
        until(&what, || async move { self.is_ready().await.then_some(()) }).await
    }

    async fn is_ready(&self) -> bool {
        match self {
            Self::Tcp(at) => Connector::default().connect(at).await.is_ok(),
            Self::Http(at) => {
                reqwest::get(format!("http://{at}/readyz")).await.is_ok_and(|reply| reply.status().is_success())
            }
        }
    }
}
