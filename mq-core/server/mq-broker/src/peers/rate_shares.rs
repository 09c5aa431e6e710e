//! Decides which share of each group's rate this master may deliver. Nothing here reads a clock or calls a server.
//!
//! In each round a master writes its claims to the voters, and reads those of the others. It takes only what a majority
//! had *before* the round, and what the others do not claim. Majorities overlap, so the master that read last has seen
//! all shares, and their sum stays within the rate.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mq_protocol::rate_claims::{CLAIM_TTL, RateClaim, RateClaims};

/// The interval exceeds the limiter's `MAX_RETRY_DELAY`, so every round notices a throttled reader.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_millis(400);
/// A slower round is ignored. It could miss a claim that has expired at one voter and was renewed at another.
const MAX_ROUND_TIME: Duration = Duration::from_millis(700);
const GRANT_TTL: Duration = CLAIM_TTL.saturating_sub(MAX_ROUND_TIME);
/// The granted shares add up to this fraction of a rate. The rest keeps masters without a grant delivering.
const GRANTABLE: f64 = 0.95;

/// Fractions of one group's rate.
#[derive(Clone, Copy, Default)]
struct GroupShare {
    /// The claim of the next round.
    target: f64,
    /// The share that a majority of the voters is known to have recorded for this master.
    confirmed: f64,
    granted: f64,
}

#[derive(Default)]
pub(crate) struct RateShares {
    groups: BTreeMap<String, GroupShare>,
    expires_at: Option<Instant>,
}

/// The outcome of one round.
pub(crate) struct RoundResult {
    pub(crate) started_at: Instant,
    /// The number of voters, including those that have not responded.
    pub(crate) voters: usize,
    pub(crate) responses: Vec<Vec<RateClaims>>,
}

impl RoundResult {
    pub(crate) fn has_majority(&self) -> bool {
        2 * self.responses.len() > self.voters
    }
}

impl RateShares {
    /// Returns the fraction of a group's rate that this master may deliver. It is above zero.
    pub(crate) fn share(&self, group: &str, broker_names: usize, now: Instant) -> f64 {
        if broker_names == 1 {
            return 1.0;
        }
        // The rest is split among two masters per broker, because a deposed master may still be serving.
        let minimum = (1.0 - GRANTABLE) / (2 * broker_names) as f64;
        match self.groups.get(group) {
            Some(entry) if self.is_valid(now) => minimum + entry.granted,
            _ => minimum,
        }
    }

    /// Returns the claims for these demands. A grant shrinks before its claim does, so no share is used twice.
    pub(crate) fn begin_round(&mut self, demands: BTreeMap<String, f64>) -> BTreeMap<String, RateClaim> {
        self.groups.retain(|group, _| demands.contains_key(group));
        let mut claims = BTreeMap::new();
        for (group, demand) in demands {
            let entry = self.groups.entry(group.clone()).or_default();
            entry.confirmed = entry.confirmed.min(entry.target);
            entry.granted = entry.granted.min(entry.target);
            claims.insert(group, RateClaim { share: entry.target, demand });
        }
        claims
    }

    /// Renews the grants if a majority has responded to the claims in time.
    pub(crate) fn end_round(&mut self, sent: &RateClaims, result: &RoundResult, now: Instant) {
        if !result.has_majority() || now > result.started_at + MAX_ROUND_TIME {
            return;
        }
        let mut reported: Vec<&RateClaims> = result.responses.iter().flatten().collect();
        reported.sort_by_key(|claims| (claims.holder, std::cmp::Reverse(claims.round)));
        reported.dedup_by_key(|claims| claims.holder);
        let was_valid = self.is_valid(now);
        for (group, entry) in &mut self.groups {
            let own = sent.groups[group];
            let others: Vec<&RateClaim> = reported.iter().filter_map(|claims| claims.groups.get(group)).collect();
            let free = GRANTABLE - others.iter().map(|claim| claim.share).sum::<f64>();
            entry.granted = if was_valid { entry.confirmed.min(free.max(0.0)) } else { 0.0 };
            entry.confirmed = own.share;
            entry.target = fair_share(own.demand, others.iter().map(|claim| claim.demand).collect());
        }
        self.expires_at = Some(result.started_at + GRANT_TTL);
    }

    fn is_valid(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|end| now < end)
    }
}

/// Returns the max-min fair share for the `own` demand. What nobody demands is divided evenly, ready for a burst.
fn fair_share(own: f64, others: Vec<f64>) -> f64 {
    let mut demands = others;
    demands.push(own);
    demands.sort_by(f64::total_cmp);
    let mut left = GRANTABLE;
    for (satisfied, &demand) in demands.iter().enumerate() {
        let even = left / (demands.len() - satisfied) as f64;
        if demand > even {
            return own.min(even);
        }
        left -= demand;
    }
    own + left / demands.len() as f64
}

#[cfg(test)]
mod tests {
    use mq_protocol::rate_claims::ClaimTable;

    use super::*;

    const STEP: Duration = Duration::from_millis(100);
    const VOTERS: usize = 5;
    /// The voters that a master reaches, as bits.
    const ALL: u8 = 0b11111;

    #[derive(Default)]
    struct Master {
        rate_shares: RateShares,
        round: Option<(RateClaims, RoundResult)>,
    }

    /// Three masters whose rounds overlap. Each round lasts as long as if a voter hung.
    struct Simulation {
        now: Instant,
        step: usize,
        masters: [Master; 3],
        tables: [ClaimTable; VOTERS],
    }

    impl Simulation {
        fn new() -> Self {
            let now = Instant::now();
            Self { now, step: 0, masters: Default::default(), tables: std::array::from_fn(|_| ClaimTable::new(now)) }
        }

        /// Returns the shares after one step.
        fn advance(&mut self, demands: [f64; 3], links: [u8; 3]) -> [f64; 3] {
            self.now += STEP;
            self.step += 1;
            for (id, master) in self.masters.iter_mut().enumerate() {
                let phase = (self.step + id) % 4;
                if phase == 0 {
                    if let Some((claims, result)) = &master.round {
                        master.rate_shares.end_round(claims, result, self.now);
                    }
                    let groups = master.rate_shares.begin_round([("g".to_owned(), demands[id])].into());
                    let claims = RateClaims { cluster: "c".into(), holder: id as u32, round: self.step as u64, groups };
                    let result = RoundResult { started_at: self.now, voters: VOTERS, responses: Vec::new() };
                    master.round = Some((claims, result));
                }
                let Some((claims, result)) = &mut master.round else { continue };
                for (voter, table) in self.tables.iter_mut().enumerate() {
                    if voter % 4 == phase && links[id] & (1 << voter) != 0 {
                        result.responses.extend(table.exchange(claims, self.now).ok());
                    }
                }
            }
            self.masters.each_ref().map(|master| master.rate_shares.share("g", 3, self.now))
        }
    }

    #[test]
    fn shares_follow_the_demand_within_five_seconds() {
        let mut simulation = Simulation::new();
        for (what, demands, links, expected) in [
            ("nobody has a backlog", [0.0; 3], [ALL; 3], [3.9; 3]),
            ("one has the backlog", [1.0, 0.0, 0.0], [ALL; 3], [11.5, 0.1, 0.1]),
            ("it moves while two voters are down", [0.0, 1.0, 0.0], [0b00111; 3], [0.1, 11.5, 0.1]),
            ("one needs little", [1.0, 1.0, 0.1], [ALL; 3], [5.2, 5.2, 1.3]),
            ("each reaches another majority", [1.0; 3], [0b00111, 0b11100, 0b11001], [3.9; 3]),
            ("one is dead or cut off", [1.0; 3], [0b01111, 0b01111, 0b10000], [5.8, 5.8, 0.1]),
            ("nobody has a majority", [1.0; 3], [0b00011; 3], [0.1; 3]),
            ("all return", [1.0; 3], [ALL; 3], [3.9; 3]),
        ] {
            for _ in 1..50 {
                simulation.advance(demands, links);
            }
            let rates = simulation.advance(demands, links).map(|share| (share * 120.0).round() / 10.0);
            assert_eq!(rates, expected, "{what}");
        }
    }

    #[test]
    fn shares_never_exceed_the_rate_under_random_faults() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut simulation = Simulation::new();
            let mut demands = [1.0; 3];
            let mut links = [ALL; 3];
            for step in 0..2000 {
                let id = random.usize(..3);
                match random.u8(..100) {
                    0..10 => demands[id] = [0.0, 0.2, 1.0][random.usize(..3)],
                    10..20 => links[id] = random.u8(..) | random.u8(..),
                    20..22 => simulation.tables[random.usize(..VOTERS)] = ClaimTable::new(simulation.now),
                    22 => simulation.masters[id] = Master::default(),
                    23 => simulation.now += STEP * random.u32(..30),
                    _ => {}
                }
                let shares = simulation.advance(demands, links);
                assert!(shares.iter().sum::<f64>() <= 1.0, "seed {seed}, step {step}: {shares:?}");
            }
        }
    }
}
