//! Random histories from a seed: half messages, verdicts (late, repeated, contrary, for the wrong half message), checks
//! and their responses, full disks, clock jumps, kills and power cuts at any write or sync; transactions of one message
//! and of several; responses that wait for the disk and, in every other seed, verdicts that do not. Two runs of a seed
//! are equal.
//!
//! `TXN_SEED=7 cargo test -p txn-coordinator --test it simulation` replays one seed and prints its history;
//! `TXN_RUNS=5000` runs more of them.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::Clock;
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use txn_coordinator::{
    CheckConsumerOffsets, CheckSendResult, DueCheck, EndError, EndResponse, HalfOffset, Outcome, StoredHalf, Verdict,
    VerdictEffect, VerdictRejection,
};

use crate::harness::{GROUP, HalfPosition, Harness, LogContents, end_request, rules};

const RUNS: u64 = 120;
const STEPS: usize = 250;

/// What a transaction's producer responds to a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProducerBehavior {
    Responds(Verdict),
    Silent,
    Offline,
}

struct SimulatedTransaction {
    producer: ProducerBehavior,
    /// Messages that it consists of.
    parts: usize,
    /// Half messages whose send was acknowledged, with the keys of their messages.
    half_messages: Vec<(String, HalfPosition)>,
}

impl SimulatedTransaction {
    fn keys(&self, id: &str) -> Vec<String> {
        if self.parts == 1 { vec![id.into()] } else { (1..=self.parts).map(|part| format!("{id}-{part}")).collect() }
    }
}

/// The transaction that a message with this key belongs to.
fn transaction_id(key: &str) -> &str {
    key.split('-').next().unwrap()
}

struct Simulation {
    harness: Harness<CrashBackend>,
    rng: StdRng,
    transactions: BTreeMap<String, SimulatedTransaction>,
    /// Sent and not yet acknowledged.
    sent: Vec<(String, HalfPosition, StoredHalf)>,
    /// Verdicts are acknowledged before they are on disk: a power cut may take them.
    asynchronous: bool,
    /// Verdicts that wait for the disk, or may still be lost.
    waiting: Vec<(HalfOffset, Outcome, LogOffset)>,
    /// The outcomes that were acknowledged. They must never change.
    acknowledged: BTreeMap<HalfOffset, Outcome>,
    /// The half messages that a commit has named.
    commits: BTreeSet<LogOffset>,
    /// Checks delivered for each half message since the last start, or since its newest copy was stored.
    delivered: BTreeMap<HalfOffset, u32>,
    /// What the broker would have persisted for Apache.
    published: CheckConsumerOffsets,
    fault_at: Option<u64>,
    crashes: u32,
    history: Vec<String>,
}

#[test]
fn simulation_keeps_every_invariant() {
    let seeds: Vec<u64> = match std::env::var("TXN_SEED") {
        Ok(seed) => vec![seed.parse().expect("TXN_SEED is a number")],
        Err(_) => {
            (0..std::env::var("TXN_RUNS").map_or(RUNS, |runs| runs.parse().expect("TXN_RUNS is a number"))).collect()
        }
    };
    let single = seeds.len() == 1;
    let (mut ended, mut crashes) = ([0; 3], 0);
    for seed in seeds {
        let mut simulation = Simulation::new(seed);
        let outcome = catch_unwind(AssertUnwindSafe(|| simulation.run()));
        if single || outcome.is_err() {
            println!("{}", simulation.history.join("\n"));
        }
        if outcome.is_err() {
            panic!("REPLAY: TXN_SEED={seed} cargo test -p txn-coordinator --test it simulation");
        }
        for (total, outcome) in ended.iter_mut().zip([Outcome::Committed, Outcome::RolledBack, Outcome::Parked]) {
            *total += simulation.harness.outcomes().iter().filter(|ended| **ended == Some(outcome)).count();
        }
        crashes += simulation.crashes;
    }
    println!("half messages committed, rolled back, parked: {ended:?}; crashes: {crashes}");
    assert!(
        single || ended.iter().all(|count| *count > 100) && crashes > 100,
        "the simulation covers too few outcomes or crashes"
    );
}

#[test]
fn two_simulations_of_a_seed_are_equal() {
    for seed in 1_000..1_004 {
        let [first, second] = [0, 1].map(|_| {
            let mut simulation = Simulation::new(seed);
            simulation.run();
            simulation.history
        });
        assert_eq!(first, second, "seed {seed}");
    }
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self {
            harness: Harness::new(CrashBackend::new(), Harness::<CrashBackend>::options()),
            rng: StdRng::seed_from_u64(seed),
            transactions: BTreeMap::new(),
            sent: Vec::new(),
            asynchronous: seed % 2 == 1,
            waiting: Vec::new(),
            acknowledged: BTreeMap::new(),
            commits: BTreeSet::new(),
            delivered: BTreeMap::new(),
            published: CheckConsumerOffsets::default(),
            fault_at: None,
            crashes: 0,
            history: Vec::new(),
        }
    }

    fn run(&mut self) {
        for _ in 0..STEPS {
            self.step();
            let operations = self.harness.backend.operations();
            if self.harness.store.poisoned().is_some() || self.fault_at.is_some_and(|fault| operations > fault) {
                self.crash();
            }
        }
        self.settle();
    }

    fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..20 => self.send_half(),
            20..45 => self.flush(),
            45..70 => self.send_verdicts(),
            70..82 => self.tick(),
            82..90 => self.advance(),
            90..92 => self.jump(),
            92..95 => self.checkpoint(),
            95..96 => drop(self.harness.store.settle()),
            96..98 => self.plan_fault(),
            _ => self.crash(),
        }
    }

    fn note(&mut self, line: String) {
        self.history.push(format!("{} {line}", self.harness.clock.now().0 - 1_700_000_000_000));
    }

    fn random_transaction(&mut self) -> Option<String> {
        let ids: Vec<&String> = self.transactions.keys().collect();
        ids.choose(&mut self.rng).map(|id| (*id).clone())
    }

    /// A new transaction, or once more the half message of one of the last ones: its client has not seen the response,
    /// or uses the message again.
    fn send_half(&mut self) {
        let number = self.transactions.len();
        let number = if number > 0 && self.rng.random_bool(0.2) {
            number - 1 - self.rng.random_range(0..number.min(3))
        } else {
            number
        };
        let id = format!("t{number:04}");
        if !self.transactions.contains_key(&id) {
            let producer = match self.rng.random_range(0..10) {
                0..5 => ProducerBehavior::Responds(Verdict::Commit),
                5..8 => ProducerBehavior::Responds(Verdict::Rollback),
                8 => ProducerBehavior::Silent,
                _ => ProducerBehavior::Offline,
            };
            // A commit whose first message names the half message at offset 0 of the log is like one that names none.
            let parts = if number > 0 && self.rng.random_bool(0.3) { self.rng.random_range(2..4) } else { 1 };
            self.transactions.insert(id.clone(), SimulatedTransaction { producer, parts, half_messages: Vec::new() });
        }
        let keys = self.transactions[&id].keys(&id);
        let (number, key) = keys.iter().enumerate().collect::<Vec<_>>().choose(&mut self.rng).copied().unwrap();
        let part = format!("{}/{}", number + 1, keys.len());
        let shared = [("CHECKBACK_SHARED_ID", &*id), ("CHECKBACK_PART", &*part)];
        let message = self.harness.message(key, if keys.len() > 1 { &shared } else { &[] });
        match self.harness.try_append(message) {
            Ok((position, stored)) => {
                self.note(format!("half {} of {key}", position.half));
                self.sent.push((key.clone(), position, stored));
            }
            Err(error) => self.note(format!("half of {key}: {error}")),
        }
    }

    fn flush(&mut self) {
        if self.harness.store.flush().is_err() {
            return self.note("flush failed".into());
        }
        let durable = self.harness.store.durable();
        let (stored_now, sent) =
            std::mem::take(&mut self.sent).into_iter().partition(|(_, position, _)| position.log < durable);
        let (responded, waiting) = std::mem::take(&mut self.waiting).into_iter().partition(|(.., at)| *at <= durable);
        (self.sent, self.waiting) = (sent, waiting);
        for (key, position, stored) in Vec::from_iter(stored_now) as Vec<(String, HalfPosition, StoredHalf)> {
            self.harness.coordinator.stored([stored]);
            for half in self.harness.coordinator.find(GROUP, transaction_id(&key)) {
                self.delivered.remove(&half);
            }
            self.transactions.get_mut(transaction_id(&key)).unwrap().half_messages.push((key, position));
        }
        for (half, outcome, _) in Vec::from_iter(responded) as Vec<(HalfOffset, Outcome, LogOffset)> {
            self.record_acknowledged(half, outcome);
        }
        self.note(format!("flush to {durable}"));
    }

    fn record_acknowledged(&mut self, half: HalfOffset, outcome: Outcome) {
        assert_eq!(
            *self.acknowledged.entry(half).or_insert(outcome),
            outcome,
            "{half} was acknowledged with two outcomes"
        );
    }

    /// One verdict, or the batch of a read.
    fn send_verdicts(&mut self) {
        let count = if self.rng.random_bool(0.5) { 1 } else { self.rng.random_range(2..8) };
        let verdicts: Vec<_> = (0..count).filter_map(|_| self.verdict()).collect();
        self.end(&verdicts);
    }

    /// Mostly what the producer means; at times something else, or for a half message of another transaction.
    fn verdict(&mut self) -> Option<(String, HalfPosition, Verdict)> {
        let id = self.random_transaction()?;
        let transaction = &self.transactions[&id];
        let (key, position) = transaction.half_messages.choose(&mut self.rng).cloned()?;
        let verdict = match (transaction.producer, self.rng.random_range(0..10)) {
            (ProducerBehavior::Responds(verdict), 0..7) => verdict,
            (ProducerBehavior::Silent | ProducerBehavior::Offline, 0..7) => return None,
            (_, 7) => Verdict::Unknown,
            (_, 8) => Verdict::Commit,
            _ => Verdict::Rollback,
        };
        if self.rng.random_bool(0.1) {
            let other = self.random_transaction().filter(|other| *other != id)?;
            let error = self.harness.end(position, &other, verdict).unwrap_err();
            assert!(
                matches!(error, EndError::Rejected(VerdictRejection::WrongTransaction) | EndError::Read(_)),
                "{error}"
            );
            return None;
        }
        Some((key, position, verdict))
    }

    fn end(&mut self, verdicts: &[(String, HalfPosition, Verdict)]) {
        let requests: Vec<_> =
            verdicts.iter().map(|(id, position, verdict)| end_request(*position, id, *verdict)).collect();
        for ((id, position, verdict), response) in verdicts.iter().zip(self.harness.coordinator.end(&requests)) {
            self.ended(id, *position, *verdict, response);
        }
    }

    fn ended(&mut self, key: &str, position: HalfPosition, verdict: Verdict, response: Result<EndResponse, EndError>) {
        let id = transaction_id(key);
        if verdict == Verdict::Commit {
            self.commits.insert(position.log);
        }
        match response {
            Ok(ended) => {
                self.note(format!("{verdict:?} {} of {id}: {:?}", position.half, ended.effect));
                match ended.effect {
                    VerdictEffect::Decided(outcome) => {
                        assert_eq!(self.acknowledged.get(&position.half), None, "{id} ended twice");
                        let copies = self.harness.coordinator.find(GROUP, id);
                        assert!(outcome != Outcome::Committed || copies.is_empty(), "{id} left {copies:?} open");
                        self.acknowledge(position.half, outcome, ended.required_offset);
                    }
                    // Until a copy has its own OP record, a restart may treat it as a new transaction.
                    VerdictEffect::Repeated(_) if self.harness.coordinator.outcome(position.half).is_none() => {}
                    VerdictEffect::Repeated(outcome) => self.acknowledge(position.half, outcome, ended.required_offset),
                    VerdictEffect::Unknown => assert_eq!(verdict, Verdict::Unknown),
                }
            }
            Err(EndError::Rejected(VerdictRejection::Contrary(outcome))) => {
                self.note(format!("{verdict:?} {} of {id}: already {outcome}", position.half));
                assert!(
                    self.acknowledged.get(&position.half).is_none_or(|acknowledged| *acknowledged == outcome),
                    "{id}"
                );
            }
            Err(EndError::Rejected(VerdictRejection::Incomplete { present, total })) => {
                self.note(format!("{verdict:?} {} of {key}: {present} of {total}", position.half));
                let transaction = &self.transactions[id];
                let open = self.harness.coordinator.find(GROUP, id);
                let stored_now = transaction.half_messages.iter().filter(|(_, position)| open.contains(&position.half));
                let stored_now: BTreeSet<_> = stored_now.map(|(key, _)| key).collect();
                assert!(
                    usize::from(total) == transaction.parts && stored_now.len() < transaction.parts,
                    "{id}: {stored_now:?}"
                );
            }
            Err(error @ (EndError::Append(_) | EndError::Read(_))) => {
                self.note(format!("{verdict:?} {} of {id}: {error}", position.half));
            }
            Err(error) => panic!("{verdict:?} {} of {id}: {error}", position.half),
        }
    }

    fn acknowledge(&mut self, half: HalfOffset, outcome: Outcome, required_offset: LogOffset) {
        self.waiting.push((half, outcome, required_offset));
        if self.asynchronous {
            self.record_acknowledged(half, outcome);
        }
    }

    fn tick(&mut self) {
        let due = self.harness.coordinator.next_due();
        let checks = self.harness.tick();
        assert!(checks.is_empty() || due.is_some_and(|due| due <= self.harness.clock.now()));
        for check in checks {
            self.respond(&check);
        }
    }

    fn respond(&mut self, check: &DueCheck) {
        let checked = mq_protocol::record::StoredMessage::decode(&check.request.body).unwrap();
        let id = checked.message.property("UNIQ_KEY").unwrap().to_owned();
        assert_eq!(checked.message.body, self.harness.message(&id, &[]).body);
        let producer = self.transactions[transaction_id(&id)].producer;
        if producer == ProducerBehavior::Offline {
            return self.harness.coordinator.check_result(check.half, CheckSendResult::NoProducer);
        }
        self.note(format!("check {} of {} ({id})", check.attempt, check.half));
        self.harness.coordinator.check_result(check.half, CheckSendResult::Delivered);
        let delivered = self.delivered.entry(check.half).or_default();
        *delivered += 1;
        assert!(*delivered <= rules().check_max && check.attempt <= rules().check_max, "{id} is checked too often");
        if let ProducerBehavior::Responds(verdict) = producer
            && self.rng.random_bool(0.5)
        {
            let position = HalfPosition { half: check.half, log: checked.log_offset };
            self.end(&[(id, position, verdict)]);
        }
    }

    fn advance(&mut self) {
        let seconds = self.rng.random_range(1..40);
        self.harness.advance(seconds);
        self.published = self.harness.coordinator.progress();
    }

    fn jump(&mut self) {
        let hours = self.rng.random_range(-73..=73) * 3_600_000;
        self.note(format!("the clock jumps by {hours} ms"));
        self.harness.clock.set(UnixMillis(self.harness.clock.now().0 + hours));
    }

    fn checkpoint(&mut self) {
        let saved = self.harness.coordinator.checkpoint();
        self.note(format!("checkpoint: {}", saved.is_ok()));
        self.published = self.harness.coordinator.progress();
    }

    /// At one of the next writes or syncs: the disk is full, broken, or power fails.
    fn plan_fault(&mut self) {
        let at = self.harness.backend.operations() + self.rng.random_range(0..12);
        let fault = *[InjectedFault::PowerCut, InjectedFault::Fails(std::io::ErrorKind::StorageFull)]
            .choose(&mut self.rng)
            .unwrap();
        self.note(format!("{fault:?} at operation {at}"));
        self.harness.backend.plan(at, fault);
        if fault == InjectedFault::PowerCut && self.fault_at.is_none() {
            self.fault_at = Some(at);
        }
    }

    /// Ends the process, with what was not synced lost or not, and starts it again.
    fn crash(&mut self) {
        let mode = *CrashMode::ALL.choose(&mut self.rng).unwrap();
        let found = self.harness.backend.crash(mode, self.rng.random());
        if mode != CrashMode::Keep || self.harness.store.poisoned().is_some() {
            // A verdict that was acknowledged early may be lost.
            let durable = self.harness.store.durable();
            for (half, ..) in self.waiting.iter().filter(|(.., at)| *at > durable) {
                self.acknowledged.remove(half);
            }
        }
        self.note(format!(
            "crash: {mode:?}, the log ends at {}, durable to {}",
            self.harness.store.end(),
            self.harness.store.durable()
        ));
        self.harness.restart_on(found);
        self.note(format!("{:?}", self.harness.recovered));
        self.crashes += 1;
        self.fault_at = None;
        self.sent.clear();
        self.waiting.clear();
        self.delivered.clear();
        // Closes what was torn, a batch at a time.
        while self.harness.coordinator.next_due().is_some_and(|due| due <= self.harness.clock.now()) {
            self.tick();
        }
        self.audit();
    }

    /// Every check gets a response and nothing fails any more: in bounded time nothing is pending.
    fn settle(&mut self) {
        self.crash();
        for transaction in
            self.transactions.values_mut().filter(|transaction| transaction.producer == ProducerBehavior::Offline)
        {
            transaction.producer =
                *[ProducerBehavior::Offline, ProducerBehavior::Silent].choose(&mut self.rng).unwrap();
        }
        for _ in 0..400 {
            self.tick();
            self.flush();
            if self.harness.coordinator.stats().pending_half_messages == 0 {
                break;
            }
            self.harness.clock.advance(Duration::from_secs(30));
        }
        self.audit();
        assert!(
            self.harness.outcomes().iter().all(Option::is_some),
            "every half has ended: {:?}",
            self.harness.outcomes()
        );
    }

    /// Each committed or parked half message is followed by its message, and each message was made from such a half
    /// message, once.
    fn audit_messages(&self, found: &LogContents) {
        let records = self.harness.store.scan(LogOffset::ZERO).map(Result::unwrap);
        let half_messages = records.filter(|record| record.message.topic == mq_protocol::topic::HALF);
        let half_messages: BTreeMap<_, _> =
            half_messages.map(|half| (half.log_offset, HalfOffset::from(half.queue_offset))).collect();
        for (outcome, records) in [(Outcome::Committed, &found.real), (Outcome::Parked, &found.parked)] {
            let has_outcome = |half: HalfOffset| self.harness.coordinator.outcome(half) == Some(outcome);
            for (at, half) in half_messages.iter().filter(|(_, half)| has_outcome(**half)) {
                let key = &found.half_messages[&half.0];
                let keys = match outcome {
                    Outcome::Committed => self.transactions[transaction_id(key)].keys(transaction_id(key)),
                    _ => vec![key.clone()],
                };
                let follows = |key: &String| records.get(key).into_iter().flatten().any(|made| made.log_offset > *at);
                assert!(keys.iter().all(follows), "half {half} of {key} is {outcome}, and a message is missing");
            }
            let mut sources = BTreeSet::new();
            for (key, made) in records.iter().flat_map(|(key, all)| all.iter().map(move |made| (key, made))) {
                let source = made.message.prepared_transaction_offset;
                assert!(
                    has_outcome(half_messages[&source]) && sources.insert(source),
                    "{key} from the half at {source}"
                );
                let is_single = self.transactions[transaction_id(key)].parts == 1;
                assert!(outcome == Outcome::Parked || !is_single || self.commits.contains(&source), "{key}: no commit");
            }
        }
    }

    fn audit(&mut self) {
        self.flush();
        let found = self.harness.read_log();
        self.audit_messages(&found);
        for (half, acknowledged) in &self.acknowledged {
            assert_eq!(self.harness.coordinator.outcome(*half), Some(*acknowledged), "half {half}");
        }
        for (id, transaction) in &self.transactions {
            assert!(
                transaction
                    .half_messages
                    .iter()
                    .all(|(key, position)| found.half_messages.get(&position.half.0) == Some(key)),
                "{id} lost a half"
            );
        }
        for real in found.real.values().flatten() {
            let id = real.message.property("UNIQ_KEY").unwrap();
            assert_eq!(real.message.body, self.harness.message(id, &[]).body);
        }
        let open: Vec<u64> = found
            .half_messages
            .keys()
            .copied()
            .filter(|half| self.harness.coordinator.outcome(HalfOffset(*half)).is_none())
            .collect();
        assert_eq!(self.harness.apache_would_check(self.published), open, "with {:?}", self.published);
        self.published = self.harness.coordinator.progress();
    }
}
