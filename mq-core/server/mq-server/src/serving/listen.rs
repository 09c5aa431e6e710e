//! Ports. The program binds them before anything else starts, and listens once a server can respond.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, Result, anyhow, bail};
use mq_auth::AuthenticationMode;
use mq_broker::Host;
use mq_net::{BoundPort, Listener, TlsMode};
use tracing::warn;

use crate::options::security::InsecureFlag;

/// Decides whether a server may listen on an address that other machines can reach.
pub(crate) struct Exposure {
    /// Why it may not. `None`: both modes are enforcing, or the user has passed `--insecure`.
    risk: Option<String>,
    advice: String,
}

impl Exposure {
    pub(crate) fn new(flag: InsecureFlag, authentication: AuthenticationMode, tls: TlsMode) -> Self {
        let risk = match (authentication, tls) {
            _ if flag.insecure => None,
            (AuthenticationMode::Enforcing, TlsMode::Enforcing) => None,
            (AuthenticationMode::Enforcing, _) => {
                Some(format!("TLS is {tls}, so messages and signatures may travel in plain text"))
            }
            _ => Some(format!(
                "authentication is {authentication}, so everybody who reaches the port can read and write everything"
            )),
        };
        Self { risk, advice: String::new() }
    }

    /// Adds sentences that say how to make the server safe.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        Self { advice: format!("{advice}\n"), ..self }
    }

    /// Returns the address of `host`, if `what` may listen there.
    pub(crate) fn allowed(&self, what: &str, host: &Host) -> Result<IpAddr> {
        let ip = host.resolve().with_context(|| format!("the {what} cannot listen on {host}"))?;
        if let Some(risk) = &self.risk
            && !ip.is_loopback()
        {
            bail!(
                "the {what} cannot listen on {ip} without --insecure: {risk}. {}Use a loopback address, or pass --insecure if you \
                 trust the network. MQ_INSECURE=true does the same as that flag",
                self.advice
            );
        }
        Ok(ip)
    }
}

/// An address that this process can connect to.
pub(crate) fn dialable(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port()),
        IpAddr::V6(ip) if ip.is_unspecified() => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), address.port()),
        _ => address,
    }
}

/// A bound port. The system refuses connections until it listens.
pub(crate) struct ReservedPort {
    port: BoundPort,
    pub(crate) address: SocketAddr,
}

impl ReservedPort {
    pub(crate) fn listen(self) -> Result<Listener> {
        self.port.listen().with_context(|| format!("cannot listen on {}", self.address))
    }
}

fn hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            "; if one is running already, choose other ports (--port, --grpc-port, and --namesrv-port of `mq up`); a \
             broker also takes the ports two below and one above its own"
        }
        _ => "",
    }
}

/// Binds a port for `what`, if `exposure` allows the address.
pub(crate) fn reserve(what: &str, host: &Host, port: u16, exposure: &Exposure) -> Result<ReservedPort> {
    bind(what, exposure.allowed(what, host)?, port)
}

/// A port that the broker can start without. If it cannot be bound, a warning names what does not work (`missing`).
pub(crate) struct OptionalPort {
    reserved: Option<ReservedPort>,
    missing: &'static str,
}

impl OptionalPort {
    /// Fails only if the address needs `--insecure`.
    pub(crate) fn reserve(
        what: &str,
        host: &Host,
        port: u16,
        exposure: &Exposure,
        missing: &'static str,
    ) -> Result<Self> {
        let reserved = bind(what, exposure.allowed(what, host)?, port);
        Ok(Self { reserved: warn_without(reserved, missing), missing })
    }

    pub(crate) fn from_reserved(reserved: ReservedPort, missing: &'static str) -> Self {
        Self { reserved: Some(reserved), missing }
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.reserved.as_ref().map(|reserved| reserved.address)
    }

    /// Two processes can bind a port with SO_REUSEADDR, but only one can listen; the other gets `None` here.
    pub(crate) fn listen(self) -> Option<Listener> {
        warn_without(self.reserved?.listen(), self.missing)
    }
}

fn warn_without<T>(port: Result<T>, missing: &str) -> Option<T> {
    port.inspect_err(|error| warn!("{error:#}. The broker starts without it: {missing}")).ok()
}

fn bind(what: &str, ip: IpAddr, port: u16) -> Result<ReservedPort> {
    let address = SocketAddr::new(ip, port);
    let bound = BoundPort::bind(address).map(|port| ReservedPort { address: port.address(), port });
    bound.map_err(|error| anyhow!("the {what} cannot bind {address}: {error}{}", hint(&error)))
}
