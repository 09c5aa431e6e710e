//! `EXCHANGE_RATE_CLAIMS`: a master says which share of each group's rate it claims, and learns the claims of the others.
//! Name servers and masters keep the claims in a [`ClaimTable`], which decides nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// A table keeps claims for this long, so the share of a dead master is free afterwards.
pub const CLAIM_TTL: Duration = Duration::from_millis(2500);
/// Limit of the masters and their claims in one table, which keeps a response within a frame.
const MAX_ENTRIES: usize = 20_000;

/// One master's claim on a group's rate. Both values are fractions, so they stay valid when the rate changes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RateClaim {
    /// The fraction that the master may use. For example, 0.25 of a rate of 1,000 is 250 messages a second.
    pub share: f64,
    /// The fraction that the master's consumers would take.
    pub demand: f64,
}

/// The claims of one master, which it sends as the request. The response lists the claims of the other masters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RateClaims {
    pub cluster: String,
    /// A random id of the master. The broker name would not tell the old master from the new one after a failover.
    pub holder: u32,
    /// Orders the requests of one holder.
    pub round: u64,
    pub groups: BTreeMap<String, RateClaim>,
}

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("this server has just started, and may lack rate claims; retry")]
    Starting,
    #[error("a server keeps at most {} rate claims; remove the rates of some groups", MAX_ENTRIES)]
    Full,
}

/// The latest claims of each master, in memory only.
pub struct ClaimTable {
    started_at: Instant,
    by_holder: BTreeMap<u32, (RateClaims, Instant)>,
}

impl ClaimTable {
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { started_at: now, by_holder: BTreeMap::new() }
    }

    /// Saves a master's claims, and returns those of the other masters of its cluster. For [`CLAIM_TTL`] after a start
    /// it saves the claims but fails, because masters may still use shares that the restart has forgotten.
    pub fn exchange(&mut self, claims: &RateClaims, now: Instant) -> Result<Vec<RateClaims>, ClaimError> {
        self.by_holder.retain(|_, (_, expires_at)| now < *expires_at);
        let entries: usize = self.others(claims.holder).map(|other| 1 + other.groups.len()).sum();
        if entries + claims.groups.len() >= MAX_ENTRIES {
            return Err(ClaimError::Full);
        }
        // A request that has timed out may arrive after the next one.
        if self.by_holder.get(&claims.holder).is_none_or(|(known, _)| known.round < claims.round) {
            self.by_holder.insert(claims.holder, (claims.clone(), now + CLAIM_TTL));
        }
        if now < self.started_at + CLAIM_TTL {
            return Err(ClaimError::Starting);
        }
        Ok(self.others(claims.holder).filter(|other| other.cluster == claims.cluster).cloned().collect())
    }

    fn others(&self, holder: u32) -> impl Iterator<Item = &RateClaims> {
        self.by_holder.values().map(|(claims, _)| claims).filter(move |claims| claims.holder != holder)
    }
}
