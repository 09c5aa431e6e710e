//! Mutation tests of the proof, which has to catch each mutant. A few are played beside the product, by the proof's own
//! broker and consumer; the others are built into a copy of the sources. `PROOF_MUTANT` switches one on, in a process
//! of its own.

mod table;

use std::path::Path;
use std::sync::{LazyLock, Mutex};

use mq_testkit::mutation::{MUTANT_VARIABLE, SourceEdit, test_command};
use mq_testkit::process::workspace;

use super::points::{FaultPlan, FaultPoint, WorkloadKind};
use super::simulation::{
    commit_order_plans, on_large_stack, outbox_singles, pairs, run_plan, singles, singles_at_each_visit, spread_singles,
};
use table::{MUTANTS, Mutant};

/// The proof, built from sources with all mutants in them.
const PROGRAM: &str = "target/proof/mutants";
/// A child prints this before the plan and the violation that it has found.
const FOUND: &str = "found: ";

/// The mutant that this process plays.
pub(super) fn active() -> Option<&'static Mutant> {
    static ACTIVE: LazyLock<Option<&Mutant>> = LazyLock::new(|| {
        let name = std::env::var(MUTANT_VARIABLE).ok()?;
        let mutant = MUTANTS.iter().find(|mutant| mutant.name == name);
        let mutant =
            mutant.unwrap_or_else(|| panic!("{MUTANT_VARIABLE}={name} is not a mutant of proof/mutants/table.rs"));
        let is_here = mutant.edits.is_empty() || module_path!().starts_with("mutants::");
        assert!(is_here, "{name} is in the program {PROGRAM} only, which the test `mutants::proof` builds");
        Some(mutant)
    });
    *ACTIVE
}

pub(super) fn is_active(mutant: &str) -> bool {
    active().is_some_and(|active| active.name == mutant)
}

fn page() -> String {
    std::fs::read_to_string(workspace().join("docs/internals/proof.md")).unwrap()
}

impl Mutant {
    fn row(&self) -> String {
        format!("| `{}` | ", self.name)
    }

    /// The first run that sees it, and the violation. A run without faults comes first, because the other plans are
    /// derived from one.
    fn first_violation(&self) -> Option<(FaultPlan, String)> {
        let violated = |plan: FaultPlan| run_plan(plan.clone(), 2).violation.map(|violation| (plan, violation));
        let is_near = |point| self.near.map_or(point <= FaultPoint::HalfAcked, |near| near == point);
        violated(FaultPlan::new([], 0).on(self.workload)).or_else(|| {
            let mut plans: Vec<_> = match self.workload {
                WorkloadKind::Features => spread_singles(self.workload).collect(),
                WorkloadKind::Publishing => singles_at_each_visit(self.workload).collect(),
                WorkloadKind::CommitOrder => commit_order_plans().collect(),
                WorkloadKind::Outbox => outbox_singles().collect(),
                _ => singles().chain(pairs(WorkloadKind::Basic, 0..1)).collect(),
            };
            plans.sort_by_key(|plan| plan.faults.front().is_some_and(|fault| !is_near(fault.point)));
            plans.into_iter().find_map(violated)
        })
    }
}

/// The child of `catch`. Without its variable, an ordinary test, it does nothing.
#[test]
fn first_run_that_catches_the_active_mutant() {
    let Some(mutant) = active().filter(|_| std::env::var("PROOF").is_err()) else { return };
    if let Some((plan, violation)) = on_large_stack(|| mutant.first_violation()) {
        println!("\n{FOUND}{plan} {violation}");
    }
}

/// Returns the first run that sees the mutant, and the violation.
fn catch(program: &Path, mutant: &Mutant) -> Option<(String, String)> {
    let child = test_command(program, "proof::mutants::first_run_that_catches_the_active_mutant")
        .arg("--nocapture")
        .env(MUTANT_VARIABLE, mutant.name)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&child.stdout).into_owned();
    let (plan, violation) = stdout.lines().find_map(|line| line.strip_prefix(FOUND))?.split_once(' ')?;
    Some((plan.to_owned(), violation.to_owned()))
}

/// Checks that each mutant is caught by the invariant that the docs name, and prints a table.
fn assert_all_caught(program: &Path, mutants: &[&Mutant]) {
    let (waiting, caught) = (Mutex::new(mutants.iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let Some(mutant) = waiting.lock().unwrap().next() else { return };
                    let found = catch(program, mutant);
                    caught.lock().unwrap().push((*mutant, found));
                }
            });
        }
    });
    let (page, mut table, mut wrong) = (page(), Vec::new(), Vec::new());
    for (mutant, found) in caught.into_inner().unwrap() {
        let Some((plan, violation)) = found else {
            wrong.push(format!("{} is not caught", mutant.name));
            continue;
        };
        table.push(format!("{:<23} {plan:<32} {violation}", mutant.name));
        // The simulation's sample may lack this plan, so the real code plays it here.
        let control: FaultPlan = plan.parse().unwrap();
        if let Some(violation) = on_large_stack(move || run_plan(control, 2).violation) {
            wrong.push(format!("{plan} fails without a mutant: {violation}"));
        }
        let (claim, _) = violation.split_once(": ").unwrap_or(("panic", ""));
        if !page.lines().any(|line| line.starts_with(&mutant.row()) && line.ends_with(&format!(" | {claim} |"))) {
            wrong.push(format!("docs/internals/proof.md does not say that {} is found by {claim}", mutant.name));
        }
    }
    table.sort();
    println!("{}\n{} of {} mutants caught", table.join("\n"), table.len(), mutants.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_mutant_is_documented() {
    let page = page();
    let rows: Vec<_> =
        page.lines().filter(|line| MUTANTS.iter().any(|mutant| line.starts_with(&mutant.row()))).collect();
    assert_eq!(rows.len(), MUTANTS.len(), "the table of docs/internals/proof.md has {rows:#?}");
}

#[test]
#[ignore = "slow"]
fn every_mutant_without_edits_is_caught() {
    let beside: Vec<_> = MUTANTS.iter().filter(|mutant| mutant.edits.is_empty()).collect();
    assert_all_caught(&std::env::current_exe().unwrap(), &beside);
}

/// Returns each edit with the name of its mutant.
pub(crate) fn edits() -> impl Iterator<Item = (&'static str, &'static SourceEdit)> {
    MUTANTS.iter().flat_map(|mutant| mutant.edits.iter().map(move |edit| (mutant.name, edit)))
}

/// Checks all mutants with the proof that was built with their [`edits`], and keeps that program for replays.
pub(crate) fn assert_caught_by(program: &Path) {
    let place = workspace().join(PROGRAM);
    let _ = std::fs::remove_file(&place);
    std::fs::hard_link(program, &place).unwrap();
    assert_all_caught(&place, &MUTANTS.iter().collect::<Vec<_>>());
}
