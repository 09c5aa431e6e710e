//! Picks free ports for servers whose addresses must be known before they start.
//!
//! A TCP port looks free before its server listens, and while that server restarts. So a picker claims a port by
//! binding the UDP port of the same number, and other pickers leave it alone. The kernel ends the claims of a process
//! that is killed.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

use mq_protocol::random::random_u64;

use crate::listener::probe_port;

/// Outgoing connections use ports from 32768 on, and could take the port of a server that restarts. Well-known services
/// have lower ones.
const PORTS: Range<u16> = 20_000..32_000;
/// A broker also takes the ports two below and one above its own, so only every fourth port is picked.
const STEP: usize = 4;
/// Each claim takes a file descriptor. Beyond this number, the oldest claims end.
const MAX_CLAIMS: usize = 256;

/// Picks free ports of loopback, of which this process keeps the newest 256 claimed. The port above each is free, too.
///
/// Use it for a server that stops while its clients continue. The system gives the port of a server that has bound port 0
/// to the next one that does so, and the clients then reach a stranger.
pub fn free_ports<const N: usize>() -> io::Result<[u16; N]> {
    static PICKER: LazyLock<Mutex<PortPicker>> = LazyLock::new(Mutex::default);
    let mut picker = PICKER.lock().unwrap_or_else(PoisonError::into_inner);
    let mut ports = [0; N];
    for port in &mut ports {
        *port = picker.pick()?;
    }
    Ok(ports)
}

/// Claims ports of one address. They stay claimed until it is dropped.
#[derive(Debug)]
pub struct PortPicker {
    ip: IpAddr,
    /// The newest claim is the first.
    claims: VecDeque<UdpSocket>,
}

impl Default for PortPicker {
    /// Picks ports of loopback.
    fn default() -> Self {
        Self::new(Ipv4Addr::LOCALHOST.into())
    }
}

impl PortPicker {
    #[must_use]
    pub fn new(ip: IpAddr) -> Self {
        Self { ip, claims: VecDeque::new() }
    }

    /// Claims any free port whose successor is free, too.
    pub fn pick(&mut self) -> io::Result<u16> {
        let ip = self.ip;
        let all = PORTS.step_by(STEP);
        let skipped = random_u64() as usize % all.len();
        let mut candidates = all.clone().skip(skipped).chain(all.take(skipped));
        // The claim comes first. A probe of a port that another picker has claimed could keep its server from binding.
        let picked = candidates.find(|&port| self.claim(&[port]) && probe_port((ip, port + 1)).is_ok());
        picked.ok_or_else(|| io::Error::new(io::ErrorKind::AddrInUse, format!("{ip} has no free port in {PORTS:?}")))
    }

    /// Claims all of these ports and returns true, or claims none if one of them is not free.
    pub fn claim(&mut self, ports: &[u16]) -> bool {
        let claim = |&port: &u16| {
            let claim = UdpSocket::bind((self.ip, port)).ok()?;
            probe_port((self.ip, port)).is_ok().then_some(claim)
        };
        let Some(claims) = ports.iter().map(claim).collect::<Option<Vec<_>>>() else { return false };
        for claim in claims {
            self.claims.push_front(claim);
        }
        self.claims.truncate(MAX_CLAIMS);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picked_port_is_not_claimed_again_when_nobody_listens_on_it() {
        let mut first = PortPicker::default();
        let port = first.pick().expect("a port is free");
        assert!(!PortPicker::default().claim(&[port]));
    }

    #[test]
    fn claim_takes_no_port_when_one_is_in_use() {
        let mut other = PortPicker::default();
        let free = other.pick().expect("a port is free") + 1;
        let busy = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let mut picker = PortPicker::default();
        assert!(!picker.claim(&[free, busy.local_addr().expect("bound").port()]));
        assert!(picker.claims.is_empty());
    }
}
