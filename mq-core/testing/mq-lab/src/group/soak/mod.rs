//! A round of random faults on a group in network namespaces, under sends, reads and transactions. The seed chooses the faults
//! and the messages. The verdict is that of the crash tests ([`CrashRunObservations`]), and that of `timeline`.

mod clients;
mod faults;
mod timeline;
mod totals;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use self::clients::{SharedSoakClientState, SoakHistory};
use self::faults::GroupFault;
use self::timeline::{QueueObservation, TimedQueueObservation};
pub use self::totals::SoakTotals;
use super::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES, connect};
use crate::crash::evidence::{CrashRunObservations, ObservedTopicContents};
use crate::crash::load::TopicReader;
use crate::crash::log_scan::LogTransactionSummary;
use crate::crash::plan::{SeededMessageGenerator, TOPIC};

const QUICK_CHECKS: &str = "transactionTimeOut=500\ntransactionCheckInterval=500\ntransactionCheckMax=1000\n";
/// A fault lasts this many milliseconds. The group acts after 1 s of silence, and after 2 s without a commit.
const FAULT_MS: std::ops::Range<u64> = 700..3_800;
/// The next fault waits for this many acknowledged sends.
const SENDS_BETWEEN_FAULTS: u64 = 20;
/// Then it waits this many milliseconds only, so that it often meets replicas that are catching up.
const REST_MS: std::ops::Range<u64> = 0..600;
/// This share of the faults ends with a kill of whoever is the master by then.
const SECOND_FAULTS: f64 = 0.2;
const SECOND_FAULT: &str = "the master is killed during another fault";
/// An error names this many violations.
const MAX_SHOWN_VIOLATIONS: usize = 20;

/// Plays every kind of fault once, and more of them until `duration` is over. An odd seed enforces TLS and authentication.
///
/// # Panics
/// When a guarantee is violated, or the group does not recover. The group then prints its logs.
#[must_use]
pub fn round(seed: u64, duration: Duration) -> SoakTotals {
    let configuration = &format!("{SMALL_FILES}{QUICK_CHECKS}");
    let options = GroupOptions {
        configuration,
        topics: &[TOPIC],
        has_namespaces: true,
        is_secured: seed % 2 == 1,
        ..GroupOptions::default()
    };
    let group = tempfile::tempdir().map_err(Into::into).and_then(|directory| ReplicaGroup::start(directory, &options));
    let group = group.unwrap_or_else(|error| panic!("{error:#}"));
    let mut round = SoakRound { group, seed, totals: SoakTotals::default(), fault_log: String::new() };
    if let Err(error) = round.play(duration) {
        let replay =
            format!("cargo run --bin mq-lab -- soak-cluster --seed {seed} --rounds 1 --seconds {}", duration.as_secs());
        panic!("{error:#}\nthe faults:\n{}REPLAY: {replay}", round.fault_log);
    }
    round.totals
}

struct SoakRound {
    group: ReplicaGroup,
    seed: u64,
    totals: SoakTotals,
    /// A line for each fault, with its time.
    fault_log: String,
}

impl SoakRound {
    fn play(&mut self, duration: Duration) -> Result<()> {
        let plan = SeededMessageGenerator { seed: self.seed };
        let replicas = self.group.replicas();
        let load = &SharedSoakClientState::new(plan, replicas.len(), self.group.user()?);
        let log = thread::scope(|scope| {
            for (replica, address) in replicas.into_iter().enumerate() {
                scope.spawn(move || load.produce(replica, address));
                scope.spawn(move || load.read(address));
            }
            let log = self.cause_faults(load, duration).and_then(|()| self.settle(load));
            load.is_running.store(false, Ordering::Relaxed);
            log
        })?;
        let group = &self.group;
        self.totals.equal_bytes = group.equal_logs()?;
        self.totals.masters = group.until("the controller responds", || group.controller())?.1.epoch.0;
        let read_all = || Ok(TopicReader::read_all(plan, connect(&load.user, group.replicas()[group.master()?])?)?);
        let view = group.retry("the topic is read from its start", read_all)?;
        let record = std::mem::take(&mut *load.record.lock());
        let events = all_events(&record, &view, load.now());
        self.verify(&CrashRunObservations { plan, history: record.history, view, log }, &events)
    }

    fn cause_faults(&mut self, load: &SharedSoakClientState, duration: Duration) -> Result<()> {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        for pass in 0.. {
            let mut faults = GroupFault::ALL;
            faults.shuffle(&mut rng);
            for fault in faults {
                if pass > 0 && load.now() > duration {
                    return Ok(());
                }
                let acknowledged = || load.acknowledged().iter().sum::<u64>();
                let enough = acknowledged() + SENDS_BETWEEN_FAULTS;
                self.group.until("sends succeed again", || (acknowledged() >= enough).then_some(()))?;
                thread::sleep(Duration::from_millis(rng.random_range(REST_MS)));
                fault.begin(&mut self.group, &mut rng).context(fault.name())?;
                self.note(load, fault.name());
                thread::sleep(Duration::from_millis(rng.random_range(FAULT_MS)));
                if rng.random_bool(SECOND_FAULTS)
                    && let Some(master) = self.group.current_master()
                {
                    self.group.kill(GroupNodeId::Replica(master))?;
                    self.note(load, SECOND_FAULT);
                }
                self.group.heal()?;
            }
        }
        Ok(())
    }

    fn note(&mut self, load: &SharedSoakClientState, fault: &'static str) {
        *self.totals.faults.entry(fault).or_default() += 1;
        self.fault_log += &format!("{:.3?} (Unix time {} ms): {fault}\n", load.now(), mq_bench::unix_ms());
    }

    /// Waits until sends succeed through every replica, and then until every transaction has ended.
    fn settle(&self, load: &SharedSoakClientState) -> Result<LogTransactionSummary> {
        let group = &self.group;
        group.in_sync()?;
        let before = load.acknowledged();
        let has_progress = || load.acknowledged().iter().zip(&before).all(|(now, before)| now > before);
        group.until("sends succeed through every replica", || has_progress().then_some(()))?;
        load.is_sending.store(false, Ordering::Relaxed);
        group.retry("every transaction has ended", || {
            thread::sleep(Duration::from_millis(500));
            let acknowledged = load.acknowledged();
            let log = LogTransactionSummary::from_directory(&group.store(group.master()?))?;
            ensure!(
                log.open_half_messages().is_empty(),
                "these half messages are open: {:?}",
                log.open_half_messages()
            );
            group.committed()?;
            ensure!(load.acknowledged() == acknowledged, "sends are still in flight");
            Ok(log)
        })
    }

    fn verify(&mut self, evidence: &CrashRunObservations, events: &[TimedQueueObservation]) -> Result<()> {
        self.totals.count(evidence, events);
        let mut violations = [evidence.violations(), timeline::violations(events)].concat();
        let count = violations.len();
        violations.truncate(MAX_SHOWN_VIOLATIONS);
        ensure!(count == 0, "{count} violations, the first of them:\n{}\n{}", violations.join("\n"), self.totals);
        let SoakTotals { messages, committed, parked, reads, ends, .. } = self.totals;
        ensure!(![messages, committed, parked, reads, ends].contains(&0), "this proves nothing:\n{}", self.totals);
        Ok(())
    }
}

/// Adds what only the final read of the topic shows: the offsets of committed messages, and the ends of the queues.
fn all_events(record: &SoakHistory, view: &ObservedTopicContents, now: Duration) -> Vec<TimedQueueObservation> {
    let positions: BTreeMap<_, _> =
        view.messages.iter().filter_map(|(position, seen)| Some((seen.id?, *position))).collect();
    let commits = record.commits.iter().filter_map(|&(id, ended)| {
        positions.get(&id).map(|&(queue, offset)| TimedQueueObservation {
            queue,
            began: ended,
            ended,
            observation: QueueObservation::Exists(offset),
        })
    });
    let ends = view.ends.iter().map(|(&queue, &end)| TimedQueueObservation {
        queue,
        began: now,
        ended: now,
        observation: QueueObservation::Ends(end),
    });
    record.events.iter().copied().chain(commits).chain(ends).collect()
}
