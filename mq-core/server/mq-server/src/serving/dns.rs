//! Waits until the host names of a server resolve. In Kubernetes, a pod starts before its name is in DNS.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use mq_broker::{BrokerConfig, Host};
use mq_client::local_ip_for;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::options::settings::NETWORK;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The DNS server of Kubernetes remembers a missing name for up to 30 s.
const ADVERTISED_NAME_TIMEOUT: Duration = Duration::from_secs(40);

/// Waits for the names on which a broker listens, and for the name whose address is in its message ids.
pub(crate) async fn wait_for_broker_names(config: &mut BrokerConfig) {
    let bind_ip = wait_for("bindAddress", &config.bind_address).await;
    if let Some(host) = &config.metrics_host
        && config.metrics_enabled
    {
        wait_for("metricsPromExporterHost", host).await;
    }
    config.advertised_ip = Some(match &config.advertised_host {
        Some(host) => advertised_ip(host, bind_ip, ADVERTISED_NAME_TIMEOUT).await,
        None => bind_ip,
    });
}

/// Returns the address for message ids. The broker needs the name for nothing else, and perhaps only clients can resolve
/// it, so an address of this machine takes its place after `limit`.
async fn advertised_ip(host: &Host, bind_ip: IpAddr, limit: Duration) -> IpAddr {
    if let Ok(ip) = timeout(limit, wait_for("brokerIP1", host)).await {
        return ip;
    }
    let ip = if bind_ip.is_unspecified() {
        local_ip_for(NETWORK).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    } else {
        bind_ip
    };
    warn!(
        %host, %ip,
        "the host name in brokerIP1 still does not resolve, and the broker starts: clients get the name, but message \
         ids carry this address; add the name to /etc/hosts to start without the wait"
    );
    ip
}

/// Retries without a limit, and logs only the first failure.
pub(crate) async fn wait_for(setting: &str, host: &Host) -> IpAddr {
    match resolve(host).await {
        Ok(ip) => return ip,
        Err(error) => warn!(setting, %host, %error, "the host name does not resolve; the server waits for it"),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listening_address_replaces_an_advertised_name_that_never_resolves() {
        // A label of more than 63 bytes fails without a query to a DNS server.
        let host = Host::Name(format!("{}.invalid", "a".repeat(64)));
        let bind_ip = IpAddr::from([127, 0, 0, 2]);
        assert_eq!(advertised_ip(&host, bind_ip, Duration::ZERO).await, bind_ip);
    }
}
