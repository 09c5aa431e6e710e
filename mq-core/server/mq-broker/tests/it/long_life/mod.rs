//! A seeded, model-based test that ages a cluster by weeks on clocks that it controls.
//!
//! [`plan`] turns a seed into steps. [`cluster`] applies each step to the brokers of [`shard`] and to their [`model`], and then
//! compares both. A seed fixes the steps, and not the order of the threads. Odd seeds run with the tier on a [`bucket`], and
//! have [`tier_faults`] among their steps. Every seed has [`stopped_groups`].

mod bucket;
mod cluster;
mod consumers;
mod lite;
mod model;
mod plan;
mod producer;
mod shard;
mod stopped_groups;
mod tier_faults;

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread;

use parking_lot::Mutex;

use self::cluster::Cluster;
use self::plan::{LiteAction, TestPlan, TierFault, has_tier};

/// The default seeds have each topology with and without the tier. `LONG_LIFE_SEEDS=FIRST..END` plays any others.
const FIXED_SEEDS: Range<u64> = 0..6;
/// A seed waits for the brokers most of its time, so several run side by side.
const SEEDS_PER_THREAD: usize = 3;
const MAX_THREADS: usize = 24;
/// So many consecutive seeds plan each fault of the tier more than once. In such a run, each has to take effect.
const SEEDS_WITH_ALL_FAULTS: usize = 120;

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("LONG_LIFE_SEEDS") else { return FIXED_SEEDS };
    let (first, end) = seeds.split_once("..").expect("LONG_LIFE_SEEDS is a range");
    first.parse().unwrap()..end.parse().unwrap()
}

/// What a run has really tested.
#[derive(Clone, Debug, Default)]
struct Coverage {
    /// How often each fault of the tier has taken effect.
    faults: BTreeMap<TierFault, usize>,
    /// How often a message was read after every machine had deleted its file.
    archived_reads: usize,
    archived_lite_reads: usize,
    /// How often a message was read after every machine without the tier had deleted its file.
    reads_carried_from_files: usize,
    /// How often a message was read after the archive had deleted its part.
    reads_carried_from_parts: usize,
    /// How often each action has succeeded on a lite message.
    lite_actions: BTreeMap<LiteAction, usize>,
}

impl Coverage {
    fn add(&mut self, other: Self) {
        for (fault, count) in other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        for (action, count) in other.lite_actions {
            *self.lite_actions.entry(action).or_default() += count;
        }
        self.archived_reads += other.archived_reads;
        self.archived_lite_reads += other.archived_lite_reads;
        self.reads_carried_from_files += other.reads_carried_from_files;
        self.reads_carried_from_parts += other.reads_carried_from_parts;
    }
}

/// Prints the steps up to the one that failed, when a panic drops it.
struct StepHistory(Vec<String>);

impl Drop for StepHistory {
    #[expect(clippy::print_stdout, reason = "a failing test shows the steps that it has played")]
    fn drop(&mut self) {
        if thread::panicking() {
            println!("{}", self.0.join("\n"));
        }
    }
}

#[tokio::main(worker_threads = 2)]
async fn play(seed: u64) -> Coverage {
    let TestPlan { topology, steps } = TestPlan::from_seed(seed);
    let mut history = StepHistory(vec![format!("seed {seed}: {topology:?}, tier: {}", has_tier(seed))]);
    let mut cluster = Cluster::start(topology, has_tier(seed)).await;
    for (shard, step) in steps {
        history.0.push(format!("seed {seed} at {:?}, shard {shard}: {step:?}", cluster.now()));
        cluster.apply(shard, step).await;
    }
    cluster.coverage()
}

#[test]
#[ignore = "slow"]
fn every_group_receives_what_the_model_says_however_old_the_cluster_is() {
    let remaining = Mutex::new(seeds());
    let failed = Mutex::new(Vec::new());
    let coverage = Mutex::new(Coverage::default());
    let play_remaining = || {
        for seed in std::iter::from_fn(|| remaining.lock().next()) {
            // A panic prints the name of its thread, which says how to play that seed again.
            let named = thread::Builder::new().name(format!("LONG_LIFE_SEEDS={seed}..{}", seed + 1));
            match named.spawn(move || play(seed)).unwrap().join() {
                Ok(of_seed) => coverage.lock().add(of_seed),
                Err(_) => failed.lock().push(seed),
            }
        }
    };
    let threads = seeds().count().div_ceil(SEEDS_PER_THREAD).min(MAX_THREADS);
    thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(play_remaining)));
    let failed = failed.into_inner();
    println!("long life: seeds {:?}, {} failed", seeds(), failed.len());
    let Coverage {
        faults,
        archived_reads,
        archived_lite_reads,
        reads_carried_from_files,
        reads_carried_from_parts,
        lite_actions,
    } = coverage.into_inner();
    let with_tier = seeds().filter(|seed| has_tier(*seed)).count();
    println!(
        "with the tier: {with_tier} seeds, {archived_reads} reads of messages that no disk had, faults {faults:?}"
    );
    println!("lite topics: {archived_lite_reads} messages from the archive, actions {lite_actions:?}");
    println!("carried messages: {reads_carried_from_files} reads from files, {reads_carried_from_parts} from parts");
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    if seeds().count() >= FIXED_SEEDS.count() {
        assert!(archived_reads > 0, "no message was read from the archive");
        assert!(archived_lite_reads > 0, "no lite message was read from the archive");
        assert!(reads_carried_from_files > 0, "no message was read that was carried out of a file");
        assert!(reads_carried_from_parts > 0, "no message was read that was carried out of the archive");
        assert_eq!(Vec::from_iter(lite_actions.into_keys()), LiteAction::ALL, "an action never met a lite message");
    }
    let absent: Vec<_> = TierFault::ALL.into_iter().filter(|fault| !faults.contains_key(fault)).collect();
    assert!(absent.is_empty() || seeds().count() < SEEDS_WITH_ALL_FAULTS, "these faults never took effect: {absent:?}");
}
