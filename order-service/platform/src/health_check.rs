//! The client of a health check, which tests whether the service at an address is ready.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::http::http_client;
use anyhow::{Context, ensure};

/// Health checks are repeated every few seconds.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if the service that listens there is not ready.
pub async fn check(listen: SocketAddr) -> anyhow::Result<()> {
    let ip = if listen.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { listen.ip() };
    let url = format!("http://{}/readyz", SocketAddr::new(ip, listen.port()));
    let reply =
        http_client().get(&url).timeout(TIMEOUT).send().await.with_context(|| format!("{url} does not respond"))?;
    ensure!(reply.status().is_success(), "{url} responds with {}", reply.status());
    Ok(())
}
