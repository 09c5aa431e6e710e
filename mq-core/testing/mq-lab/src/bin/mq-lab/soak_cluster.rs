//! `mq-lab soak-cluster`: rounds of random faults on a replica group of real processes, for as long as one likes. It prints the totals
//! after each round, and ends at the first round that violates a guarantee. It needs root for network namespaces.

use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mq_lab::group::soak::{self, SoakTotals};

#[derive(Args)]
pub(crate) struct SoakOptions {
    /// The number of rounds. Each one starts a new group.
    #[arg(long, default_value_t = 10)]
    rounds: u64,
    /// Seconds of faults in a round. A round also lasts until it has played every kind of fault.
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(..=MAX_SECONDS))]
    seconds: u64,
    /// The seed of the first round. Each further round takes the next number.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// A round keeps its history and its logs in memory, and numbers its producers with 16 bits.
const MAX_SECONDS: u64 = 600;

pub(crate) fn run(options: &SoakOptions) -> Result<()> {
    let SoakOptions { rounds, seconds, seed } = *options;
    let mut totals = SoakTotals::default();
    for seed in (seed..).take(rounds as usize) {
        totals.add(soak::round(seed, Duration::from_secs(seconds)));
        writeln!(std::io::stdout(), "\nafter seed {seed}: {totals}")?;
    }
    Ok(())
}
