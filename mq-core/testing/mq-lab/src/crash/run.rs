//! Runs a crash test: load, crash, restart, and finally time for every transaction to end.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::evidence::CrashRunObservations;
use super::grpc::{GrpcCoverage, GrpcWorkload};
use super::history::ClientHistory;
use super::load::{Producer, TopicReader};
use super::log_scan::LogTransactionSummary;
use super::plan::SeededMessageGenerator;

/// A broker that can crash and restart with the remaining data.
pub trait CrashTarget {
    fn start(&mut self) -> Result<SocketAddr>;
    /// Ends the broker without any warning.
    fn crash(&mut self) -> Result<()>;
    fn log(&mut self) -> Result<LogTransactionSummary>;
}

/// Which acknowledged messages survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurabilityGuarantee {
    Everything,
    /// Only half messages. Verdicts may be lost, and then the broker checks again, so every transaction still ends as
    /// its producer decided. Plain messages may be lost, even if they were read.
    HalfMessages,
}

#[derive(Clone, Copy, Debug)]
pub struct CrashTest {
    pub seed: u64,
    pub guarantee: DurabilityGuarantee,
    pub crashes: u32,
    pub producers: u16,
    /// True if a gRPC client runs beside the producers. It relies on [`DurabilityGuarantee::Everything`].
    pub with_grpc: bool,
    /// The shortest and the longest load before a crash.
    pub load: (Duration, Duration),
    /// The time in which every transaction must end.
    pub settle_timeout: Duration,
}

#[derive(Debug)]
pub struct CrashReport {
    pub crashes: u32,
    pub evidence: CrashRunObservations,
    pub slowest_start: Duration,
    grpc: Option<GrpcCoverage>,
}

impl CrashTest {
    pub fn run(&self, target: &mut dyn CrashTarget) -> Result<CrashReport> {
        let plan = SeededMessageGenerator { seed: self.seed };
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut producers: Vec<_> = (0..self.producers).map(|number| Producer::new(plan, number)).collect();
        let mut reader = TopicReader::new(plan);
        let mut history = ClientHistory::default();
        let mut slowest_start = Duration::ZERO;
        let mut grpc = None;
        for _ in 0..self.crashes {
            let broker = start(target, &mut slowest_start)?;
            if self.with_grpc && grpc.is_none() {
                grpc = Some(GrpcWorkload::set_up(broker).context("setting up the gRPC client")?);
            }
            let time = rng.random_range(self.load.0..self.load.1);
            let mut learned = under_load(&mut producers, &mut reader, grpc.as_mut(), broker, || {
                std::thread::sleep(time);
                target.crash()
            })?;
            if self.guarantee == DurabilityGuarantee::HalfMessages {
                learned.stored.clear();
                learned.read.clear();
                learned.ended.clear();
                reader = TopicReader::new(plan);
            }
            history.merge(learned);
        }
        let broker = start(target, &mut slowest_start)?;
        let draining = grpc.map(|workload| std::thread::spawn(move || workload.finish(broker)));
        let (after, log) = self.settle(&mut producers, broker, target)?;
        history.merge(after);
        let grpc = draining.map(|client| client.join().expect("clients do not panic")).transpose()?;
        let view = TopicReader::read_all(plan, mq_test_support::BlockingFrameClient::connect(broker)?)
            .context("reading everything back")?;
        let evidence = CrashRunObservations { plan, history, view, log };
        Ok(CrashReport { crashes: self.crashes, evidence, slowest_start, grpc })
    }

    /// Responds to checks, without new messages, until no half message is open.
    fn settle(
        &self,
        producers: &mut [Producer],
        broker: SocketAddr,
        target: &mut dyn CrashTarget,
    ) -> Result<(ClientHistory, LogTransactionSummary)> {
        let stop = AtomicBool::new(true);
        let disconnect = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let running: Vec<_> =
                producers.iter_mut().map(|producer| scope.spawn(|| producer.run(broker, &stop, &disconnect))).collect();
            let deadline = Instant::now() + self.settle_timeout;
            let log = loop {
                std::thread::sleep(Duration::from_millis(250));
                match target.log() {
                    Ok(log) if !log.open_half_messages().is_empty() && Instant::now() < deadline => {}
                    end => break end,
                }
            };
            disconnect.store(true, Ordering::Relaxed);
            let mut history = ClientHistory::default();
            for producer in running {
                history.merge(producer.join().expect("producers do not panic"));
            }
            Ok((history, log?))
        })
    }
}

fn start(target: &mut dyn CrashTarget, slowest: &mut Duration) -> Result<SocketAddr> {
    let began = Instant::now();
    let broker = target.start()?;
    *slowest = began.elapsed().max(*slowest);
    Ok(broker)
}

/// Runs all clients until `crash` returns.
fn under_load(
    producers: &mut [Producer],
    reader: &mut TopicReader,
    grpc: Option<&mut GrpcWorkload>,
    broker: SocketAddr,
    crash: impl FnOnce() -> Result<()>,
) -> Result<ClientHistory> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop = &stop;
        let mut running: Vec<_> =
            producers.iter_mut().map(|producer| scope.spawn(move || producer.run(broker, stop, stop))).collect();
        running.push(scope.spawn(move || reader.follow(broker, stop)));
        if let Some(grpc) = grpc {
            scope.spawn(move || grpc.run(broker, stop));
        }
        let crashed = crash();
        stop.store(true, Ordering::Relaxed);
        let mut history = ClientHistory::default();
        for client in running {
            history.merge(client.join().expect("clients do not panic"));
        }
        crashed.map(|()| history)
    })
}

impl CrashReport {
    /// Fails if an invariant is violated, or if the run was too small to prove anything.
    pub fn verify(&self, min_stored: usize) -> Result<()> {
        let violations = self.evidence.violations();
        let shown = violations.iter().take(20).map(String::as_str).collect::<Vec<_>>().join("\n  ");
        ensure!(
            violations.is_empty(),
            "{} guarantees violated, the first of them:\n  {shown}\n{self}",
            violations.len()
        );
        let stored = self.evidence.history.stored.len();
        ensure!(stored >= min_stored, "only {stored} plain messages were acknowledged: this proves nothing\n{self}");
        for (kind, count) in self.half_messages_by_outcome() {
            ensure!(count > 0, "no transaction was {kind}: this proves nothing\n{self}");
        }
        if let Some(grpc) = self.grpc {
            ensure!(grpc.is_complete(), "a count of the gRPC client is 0: this proves nothing\n{self}");
        }
        Ok(())
    }

    fn half_messages_by_outcome(&self) -> [(&'static str, usize); 3] {
        let CrashRunObservations { log, .. } = &self.evidence;
        let others = log.open_half_messages().len() + log.committed.len() + log.parked.len();
        let rolled_back = log.half_messages.len().saturating_sub(others);
        [("committed", log.committed.len()), ("rolled back", rolled_back), ("parked", log.parked.len())]
    }
}

impl fmt::Display for CrashReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CrashRunObservations { plan, history, view, log } = &self.evidence;
        let half_messages: BTreeMap<_, _> = self.half_messages_by_outcome().into_iter().collect();
        writeln!(f, "seed {}, {} crashes, slowest start {:?}", plan.seed, self.crashes, self.slowest_start)?;
        writeln!(
            f,
            "tried {}, acknowledged {} plain and {} half messages, {} verdicts",
            history.attempted.len(),
            history.stored.len(),
            history.half_messages.len(),
            history.ended.len()
        )?;
        writeln!(
            f,
            "visible {}, in the log {} records, {} half messages: {half_messages:?}, {} open",
            view.messages.len(),
            log.records,
            log.half_messages.len(),
            log.open_half_messages().len()
        )?;
        if let Some(grpc) = self.grpc {
            writeln!(f, "{grpc:?}")?;
        }
        write!(
            f,
            "checks {}, read under load {}, rejected by code {:?}",
            history.checks,
            history.read.len(),
            history.rejected
        )
    }
}
