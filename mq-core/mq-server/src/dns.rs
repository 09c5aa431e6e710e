//! Waits until the host names of a server resolve. In Kubernetes, a pod starts before its name is in DNS.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use mq_broker::{BrokerConfig, Host};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::{info, warn};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for the names on which a broker listens, and for the name whose address is in its message ids.
pub(crate) async fn wait_for_broker_names(config: &mut BrokerConfig) {
    let bind_ip = wait_for("bindAddress", &config.bind_address).await;
    if let Some(host) = config.metrics_host.as_ref().filter(|_| config.metrics_enabled) {
        wait_for("metricsPromExporterHost", host).await;
    }
    config.advertised_ip = Some(match &config.advertised_host {
        Some(host) => wait_for("brokerIP1", host).await,
        None => bind_ip,
    });
}

/// Retries without a limit, and logs only the first failure.
pub(crate) async fn wait_for(setting: &str, host: &Host) -> IpAddr {
    match resolve(host).await {
        Ok(ip) => return ip,
        Err(error) => warn!(setting, %host, %error, "the host name does not resolve; the server starts when it does"),
    }
    loop {
        sleep(RETRY_INTERVAL).await;
        if let Ok(ip) = resolve(host).await {
            info!(setting, %host, %ip, "the host name resolves now");
            return ip;
        }
    }
}

/// Uses a thread outside the runtime, whose shutdown would wait for a resolver that hangs.
async fn resolve(host: &Host) -> io::Result<IpAddr> {
    if let Host::Ip(ip) = host {
        return Ok(*ip);
    }
    let (sender, receiver) = oneshot::channel();
    let host = host.clone();
    std::thread::Builder::new().name("resolver".into()).spawn(move || {
        // The server may have stopped meanwhile.
        let _ = sender.send(host.resolve());
    })?;
    receiver.await.map_err(io::Error::other)?
}
