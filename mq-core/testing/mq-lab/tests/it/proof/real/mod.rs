//! Plays the single faults with real processes: `mq`, a service, a consumer and PostgreSQL. A process crashes or pauses
//! at the point, its network fails, or a second one does the same work. Afterwards rows, messages and effects have to
//! agree exactly.

mod cases;
mod child;
mod fixture;
mod proxy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Instant;

use mq_test_support::{CaseSampling, try_eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::process::mq_binary;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::points::{FaultKind, FaultPoint, ProcessRole};
use cases::FaultCase;
use fixture::{CaseFixture, ChildProcess, ProxiedEndpoints};

const TOPIC: &str = "ORDER_PAID";
/// A case waits most of its time.
const PARALLEL_CASES: usize = 6;

fn fail(error: &mq_test_support::TimeoutError, fixture: &CaseFixture) {
    panic!("{error}\n{}", fixture.output());
}

async fn plays_and_settles(server: &DatabaseServer, number: usize, case: &FaultCase) {
    let mut fixture = CaseFixture::new(server, number, case.mode).await;
    let armed = |actor, incarnation: usize| {
        if case.actor == actor { case.incarnations.get(incarnation).map_or("", String::as_str) } else { "" }
    };
    fixture.broker.with_environment(&[("FAILPOINTS", armed(ProcessRole::Broker, 0))]);
    fixture.broker.start().unwrap();
    let direct = ProxiedEndpoints::direct(&fixture);
    let failing = ProxiedEndpoints::through(&fixture, case.network);
    let endpoints = |actor| if case.actor == actor { &failing } else { &direct };
    let mut service =
        ChildProcess::start("service", &fixture, endpoints(ProcessRole::Service), 0, armed(ProcessRole::Service, 0));
    let mut consumer =
        ChildProcess::start("consumer", &fixture, endpoints(ProcessRole::Consumer), 0, armed(ProcessRole::Consumer, 0));
    let second = if case.actor == ProcessRole::Consumer { "second" } else { "service" };
    let second = case.twice.then(|| ChildProcess::start(second, &fixture, &direct, 0, ""));
    for (incarnation, point) in
        (1..).zip(case.incarnations.iter().filter(|incarnation| FaultCase::is_fatal(incarnation)))
    {
        let condition = format!("{point} is reached");
        match case.actor {
            ProcessRole::Broker => {
                let waited = try_eventually(condition, async || fixture.broker.has_ended().unwrap()).await;
                waited.unwrap_or_else(|error| fail(&error, &fixture));
                fixture.broker.with_environment(&[]);
                fixture.broker.start().unwrap();
            }
            _ => {
                let running = if case.actor == ProcessRole::Service { &mut service } else { &mut consumer };
                let waited = try_eventually(condition, async || running.child.try_wait().unwrap().is_some()).await;
                waited.unwrap_or_else(|error| fail(&error, &fixture));
                *running = ChildProcess::start(
                    running.role,
                    &fixture,
                    endpoints(case.actor),
                    incarnation,
                    armed(case.actor, incarnation),
                );
            }
        }
    }
    let waited = try_eventually(format!("{} happens", case.name()), async || failing.have_failed()).await;
    waited.unwrap_or_else(|error| fail(&error, &fixture));
    let is_service = case.actor == ProcessRole::Service;
    let services = if case.twice && is_service { 2 } else { 1 };
    let crashes = case.incarnations.iter().filter(|incarnation| FaultCase::is_fatal(incarnation)).count();
    let incarnation = if is_service { crashes } else { 0 };
    let is_settled = async || fixture.unsettled(services, incarnation, case.outlasts_checks).await.map_or(Ok(()), Err);
    let waited = try_eventually(format!("{} is settled", case.name()), is_settled).await;
    waited.unwrap_or_else(|error| fail(&error, &fixture));
    drop((service, consumer, second));
    assert_eq!(fixture.differences(case.outlasts_checks).await, None, "{}", case.name());
    assert!(fixture.broker.stop().unwrap().success(), "a graceful end:\n{}", fixture.broker.log());
}

/// Returns all cases, or a sample with one fault for each point. `PROOF_REAL=txn-begun` selects the cases whose name
/// contains that text instead.
fn cases() -> Vec<FaultCase> {
    let mut cases = cases::all();
    if let Ok(wanted) = std::env::var("PROOF_REAL") {
        cases.retain(|case| case.name().contains(&wanted));
    } else if let CaseSampling::Sample(seed) = CaseSampling::from_env() {
        let mut rng = StdRng::seed_from_u64(seed);
        let has = |point| cases.iter().enumerate().filter(move |(_, case)| case.singles.iter().any(|it| it.0 == point));
        let chosen: BTreeSet<usize> =
            FaultPoint::ALL.into_iter().filter_map(|point| Some(has(point).choose(&mut rng)?.0)).collect();
        cases =
            cases.into_iter().enumerate().filter(|(index, _)| chosen.contains(index)).map(|(_, case)| case).collect();
    }
    cases
}

#[test]
#[ignore = "needs PostgreSQL, and is slow"]
fn rows_messages_and_effects_agree_after_every_single_fault() {
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[("max_connections", "300")]).unwrap();
    let (cases, next, table) = (cases(), Mutex::new(0), Mutex::new(BTreeMap::new()));
    mq_binary().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_CASES {
            scope.spawn(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                loop {
                    let number = {
                        let mut next = next.lock().unwrap();
                        *next += 1;
                        *next - 1
                    };
                    let Some(case) = cases.get(number) else { return };
                    let began = Instant::now();
                    runtime.block_on(plays_and_settles(&server, number, case));
                    let singles: Vec<_> =
                        case.singles.iter().map(|(point, kind)| format!("{point:?} {kind:?}")).collect();
                    let row = format!(
                        "{:<9} {:<70} {:>5} ms  {}",
                        format!("{:?}", case.actor),
                        case.name(),
                        began.elapsed().as_millis(),
                        singles.join(", ")
                    );
                    println!("{row}");
                    table.lock().unwrap().insert(number, row);
                }
            });
        }
    });
    let played: BTreeSet<(FaultPoint, FaultKind)> = cases.into_iter().flat_map(|case| case.singles).collect();
    let mut rows: Vec<String> = table.into_inner().unwrap().into_values().collect();
    let runs = rows.len();
    rows.extend(cases::not_played().map(|(point, kind, why)| format!("not played: {point:?} {kind:?}: {why}")));
    println!(
        "{}\n{} of {} singles with real processes ({runs} runs): rows, messages and effects agree{}",
        rows.join("\n"),
        played.len(),
        FaultPoint::ALL.len() * FaultKind::ALL.len(),
        CaseSampling::from_env().report_suffix()
    );
}
