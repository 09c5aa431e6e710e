//! Plays a replica group through seeded random faults, and checks its invariants after every event.
//!
//! The decisions are the real ones: the controller's `ControllerState`, and each replica's `Membership`,
//! `SyncStateTracker`, `EpochTable` and `common_point`. The model supplies what is around them: disks, the network,
//! the clock, and the code that acts on decisions.
//!
//! | file | owns |
//! |---|---|
//! | `invariants` | what has to hold |
//! | `simulation`, `events` | one run: faults at first, then quiet until the group has recovered |
//! | `controller`, `replica`, `process`, `master`, `slave` | the parties |
//! | `disk`, `network` | what the parties lose, and what reaches them late |
//!
//! `MODEL_SEEDS=0..1000000` plays other seeds. A range of one seed prints its history.

mod controller;
mod disk;
mod events;
mod invariants;
mod master;
mod network;
mod process;
mod replica;
mod simulation;
mod slave;

use std::collections::BTreeMap;
use std::ops::Range;

use invariants::RunStats;
use simulation::{ReplicaGroupSize, RunOutcome, Simulation};

/// The four shapes together take a few seconds. `make proof` and the mutants play 20,000 seeds.
const SEEDS: Range<u64> = 0..400;

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("MODEL_SEEDS") else { return SEEDS };
    let (from, to) = seeds.split_once("..").expect("MODEL_SEEDS is a range");
    from.parse().unwrap()..to.parse().unwrap()
}

/// Prints the command that replays a run, if that run panics.
struct ReplayHintGuard {
    seed: u64,
}

impl Drop for ReplayHintGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            println!("REPLAY: MODEL_SEEDS={}..{} cargo test -p mq-replica --test it {test}", self.seed, self.seed + 1);
        }
    }
}

fn play(shape: ReplicaGroupSize) {
    let seeds = seeds();
    let runs = seeds.end - seeds.start;
    let mut counts = RunStats::default();
    let mut endings = BTreeMap::<RunOutcome, u64>::new();
    for seed in seeds {
        let _replay = ReplayHintGuard { seed };
        let mut simulation = Simulation::new(shape, seed, runs == 1);
        *endings.entry(simulation.run()).or_default() += 1;
        counts += simulation.counts();
    }
    println!("{shape:?}: {runs} runs, {endings:?}, {counts:?}");
    if runs >= 100 {
        let RunStats { records, masters, cuts, empty_reads } = counts;
        assert!(
            [records, masters, cuts, empty_reads].iter().all(|count| *count >= runs / 10),
            "the runs do too little"
        );
        assert!(endings[&RunOutcome::Recovered] >= runs * 3 / 4, "too many runs end before their faults do");
    }
}

#[test]
fn two_replicas_with_min_1_keep_invariants_and_recover() {
    play(ReplicaGroupSize { replicas: 2, min: 1 });
}

#[test]
fn two_replicas_with_min_2_keep_invariants_and_recover() {
    play(ReplicaGroupSize { replicas: 2, min: 2 });
}

#[test]
fn three_replicas_with_min_1_keep_invariants_and_recover() {
    play(ReplicaGroupSize { replicas: 3, min: 1 });
}

#[test]
fn three_replicas_with_min_2_keep_invariants_and_recover() {
    play(ReplicaGroupSize { replicas: 3, min: 2 });
}
