//! Runs the crash table: in every variant together with the features, under faults of checkers and brokers, on Apache's broker,
//! and beside a Rust service. The killed service stays down in every test.

use anyhow::ensure;
use mq_client::Message;
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES};
use mq_protocol::topic;
use mq_test_support::{equal, eventually};
use mq_testkit::apache::{ApacheCluster, LOW_IDLE_CPU};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{RUST, SPRING_CONTROL, SPRING_JDBC, Variant};
use sqlx::PgPool;
use tokio::task::block_in_place;
use txn_sdk::TxnProducer;

use super::crash_table::{BOTH, Outcome, Outcomes, TableRound, assert_settles, observe, violations};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, FREQUENT_CHECKS, GROUP, TOPIC};
use super::features::FeatureRound;
use super::{in_each_language, in_each_variant};

/// Lines of a broker.conf for half messages whose checks count while their transaction is open.
const UNLIMITED_CHECKS: &str = "transactionCheckInterval=1000\ntransactionCheckMax=1000\n";

in_each_variant!(every_case_has_its_outcome: rust_on_postgres(RUST, Postgres), rust_on_mysql(RUST, MySql));

async fn every_case_has_its_outcome(variant: Variant, kind: DatabaseKind) {
    // The checker rolls back a killed Rust service's transactions only after a minute, and its checks count until then.
    let checks = if variant == RUST { UNLIMITED_CHECKS } else { FREQUENT_CHECKS };
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, checks).await;
    let mut checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    let mut expected = FeatureRound::new(&deployment, &mut service).run(variant, &mut checker).await;
    let round = TableRound::begin("order", variant, &deployment, &mut service).await;
    deployment.wait_for_many_checks(round.open_key()).await;
    round.finish(&deployment, &mut service).await;
    service.kill();
    expected.extend(round.expected());
    assert_settles(&deployment, &expected).await;
}

in_each_language!(rows_match_messages_when_checkers_and_master_are_killed);

async fn rows_match_messages_when_checkers_and_master_are_killed(variant: Variant, kind: DatabaseKind) {
    let configuration = &format!("{SMALL_FILES}{FREQUENT_CHECKS}");
    let options = GroupOptions { configuration, ..GroupOptions::default() };
    let mut group = block_in_place(|| ReplicaGroup::start(tempfile::tempdir().unwrap(), &options)).unwrap();
    let master = group.in_sync().unwrap();
    let replicas = group.replicas();
    let follower = replicas[(master + 1) % replicas.len()];
    let name_server = group.address(GroupNodeId::NameServer(0));
    let deployment = Deployment::at(ServiceDatabase::create(kind).await, name_server, follower).await;
    let mut checker = deployment.start_checker();
    let mut second_checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;

    let two_checkers = TableRound::begin("two-checkers", variant, &deployment, &mut service).await;
    two_checkers.finish(&deployment, &mut service).await;
    wait_for_messages(&deployment, &two_checkers).await;

    let killed_master = TableRound::begin("killed-master", variant, &deployment, &mut service).await;
    // The checkers die while they wait for open transactions, and the next round begins without one.
    checker.kill().unwrap();
    second_checker.kill().unwrap();
    let no_checker = TableRound::begin("no-checker", variant, &deployment, &mut service).await;
    checker.start().unwrap();

    let master = GroupNodeId::Replica(group.in_sync().unwrap());
    group.kill(master).unwrap();
    group.master().unwrap();
    killed_master.finish(&deployment, &mut service).await;
    wait_for_messages(&deployment, &killed_master).await;

    // These commits happen without a checker, and the service is dead when the checker returns.
    checker.kill().unwrap();
    no_checker.finish(&deployment, &mut service).await;
    service.kill();
    checker.start().unwrap();

    let expected: Outcomes = [two_checkers, killed_master, no_checker].iter().flat_map(TableRound::expected).collect();
    assert_settles(&deployment, &expected).await;
}

async fn wait_for_messages(deployment: &Deployment, round: &TableRound) {
    for key in round.expected().keys() {
        deployment.wait_for_message(TOPIC, key).await;
    }
}

#[cfg_attr(feature = "slow-tests", tokio::test(flavor = "multi_thread", worker_threads = 2))]
async fn spring_control_that_trusts_after_completion_fails_the_table() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, UNLIMITED_CHECKS).await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(SPRING_CONTROL).await;
    let round = TableRound::begin("order", SPRING_CONTROL, &deployment, &mut service).await;
    round.finish(&deployment, &mut service).await;
    // The control's verdicts are one-way requests, which a kill could discard. The remaining transactions stay undecided:
    // without the contract's property, the checker waits a minute before it rolls them back.
    eventually("the control's verdicts have arrived", async || {
        let open = deployment.open_half_messages().await?;
        ensure!(open.iter().all(|half| half.keys.contains("killed")), "these half messages are open: {open:#?}");
        Ok(())
    })
    .await;
    service.kill();

    let lost = Outcome { rows: 1, messages: 0 };
    let invented = Outcome { rows: 0, messages: 1 };
    let known = [("order-lost-response", lost), ("order-swallowed-error", invented), ("order-savepoint", invented)];
    let known: Outcomes = known.into_iter().map(|(key, outcome)| (key.to_owned(), outcome)).collect();
    eventually("the control is wrong in the known cases", async || {
        let wrong = violations(&round.expected(), &observe(&deployment).await?);
        equal(&wrong, &known).map_err(anyhow::Error::msg)
    })
    .await;
}

#[cfg_attr(feature = "slow-tests", tokio::test(flavor = "multi_thread", worker_threads = 2))]
async fn spring_passes_the_table_on_apaches_broker() {
    let configuration =
        format!("{LOW_IDLE_CPU}{UNLIMITED_CHECKS}transactionTimeOut=1000\nmappedFileSizeCommitLog=67108864\n");
    let apache = ApacheCluster::start(&configuration, &[]).await.unwrap();
    let database = ServiceDatabase::create(DatabaseKind::Postgres).await;
    let deployment = Deployment::at(database, apache.name_server, apache.broker().broker).await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(SPRING_JDBC).await;
    // Apache's broker would ignore these options.
    for (command, key) in [("publish delay=1", "delayed"), ("publish order=account", "ordered")] {
        let response = service.run(command, key).await;
        assert!(response.starts_with("error"), "{key}: {response}");
    }
    let round = TableRound::begin("order", SPRING_JDBC, &deployment, &mut service).await;
    round.finish(&deployment, &mut service).await;
    service.kill();

    eventually("rows and messages are as expected", async || {
        let progress = deployment.admin.progress(topic::TRANSACTION_GROUP, Some(topic::HALF)).await?;
        let is_decided = !progress.queues.is_empty() && progress.queues.iter().all(|queue| queue.lag() == 0);
        ensure!(is_decided, "half messages are open: {progress:?}");
        let mut observed = observe(&deployment).await?;
        // Apache's broker copies a half message for each check, and publishes each copy that is committed.
        observed.values_mut().for_each(|outcome| outcome.messages = outcome.messages.min(1));
        equal(violations(&round.expected(), &observed), Outcomes::new()).map_err(anyhow::Error::msg)
    })
    .await;
}

#[cfg_attr(feature = "slow-tests", tokio::test(flavor = "multi_thread", worker_threads = 2))]
async fn spring_shares_database_group_and_topic_with_a_rust_service() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, FREQUENT_CHECKS).await;
    let _checker = deployment.start_checker();
    let pool = PgPool::connect(&deployment.database.url).await.unwrap();
    let rust = TxnProducer::connect(&deployment.name_server, &pool, GROUP, [TOPIC]).await.unwrap();
    rust.registered().await.unwrap();
    let mut service = deployment.driver(SPRING_JDBC).await;

    let round = TableRound::begin("spring", SPRING_JDBC, &deployment, &mut service).await;
    for (key, commits) in [("rust-commit", true), ("rust-rollback", false)] {
        let mut transaction = rust.begin_with(Message::new(TOPIC, key).key(key)).await.unwrap();
        sqlx::query("INSERT INTO orders VALUES ($1)").bind(key).execute(&mut *transaction).await.unwrap();
        if commits {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await;
        }
    }
    round.finish(&deployment, &mut service).await;
    service.kill();

    let mut expected = round.expected();
    expected.insert("rust-commit".into(), BOTH);
    assert_settles(&deployment, &expected).await;
    rust.shutdown().await;
}
