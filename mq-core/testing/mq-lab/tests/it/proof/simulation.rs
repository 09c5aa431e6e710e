//! Runs plans: all single faults, all pairs, and one that the environment names.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use mq_test_support::CaseSampling;
use tokio::runtime::Builder;

use super::mutants;
use super::orders::TransactionScenario;
use super::points::{FaultKind, FaultPlan, FaultPoint, ScheduledFault, WorkloadKind};
use super::simulator::Simulator;

/// Everything has to settle within this many steps of time.
const MAX_SETTLE_STEPS: u32 = 40;
/// A run gets this many more rounds to reach a second fault.
const MAX_EXTRA_ROUNDS: u32 = 4;
/// Faults are tried at this many first visits of a point in a round.
const MAX_VISITS: u32 = 5;

/// CI plays one run in this many. The number of runs per point is no multiple of it, so every point is
/// covered.
const SAMPLE_STRIDE: usize = 17;

impl Simulator {
    async fn run(&mut self, rounds: u32) {
        for round in 0..rounds + MAX_EXTRA_ROUNDS {
            let may_take_longer = !matches!(self.plan.workload, WorkloadKind::Basic | WorkloadKind::ClockJumps);
            if round >= rounds && (!may_take_longer || self.plan.faults.is_empty()) {
                break;
            }
            self.start_what_is_down().await;
            match self.plan.workload {
                WorkloadKind::Features => self.features_round(round).await,
                WorkloadKind::Publishing => self.publishing_round(round).await,
                WorkloadKind::CommitOrder => self.commit_order_round(round).await,
                WorkloadKind::Outbox => self.outbox_round(round).await,
                _ => self.basic_round(round).await,
            }
        }
        for _ in 0..MAX_SETTLE_STEPS {
            self.run_relays().await;
            self.pass_time(Duration::from_secs(30)).await;
            self.consume().await;
            if self.broker().coordinator.stats().pending_half_messages == 0
                && self.is_drained()
                && self.orders.committed().outbox_rows == 0
            {
                break;
            }
        }
        self.audit_settled();
    }

    /// Plays a round that passes every point even without faults.
    async fn basic_round(&mut self, round: u32) {
        let works = [
            TransactionScenario::Pays,
            TransactionScenario::PaysInParts,
            TransactionScenario::Declines,
            TransactionScenario::Pays,
            TransactionScenario::BeginsAnew,
        ];
        for (number, work) in (1..).zip(works) {
            self.facts.loses_end = number == 4;
            self.submit_order(format!("order-{round}-{number}"), work).await;
            self.facts.loses_end = false;
            self.consume().await;
        }
        self.finish_round().await;
    }

    /// Lets checkbacks settle the round's orders and park an orphan, and deletes old markers.
    pub(crate) async fn finish_round(&mut self) {
        self.send_orphan().await;
        for seconds in [40, 120] {
            self.pass_time(Duration::from_secs(seconds)).await;
            self.consume().await;
            self.facts.consumed_saved = self.facts.consumed;
        }
        self.clean().await;
    }
}

/// Plays the plan that `PROOF` names, and nothing else.
const REPLAY: &str = "cargo test --test it -- proof::simulation::the_plan --nocapture";

/// The result of a run.
pub(crate) struct SimulationResult {
    simulator: Simulator,
    pub(crate) violation: Option<String>,
}

pub(crate) fn run_plan(plan: FaultPlan, rounds: u32) -> SimulationResult {
    let mut simulator = Simulator::new(plan);
    let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulator.run(rounds))));
    let violation = ended.err().map(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
    });
    SimulationResult { simulator, violation }
}

fn check_plan(plan: &FaultPlan, rounds: u32) -> Simulator {
    let SimulationResult { simulator, violation } = run_plan(plan.clone(), rounds);
    if let Some(violation) = violation {
        println!("{}", simulator.history.join("\n"));
        let Some(mutant) = mutants::active() else { panic!("{violation}\nREPLAY: PROOF={plan} {REPLAY}") };
        // Most mutants exist only in this program, and cargo would build another one.
        let program = std::env::current_exe().expect("this program has a path");
        let variable = mq_testkit::mutation::MUTANT_VARIABLE;
        panic!(
            "{violation}\nREPLAY: {variable}={} PROOF={plan} {} the_plan --nocapture",
            mutant.name,
            program.display()
        );
    }
    assert!(simulator.plan.faults.is_empty(), "{plan}: not reached: {}", simulator.plan);
    simulator
}

/// Counts the visits of each point in one round of this workload.
fn visits(workload: WorkloadKind) -> BTreeMap<FaultPoint, u32> {
    let simulator = check_plan(&FaultPlan::new([], 0).on(workload), 1);
    assert!(FaultPoint::ALL.iter().all(|point| simulator.visits.contains_key(point)), "{:?}", simulator.visits);
    simulator.visits
}

/// Every kind of fault at each point, at each of its first visits in a round, with short and long delays and downtimes.
pub(crate) fn singles() -> impl Iterator<Item = FaultPlan> {
    let visits = visits(WorkloadKind::Basic);
    let each = |point| FaultKind::ALL.into_iter().map(move |kind| (point, kind));
    FaultPoint::ALL.into_iter().flat_map(each).flat_map(move |(point, kind)| {
        let visits = visits[&point].min(MAX_VISITS);
        (0..visits).flat_map(move |visit| {
            (0..3).map(move |seed| FaultPlan::new([ScheduledFault { point, kind, visit }], seed))
        })
    })
}

/// Every kind of fault at each point, at visits that are spread over a round of this workload.
pub(crate) fn spread_singles(workload: WorkloadKind) -> impl Iterator<Item = FaultPlan> {
    let visits = visits(workload);
    let each = |point| FaultKind::ALL.into_iter().map(move |kind| (point, kind));
    FaultPoint::ALL.into_iter().flat_map(each).enumerate().flat_map(move |(number, (point, kind))| {
        let (visits, tried) = (visits[&point], visits[&point].min(3));
        let plan =
            move |visit| FaultPlan::new([ScheduledFault { point, kind, visit }], u64::from(visit) + number as u64);
        (0..tried).map(move |at| plan(at * visits / tried).on(workload))
    })
}

/// Every kind of fault and both cancellations at each visit of each point, so that each way to publish gets them all.
pub(crate) fn singles_at_each_visit(workload: WorkloadKind) -> impl Iterator<Item = FaultPlan> {
    let visits = visits(workload);
    let each = |point| FaultKind::ALL.into_iter().chain(FaultKind::CANCELLATIONS).map(move |kind| (point, kind));
    FaultPoint::ALL.into_iter().flat_map(each).enumerate().flat_map(move |(number, (point, kind))| {
        // Three seeds in a row have the three lengths of a delay.
        let seeds: u64 = if kind == FaultKind::Delay { 3 } else { 1 };
        (0..visits[&point]).flat_map(move |visit| {
            let first = u64::from(visit) + number as u64;
            let fault = ScheduledFault { point, kind, visit };
            (first..first + seeds).map(move |seed| FaultPlan::new([fault], seed).on(workload))
        })
    })
}

/// Every fault at the appends that may publish predecessors. The other singles and the pairs are thinned out, because the
/// other workloads cover most of their code.
pub(crate) fn commit_order_plans() -> impl Iterator<Item = FaultPlan> {
    let (at_append, others): (Vec<_>, Vec<_>) = singles_at_each_visit(WorkloadKind::CommitOrder)
        .partition(|plan| matches!(plan.faults[0].point, FaultPoint::DecisionAppended | FaultPoint::DecisionDurable));
    let pairs = pairs(WorkloadKind::CommitOrder, 0..seeds() / 2);
    at_append.into_iter().chain(others.into_iter().step_by(7)).chain(pairs.step_by(3))
}

/// Every fault at each step of the writers and the relays. The cancellations and the faults of the other processes are thinned
/// out, because the other workloads cover their code.
pub(crate) fn outbox_singles() -> impl Iterator<Item = FaultPlan> {
    let (at_sender, others): (Vec<_>, Vec<_>) = singles_at_each_visit(WorkloadKind::Outbox).partition(|plan| {
        let ScheduledFault { point, kind, .. } = plan.faults[0];
        point <= FaultPoint::EndAcked && FaultKind::ALL.contains(&kind)
    });
    at_sender.into_iter().chain(others.into_iter().step_by(11))
}

/// The clock jumps at each point: that of the broker, of the services, or of all.
pub(crate) fn clock_jumps() -> impl Iterator<Item = FaultPlan> {
    let visits = visits(WorkloadKind::ClockJumps);
    let each = |point| FaultKind::CLOCK_JUMPS.into_iter().map(move |kind| (point, kind));
    FaultPoint::ALL.into_iter().flat_map(each).enumerate().flat_map(move |(number, (point, kind))| {
        let visit = number as u32 % visits[&point].min(MAX_VISITS);
        (0..3)
            .map(move |seed| FaultPlan::new([ScheduledFault { point, kind, visit }], seed).on(WorkloadKind::ClockJumps))
    })
}

/// A crash at each point, and a second one at each point during or after the recovery.
pub(crate) fn pairs(workload: WorkloadKind, seeds: Range<u64>) -> impl Iterator<Item = FaultPlan> {
    let visits = visits(workload);
    let max_visits = match workload {
        WorkloadKind::Publishing | WorkloadKind::CommitOrder | WorkloadKind::Outbox => u32::MAX,
        _ => MAX_VISITS,
    };
    let ordered = FaultPoint::ALL.into_iter().flat_map(|first| FaultPoint::ALL.map(|second| (first, second)));
    ordered.enumerate().flat_map(move |(number, (first, second))| {
        let visits = u64::from(visits[&first].min(max_visits));
        seeds.clone().map(move |seed| {
            let mixed = (number as u64 + 1).wrapping_mul(seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
            let kind = |bit: u64| if mixed & bit == 0 { FaultKind::CrashBefore } else { FaultKind::CrashAfter };
            let visit = |spread: u64| (mixed / 16 % spread) as u32;
            let first = ScheduledFault { point: first, kind: kind(1), visit: visit(visits) };
            let second = ScheduledFault { point: second, kind: kind(2), visit: visit(2) };
            FaultPlan::new([first, second], mixed).on(workload)
        })
    })
}

/// Nested requests of processes need more stack than a test's thread has.
pub(crate) fn on_large_stack<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    const STACK_BYTES: usize = 256 << 20;
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work).expect("a thread");
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Checks all plans, and returns their number.
fn check_all(plans: impl Iterator<Item = FaultPlan>, rounds: u32) -> usize {
    plans.inspect(|plan| drop(check_plan(plan, rounds))).count()
}

/// Checks all of these plans or a sample, and describes how many were played.
fn check_sample(plans: fn() -> Box<dyn Iterator<Item = FaultPlan>>, rounds: u32) -> String {
    let share = CaseSampling::from_env();
    let (all, runs) =
        on_large_stack(move || (plans().count(), check_all(share.one_in(SAMPLE_STRIDE, plans()), rounds)));
    if runs == all { format!("{all} runs") } else { format!("{runs} of {all} runs") }
}

fn show(what: &str) {
    println!("{what}, 0 violations{}", CaseSampling::from_env().report_suffix());
}

#[test]
fn every_single_fault_keeps_every_invariant() {
    let runs = check_sample(|| Box::new(singles()), 2);
    show(&format!("{} singles ({runs})", FaultPoint::ALL.len() * FaultKind::ALL.len()));
}

#[test]
#[ignore = "slow"]
fn every_pair_of_crashes_keeps_every_invariant() {
    let runs = check_sample(|| Box::new(pairs(WorkloadKind::Basic, 0..seeds())), 3);
    show(&format!("{} pairs ({runs})", FaultPoint::ALL.len() * FaultPoint::ALL.len()));
}

#[test]
#[ignore = "slow"]
fn publishing_handlers_delays_and_order_keep_every_invariant() {
    let singles = check_sample(|| Box::new(spread_singles(WorkloadKind::Features)), 1);
    let pairs = check_sample(|| Box::new(pairs(WorkloadKind::Features, 0..seeds() / 2)), 1);
    let days = "with publishing handlers, delays, order and operators";
    show(&format!("{days}: {} singles ({singles}), pairs ({pairs})", FaultPoint::ALL.len() * FaultKind::ALL.len()));
}

#[test]
#[ignore = "slow"]
fn each_way_to_publish_survives_every_fault_or_cancellation() {
    let runs = check_sample(|| Box::new(singles_at_each_visit(WorkloadKind::Publishing)), 1);
    let number = FaultPoint::ALL.len() * (FaultKind::ALL.len() + FaultKind::CANCELLATIONS.len());
    show(&format!("each way to publish: {number} singles and cancellations ({runs})"));
}

#[test]
#[ignore = "slow"]
fn each_way_to_publish_survives_every_pair_of_crashes() {
    let runs = check_sample(|| Box::new(pairs(WorkloadKind::Publishing, 0..seeds() / 2)), 1);
    show(&format!("each way to publish: pairs ({runs})"));
}

#[test]
#[ignore = "slow"]
fn messages_of_a_key_keep_the_order_of_their_database_commits() {
    let runs = check_sample(|| Box::new(commit_order_plans()), 1);
    show(&format!("commit order on two instances: singles, cancellations and pairs ({runs})"));
}

#[test]
#[ignore = "slow"]
fn two_relays_without_a_lease_survive_every_single_fault() {
    let runs = check_sample(|| Box::new(outbox_singles()), 1);
    show(&format!("the outbox with two relays: singles ({runs})"));
}

#[test]
#[ignore = "slow"]
fn two_relays_without_a_lease_survive_every_pair_of_crashes() {
    let runs = check_sample(|| Box::new(pairs(WorkloadKind::Outbox, 0..seeds() / 2)), 1);
    show(&format!("the outbox with two relays: pairs ({runs})"));
}

#[test]
#[ignore = "slow"]
fn clock_jumps_keep_every_invariant() {
    let runs = check_sample(|| Box::new(clock_jumps()), 2);
    let clock_jumps = FaultPoint::ALL.len() * FaultKind::CLOCK_JUMPS.len();
    show(&format!("{clock_jumps} jumps of a clock, back and up to 73 h ahead ({runs})"));
}

/// `PROOF_SEEDS` selects a longer run.
fn seeds() -> u64 {
    std::env::var("PROOF_SEEDS").map_or(2, |seeds| seeds.parse().expect("PROOF_SEEDS is a number"))
}

#[test]
fn the_plan_that_the_environment_names() {
    let Ok(plan) = std::env::var("PROOF") else { return };
    let history = on_large_stack(move || {
        check_plan(&plan.parse().expect("PROOF is point:kind:visit,…,seed, as it is printed"), 3).history
    });
    println!("{}", history.join("\n"));
}

#[test]
#[ignore = "slow"]
fn two_runs_of_a_plan_are_equal() {
    on_large_stack(|| {
        let plans = pairs(WorkloadKind::Basic, 100..101).step_by(97).chain(singles().step_by(211));
        for plan in plans
            .chain(spread_singles(WorkloadKind::Features).step_by(149))
            .chain(singles_at_each_visit(WorkloadKind::Publishing).step_by(499))
            .chain(commit_order_plans().step_by(293))
            .chain(outbox_singles().step_by(293))
            .chain(clock_jumps().step_by(67))
        {
            let [first, second] = [0, 1].map(|_| check_plan(&plan, 3).history);
            assert_eq!(first, second, "{plan}");
        }
    });
}
