//! Real services write a ledger and consume it, while processes are killed and routes change. The rows that the writers have
//! committed decide which effects the consumers must have, and in which order. No broker or library is asked for that.
//!
//! Rust writers send half messages. In the long tests, writers in all five languages also publish through the outbox, and
//! their transactions may fail only after a fault of their database.

mod comparison;
mod database;
mod deployment;
mod drivers;
mod failovers;
mod failures;
mod inboxes;
mod outbox;
mod patroni;
mod scaling;
mod service;
mod shards;
mod timers;
mod topic;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::Result;
use mq_test_support::{CaseSampling, matching, try_eventually_blocking};
use mq_testkit::database::DatabaseKind;
use mq_testkit::multi_broker::MultiBrokerOptions;
use mq_testkit::scaling::{BROKER_A, BROKER_B, REPLICAS};

use comparison::{DifferenceCounts, compare};
use database::DatabaseLocation;
use deployment::Fault::{
    AddBroker, AddDriverConsumers, AddOutbox, AddQueues, BrokerOutage, DatabaseOutage, KillDriver, KillDriverConsumer,
    KillJavaConsumer, KillMaster, KillRelay, KillSdkConsumer, KillWriter, RemoveBroker,
};
use deployment::{Deployment, FIRST_QUEUES, Fault};
use service::{POISONED_ENTRY, PublishMode};

const TOPIC: &str = "ENTRY_BOOKED";
/// A comparison reads all rows, so more frequent ones would take the CPU from the consumers.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(500);

mod long {
    use super::*;

    /// The full run has five rounds of kills, and the short one has one. Both have an outage of the consumers' database, one of
    /// all brokers, and both route changes.
    fn run_on(kind: DatabaseKind) {
        let kills = [KillWriter, KillRelay, KillSdkConsumer, KillDriver].repeat(3);
        let round = [kills, vec![KillDriver, KillJavaConsumer, KillMaster(BROKER_A)]].concat();
        let (transactions, one_broker, two_brokers) = match CaseSampling::from_env() {
            CaseSampling::Full => {
                let one_broker = [round.clone(), vec![DatabaseOutage, AddQueues], round.repeat(2)].concat();
                (50_000, one_broker, round.repeat(2))
            }
            CaseSampling::Sample(_) => (2_500, vec![DatabaseOutage, AddQueues], round),
        };
        // The first kill of a relay passes the lease from the Rust writer to the programs.
        let start = vec![AddOutbox, KillRelay];
        let faults = [start, one_broker, vec![AddBroker(BROKER_B), BrokerOutage], two_brokers].concat();
        run(kind, open_group(), transactions, &faults).unwrap();
    }

    #[test]
    #[ignore = "needs PostgreSQL, and is slow"]
    fn effects_match_rows_on_postgres() {
        run_on(DatabaseKind::Postgres);
    }

    #[test]
    #[ignore = "needs MySQL, and is slow"]
    fn effects_match_rows_on_mysql() {
        run_on(DatabaseKind::MySql);
    }

    #[test]
    #[ignore = "needs PostgreSQL and the services in other languages, and is slow"]
    fn effects_match_rows_for_default_consumers_in_five_languages() {
        let kills = [KillDriverConsumer, KillDriverConsumer, KillDriverConsumer, KillDriverConsumer, KillSdkConsumer];
        // Restarted processes know the added broker. The outage comes last, because its dead letter would block the drain.
        let faults = [
            &[AddDriverConsumers, KillMaster(BROKER_A), AddQueues, AddBroker(BROKER_B), KillWriter, KillJavaConsumer][..],
            &kills,
            &[KillSdkConsumer, RemoveBroker { name: BROKER_A, successor: BROKER_B }, KillWriter, DatabaseOutage],
        ];
        let options = MultiBrokerOptions { settings: vec!["drainTimerHorizonMs=10000".into()], ..open_group() };
        run(DatabaseKind::Postgres, options, 1_500, &faults.concat()).unwrap();
    }

    #[test]
    #[ignore = "needs PostgreSQL, and is slow"]
    fn effects_match_rows_when_a_shard_is_killed() {
        shards::run();
    }

    #[test]
    #[ignore = "needs root and Patroni, and is slow"]
    fn effects_match_rows_through_failovers_of_patroni() {
        failovers::run();
    }
}

/// Returns the options for one replica group without users, TLS or the tier.
fn open_group() -> MultiBrokerOptions {
    MultiBrokerOptions { brokers: 1, replicas: REPLICAS, ..MultiBrokerOptions::default() }
}

/// Commits at least `transactions`, with an equal share before, between and after the faults.
fn run(kind: DatabaseKind, brokers: MultiBrokerOptions, transactions: usize, faults: &[Fault]) -> Result<Deployment> {
    let mut deployment = Deployment::start(DatabaseLocation::OwnServer(kind), brokers)?;
    let share = transactions.div_ceil(faults.len() + 1);
    // A panic makes the deployment print its logs.
    deployment.wait_for_commits(share).unwrap();
    for &fault in faults {
        deployment.inject(fault).unwrap_or_else(|error| panic!("{fault:?}: {error:#}"));
        deployment.wait_for_commits(share).unwrap_or_else(|error| panic!("after {fault:?}: {error:#}"));
    }
    deployment.stop_writing().unwrap();

    let [sdk, java, topic] = final_differences(&deployment)?;
    let report = format!(
        "{kind:?}: {} transactions, {} entries, {} faults\nSDK consumers: {sdk:?}\nJava consumer: {java:?}\ntopic: {topic:?}",
        deployment.database.transactions_after(0)?,
        deployment.database.entries()?.len(),
        faults.len(),
    );
    assert_eq!(deployment.wait_for_dead_letters()?, HashSet::from([POISONED_ENTRY]), "the dead letters on {report}");
    for consumer in &deployment.driver_consumers {
        consumer.wait_for_effects(&deployment.database).unwrap();
    }
    assert!([sdk, java, topic] == [DifferenceCounts::default(); 3], "the effects do not match the rows on {report}");
    println!("{report}");
    if let Some(outbox) = &deployment.outbox {
        outbox.failures.expect_on(&[]).unwrap();
    }
    assert_coverage(&deployment)?;
    Ok(deployment)
}

/// Returns the differences of the SDK's consumers, of Java's, and of the topic itself.
fn final_differences(deployment: &Deployment) -> Result<[DifferenceCounts; 3]> {
    let read = || -> Result<[DifferenceCounts; 2]> {
        let sdk = deployment.consumer_database.effects()?;
        let java: Vec<_> = deployment.java_deliveries()?.iter().map(|delivery| delivery.entry_id).collect();
        let mut entries = deployment.database.entries()?;
        let java_differences = compare(&entries, &java);
        entries.retain(|entry| entry.id != POISONED_ENTRY);
        Ok([compare(&entries, &sdk), java_differences])
    };
    let [sdk, java] = settled_differences(read)?;
    let mut topic = compare(&deployment.database.entries()?, &topic::entry_ids(&deployment.cluster)?);
    if deployment.has_removed_broker {
        // Its messages are gone with it, so only the consumers can show that none was lost.
        topic.missing = 0;
    }
    Ok([sdk, java, topic])
}

/// Returns the differences once nothing is missing, or the consumers make no progress.
fn settled_differences<const N: usize>(
    read: impl Fn() -> Result<[DifferenceCounts; N]>,
) -> Result<[DifferenceCounts; N]> {
    let missing = |all: &[DifferenceCounts; N]| all.iter().map(|counts| counts.missing).sum::<usize>();
    let mut differences = read()?;
    while missing(&differences) > 0 {
        let progress = try_eventually_blocking("fewer effects are missing", || {
            std::thread::sleep(COMPARISON_INTERVAL);
            matching(read().unwrap(), |next| missing(next) < missing(&differences))
        });
        let Ok(next) = progress else { break };
        differences = next;
    }
    Ok(differences)
}

/// Asserts that the run has used every publishing method and route. A method that always fails would go unnoticed in the
/// comparison.
fn assert_coverage(deployment: &Deployment) -> Result<()> {
    let outbox = deployment.outbox.is_some().then_some(PublishMode::Outbox);
    for mode in [PublishMode::HalfMessages].into_iter().chain(outbox) {
        for method in mode.methods() {
            let label = mode.label(method);
            let entries = deployment.database.entries_by(&label)?;
            assert!(entries > 0, "{label} has committed nothing");
            println!("{label}: {entries} entries");
        }
    }
    assert!(deployment.consumer_database.batched_effects()? > 0, "no batch had more than one message");
    let deliveries = deployment.java_deliveries()?;
    assert!(deliveries.iter().any(|delivery| delivery.queue_id >= FIRST_QUEUES), "the added queues got no message");
    for &name in &deployment.brokers {
        assert!(deliveries.iter().any(|delivery| delivery.broker_name == name), "{name} got no message");
    }
    Ok(())
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn effects_match_rows_after_each_kind_of_fault() {
        // A restart makes the SDK read the new route, which otherwise takes up to 30 s.
        let faults = [
            DatabaseOutage,
            AddQueues,
            KillWriter,
            AddBroker(BROKER_B),
            KillWriter,
            KillSdkConsumer,
            KillJavaConsumer,
            KillMaster(BROKER_A),
        ];
        run(DatabaseKind::Postgres, open_group(), 1_200, &faults).unwrap();
    }
}
