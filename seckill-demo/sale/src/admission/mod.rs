//! Decides who may try to buy: whoever has solved a proof of work gets a ticket, and each ticket buys once.

pub mod limits;
pub mod proofs;
pub mod tickets;

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

/// How hard the service makes it for bots.
#[derive(Clone, Debug)]
pub struct AdmissionOptions {
    /// The maximum number of hashes that a buyer has to compute for one ticket. With 0, tickets need no proof.
    pub proof_difficulty: u32,
    /// How long nginx may cache the state of a sale, and that it is sold out.
    pub cache_ttl: Duration,
    /// The limits of requests per second.
    pub per_user: NonZeroU32,
    pub per_address: NonZeroU32,
    /// The addresses of proxies, whose X-Real-IP header is trusted.
    pub proxies: Vec<IpAddr>,
}
