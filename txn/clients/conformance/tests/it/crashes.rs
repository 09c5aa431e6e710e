//! Runs the crash table: in every variant together with the features, under faults of relays and brokers, on Apache's broker,
//! and beside a Rust service. The killed service stays down in every test.

use anyhow::ensure;
use mq_client::Message;
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES};
use mq_protocol::topic;
use mq_test_support::{equal, eventually};
use mq_testkit::apache::{ApacheCluster, LOW_IDLE_CPU};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{GO_SQL, PYTHON_PSYCOPG, RUST, Variant};
use sqlx::PgPool;
use tokio::task::{block_in_place, spawn_blocking};
use txn_sdk::TxnProducer;

use super::crash_table::{BOTH, Outcome, Outcomes, TableRound, assert_settles, observe, violations};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, FREQUENT_CHECKS, GROUP, TOPIC};
use super::features::FeatureRound;
use super::{in_each_variant, test_rows};

in_each_variant!(every_case_has_its_outcome:
    rust_on_postgres(RUST, Postgres),
    rust_on_mysql(RUST, MySql),
    rust_outbox_on_postgres(RUST_OUTBOX, Postgres),
    rust_outbox_on_mysql(RUST_OUTBOX, MySql),
);

async fn every_case_has_its_outcome(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, FREQUENT_CHECKS).await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    let mut expected = FeatureRound::new(&deployment, &mut service).run(variant).await;
    let round = TableRound::begin("order", variant, &deployment, &mut service).await;
    // The open transaction's row has a lower number than this message's row, and the relay must still find it.
    round.wait_for_later_message(&deployment).await;
    if variant == RUST {
        wait_for_check(&deployment, round.open_key()).await;
    }
    round.finish(&deployment, &mut service).await;
    service.kill();
    expected.extend(round.expected());
    assert_settles(&deployment, &expected).await;
}

async fn wait_for_check(deployment: &Deployment, key: &str) {
    eventually(format!("{key} is checked"), async || {
        let open = deployment.open_half_messages().await?;
        ensure!(open.iter().any(|half| half.keys == key && half.checks > Some(0)), "these are open: {open:#?}");
        anyhow::Ok(())
    })
    .await;
}

test_rows!(rows_match_messages_when_relays_and_master_are_killed:
    go_on_postgres(GO_PGX, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres),
);

async fn rows_match_messages_when_relays_and_master_are_killed(variant: Variant, kind: DatabaseKind) {
    let (mut group, deployment) = start_replica_group(kind).await;
    let mut relay = deployment.start_relay();
    let mut second_relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;

    let two_relays = TableRound::begin("two-relays", variant, &deployment, &mut service).await;
    two_relays.finish(&deployment, &mut service).await;
    wait_for_messages(&deployment, &two_relays).await;

    let killed_master = TableRound::begin("killed-master", variant, &deployment, &mut service).await;
    relay.kill().unwrap();
    second_relay.kill().unwrap();
    let no_relay = TableRound::begin("no-relay", variant, &deployment, &mut service).await;
    relay.start().unwrap();

    let master = GroupNodeId::Replica(group.in_sync().unwrap());
    group.kill(master).unwrap();
    killed_master.finish(&deployment, &mut service).await;
    wait_for_messages(&deployment, &killed_master).await;

    // These commits happen without a relay, and the service is dead when the relay returns.
    relay.kill().unwrap();
    no_relay.finish(&deployment, &mut service).await;
    service.kill();
    relay.start().unwrap();

    let expected: Outcomes = [two_relays, killed_master, no_relay].iter().flat_map(TableRound::expected).collect();
    // The uncommitted half messages of a killed relay stay open for a minute, so this does not wait for all verdicts.
    eventually("rows and messages are as expected", async || {
        deployment.ensure_none_parked().await?;
        ensure!(deployment.database.outbox_keys().await.is_empty(), "rows of the outbox wait");
        equal(violations(&expected, &observe(&deployment).await?), Outcomes::new()).map_err(anyhow::Error::msg)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn rolling_restart_of_the_replicas_fails_no_transaction() {
    let (mut group, deployment) = start_replica_group(DatabaseKind::Postgres).await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(PYTHON_PSYCOPG).await;
    assert_eq!(service.run("commit", "before").await, "done");
    deployment.wait_for_message(TOPIC, "before").await;

    let restarts = spawn_blocking(move || {
        let master = group.in_sync().unwrap();
        let replicas = group.replicas().len();
        // The master comes last.
        for step in 1..=replicas {
            let replica = GroupNodeId::Replica((master + step) % replicas);
            assert!(group.stop(replica).unwrap().success(), "{replica}");
            group.restart(replica).unwrap();
            group.in_sync().unwrap();
        }
        group
    });
    let mut expected = Outcomes::from([("before".to_owned(), BOTH)]);
    let mut ordered = Vec::new();
    while !restarts.is_finished() {
        let keys = ["plain", "ordered"].map(|name| format!("{name}-{}", ordered.len()));
        for (command, key) in ["commit", "publish order=account"].into_iter().zip(&keys) {
            assert_eq!(service.run(command, key).await, "done", "{key}");
            expected.insert(key.clone(), BOTH);
        }
        let [_, ordered_key] = keys;
        ordered.push(ordered_key);
    }
    let _group = restarts.await.unwrap();

    assert_settles(&deployment, &expected).await;
    assert_eq!(deployment.ordered_bodies(TOPIC, "ordered").await, ordered);
}

async fn start_replica_group(kind: DatabaseKind) -> (ReplicaGroup, Deployment) {
    let configuration = &format!("{SMALL_FILES}{FREQUENT_CHECKS}");
    let options = GroupOptions { configuration, ..GroupOptions::default() };
    let group = block_in_place(|| ReplicaGroup::start(tempfile::tempdir().unwrap(), &options)).unwrap();
    let name_server = group.address(GroupNodeId::NameServer(0));
    let broker = group.address(GroupNodeId::Replica(0));
    (group, Deployment::at(ServiceDatabase::create(kind).await, name_server, broker).await)
}

async fn wait_for_messages(deployment: &Deployment, round: &TableRound) {
    for key in round.expected().keys() {
        deployment.wait_for_message(TOPIC, key).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn table_passes_on_apaches_broker() {
    let configuration =
        format!("{LOW_IDLE_CPU}{FREQUENT_CHECKS}transactionTimeOut=1000\nmappedFileSizeCommitLog=67108864\n");
    let apache = ApacheCluster::start(&configuration, &[]).await.unwrap();
    let database = ServiceDatabase::create(DatabaseKind::Postgres).await;
    let deployment = Deployment::at(database, apache.name_server, apache.broker().broker).await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(GO_SQL).await;
    // Apache's broker would ignore these options, so the relay rejects their rows.
    let rejected = ["delayed", "ordered"];
    for (command, key) in ["publish delay=1", "publish order=account"].into_iter().zip(rejected) {
        assert_eq!(service.run(command, key).await, "done", "{key}");
    }
    let round = TableRound::begin("order", GO_SQL, &deployment, &mut service).await;
    round.finish(&deployment, &mut service).await;
    service.kill();

    let mut expected = round.expected();
    expected.extend(rejected.map(|key| (key.to_owned(), Outcome { rows: 1, messages: 0 })));
    eventually("only the rejected rows remain", async || {
        let rows =
            "SELECT CASE WHEN state = 'rejected' THEN message_keys ELSE 'waiting' END FROM checkback_outbox ORDER BY seq";
        equal(deployment.database.texts(rows).await, rejected)
    })
    .await;
    eventually("rows and messages are as expected", async || {
        let progress = deployment.admin.progress(topic::TRANSACTION_GROUP, Some(topic::HALF)).await?;
        let is_decided = !progress.queues.is_empty() && progress.queues.iter().all(|queue| queue.lag() == 0);
        ensure!(is_decided, "half messages are open: {progress:?}");
        let mut observed = observe(&deployment).await?;
        // Apache's broker copies a half message for each check, and publishes each copy that is committed.
        observed.values_mut().for_each(|outcome| outcome.messages = outcome.messages.min(1));
        equal(violations(&expected, &observed), Outcomes::new()).map_err(anyhow::Error::msg)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn outbox_shares_database_group_and_topic_with_half_messages() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, FREQUENT_CHECKS).await;
    let _relay = deployment.start_relay();
    let pool = PgPool::connect(&deployment.database.url).await.unwrap();
    let rust = TxnProducer::connect(&deployment.name_server, &pool, GROUP, [TOPIC]).await.unwrap();
    rust.registered().await.unwrap();
    let mut service = deployment.driver(GO_SQL).await;

    let round = TableRound::begin("go", GO_SQL, &deployment, &mut service).await;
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
