//! Limits the handshakes that a server does for peers who have proved nothing yet.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use mq_protocol::address::network_of;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

/// Limit of unfinished handshakes. Strangers who begin 200 a second and stall until the timeout take half of it.
const MAX_CONCURRENT: usize = 4096;
/// The share of one address. Its further handshakes wait.
const MAX_CONCURRENT_PER_ADDRESS: usize = 128;
/// The sustained rate of one address is 100 handshakes a second, a few percent of a core.
const INTERVAL: Duration = Duration::from_millis(10);
/// Handshakes that an address may do at once: a fleet behind one NAT reconnects after a restart.
const BURST: u32 = 2000;
/// A handshake above the rate is delayed up to this time, and rejected beyond it.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Addresses share this many buckets by a keyed hash, so the table never grows and nobody can choose a neighbour.
const BUCKETS: usize = 1024;

pub(super) struct HandshakeLimit {
    concurrent: Semaphore,
    buckets: Vec<Bucket>,
    hasher: RandomState,
}

struct Bucket {
    concurrent: Semaphore,
    /// The time at which the whole burst is available again.
    refilled_at: Mutex<Instant>,
}

impl HandshakeLimit {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let bucket =
            |_| Bucket { concurrent: Semaphore::new(MAX_CONCURRENT_PER_ADDRESS), refilled_at: Mutex::new(now) };
        Self {
            concurrent: Semaphore::new(MAX_CONCURRENT),
            buckets: (0..BUCKETS).map(bucket).collect(),
            hasher: RandomState::new(),
        }
    }

    /// Waits until `peer` may do a handshake, during which it keeps the permits. Fails if it is far above its rate.
    pub(super) async fn acquire(&self, peer: IpAddr) -> io::Result<[SemaphorePermit<'_>; 2]> {
        let peer = peer.to_canonical();
        let bucket = &self.buckets[self.hasher.hash_one(network_of(peer)) as usize % BUCKETS];
        // A proxy on the server's own machine connects for all clients.
        if peer != Ipv4Addr::LOCALHOST && peer != Ipv6Addr::LOCALHOST {
            let delay = bucket
                .reserve(Instant::now())
                .ok_or_else(|| io::Error::other("too many TLS handshakes from this address"))?;
            if !delay.is_zero() {
                sleep(delay).await;
            }
        }
        let of_address = bucket.concurrent.acquire().await.map_err(io::Error::other)?;
        let of_server = self.concurrent.acquire().await.map_err(io::Error::other)?;
        Ok([of_address, of_server])
    }
}

impl Bucket {
    /// Returns how long the next handshake has to wait. `None`: too long, and it is not counted.
    fn reserve(&self, now: Instant) -> Option<Duration> {
        let mut refilled_at = self.refilled_at.lock();
        let next = now.max(*refilled_at) + INTERVAL;
        let delay = (next - now).saturating_sub(INTERVAL * BURST);
        if delay > MAX_DELAY {
            return None;
        }
        *refilled_at = next;
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshakes_above_the_burst_are_delayed_and_then_rejected() {
        let now = Instant::now();
        let bucket = Bucket { concurrent: Semaphore::new(1), refilled_at: Mutex::new(now) };
        let delays: Vec<_> = std::iter::from_fn(|| bucket.reserve(now)).collect();
        assert_eq!(delays.iter().filter(|delay| delay.is_zero()).count(), BURST as usize);
        assert_eq!(delays.last(), Some(&MAX_DELAY));
        assert_eq!(bucket.reserve(now + MAX_DELAY + INTERVAL), Some(Duration::ZERO));
    }

    #[test]
    fn ipv6_addresses_count_by_their_network() {
        let network = |address: &str| network_of(address.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:2"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
    }
}
