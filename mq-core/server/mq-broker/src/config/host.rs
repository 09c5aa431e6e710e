//! A host in a setting: an address, or a name that is resolved for each connection.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

/// DNS allows no longer name.
const MAX_NAME_BYTES: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Ip(IpAddr),
    /// For example `localhost`, or a service in a compose file.
    Name(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither an IP address nor the name of a host")]
pub struct HostError(String);

impl Host {
    pub const LOOPBACK: Self = Self::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    /// Returns the present address of the name, preferably IPv4. Asks the system's resolver, which may take seconds.
    pub fn resolve(&self) -> io::Result<IpAddr> {
        let name = match self {
            Self::Ip(ip) => return Ok(*ip),
            Self::Name(name) => name,
        };
        let found: Vec<IpAddr> = (name.as_str(), 0).to_socket_addrs()?.map(|address| address.ip()).collect();
        let first = found.iter().find(|ip| ip.is_ipv4()).or(found.first());
        first.copied().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
    }

    /// Returns true if it means all addresses of the machine, to which nobody can connect.
    #[must_use]
    pub fn is_unspecified(&self) -> bool {
        matches!(self, Self::Ip(ip) if ip.is_unspecified())
    }

    /// Returns `host:port` for clients.
    #[must_use]
    pub fn with_port(&self, port: u16) -> String {
        match self {
            Self::Ip(ip) => SocketAddr::new(*ip, port).to_string(),
            Self::Name(name) => format!("{name}:{port}"),
        }
    }
}

impl From<IpAddr> for Host {
    fn from(ip: IpAddr) -> Self {
        Self::Ip(ip)
    }
}

impl FromStr for Host {
    type Err = HostError;

    fn from_str(text: &str) -> Result<Self, HostError> {
        if let Ok(ip) = text.parse() {
            return Ok(Self::Ip(ip));
        }
        let is_label = |label: &str| {
            let legal = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            legal && !label.is_empty()
        };
        // A text of digits and dots is a mistyped address, not a name.
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if text.len() > MAX_NAME_BYTES || is_number || !text.split('.').all(is_label) {
            return Err(HostError(text.to_owned()));
        }
        Ok(Self::Name(text.to_owned()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_an_address_or_a_name() {
        for (text, address) in [
            ("10.0.0.1", "10.0.0.1:10911"),
            ("::1", "[::1]:10911"),
            ("localhost", "localhost:10911"),
            ("rocketmq_broker", "rocketmq_broker:10911"),
            ("broker-0.mq.svc.cluster.local", "broker-0.mq.svc.cluster.local:10911"),
        ] {
            let host: Host = text.parse().expect(text);
            assert_eq!((host.to_string().as_str(), host.with_port(10911).as_str()), (text, address));
        }
        for bad in ["", " ", "10.0.0", "256.1.1.1", "a b", "a..b", "host:1", "http://host", "é", &"a".repeat(254)] {
            assert!(bad.parse::<Host>().is_err(), "{bad}");
        }
        assert!(Host::Name("localhost".into()).resolve().expect("every machine knows it").is_loopback());
    }
}
