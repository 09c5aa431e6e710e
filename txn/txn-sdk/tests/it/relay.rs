//! The relay with a real broker: rows that it cannot publish, its leases, and databases that it must not trust.

use std::time::Duration;

use mq_embedded::{Action, ClusterOptions, UserTable, UserType};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};
use mq_test_support::{equal, eventually, matching};
use mq_testkit::database_proxy::{ConnectionCutPoint, CuttingProxy};
use sqlx::SqlitePool;
use txn_sdk::{
    BuildError, DEFAULT_GROUP, MarkerGroupAndTopic, MarkerOptions, MarkerStore, OutboxEntry, OutboxTable, PublishMode,
    RelayDatabase, RelayDatabaseOptions, RelayOptions, TransactionId, TxnRelay, assign_new_identity, simulation,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    outbox_fixture::{
        ADMIN, LEASES, OutboxFixture, SECRET, TOPIC, create_tables, expect_database_error, plain_insert, security_of,
        speaks_mysql,
    },
    producer::sample,
};

/// Counts the topics that have a row which the relay has failed to publish.
const FAILED_TOPICS: &str = "SELECT count(DISTINCT topic) FROM checkback_outbox WHERE last_error IS NOT NULL";

on_all_databases!(
    rejected_row_holds_back_only_its_order_key_until_an_operator_acts,
    broker_that_is_down_holds_back_only_its_order_keys,
    relay_takes_only_the_rows_of_its_groups,
    another_relay_takes_over_after_a_crash_or_a_stop,
    relay_creates_the_tables_on_request,
    database_that_could_lose_commits_is_rejected,
);

mod on_mysql {
    crate::databases::column!(mariadb, sqlx::MySqlPool, MariaDb, cleanup_deletes_the_locks_of_idle_order_keys);
    crate::databases::column!(mysql, sqlx::MySqlPool, MySql, cleanup_deletes_the_locks_of_idle_order_keys);
}

mod on_postgres {
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        slow_database_gets_smaller_batches,
        statement_timeout_leads_to_smaller_batches,
        rows_flow_although_counting_them_times_out
    );
}

mod on_postgres_and_mysql {
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        relay_that_vanishes_in_a_transaction_blocks_no_other,
        rows_flow_while_checkbacks_queue_for_a_connection
    );
    crate::databases::column!(
        mysql,
        sqlx::MySqlPool,
        MySql,
        relay_that_vanishes_in_a_transaction_blocks_no_other,
        rows_flow_while_checkbacks_queue_for_a_connection
    );
}

pub(crate) fn relay_options(fixture: &OutboxFixture) -> RelayOptions {
    RelayOptions { name_servers: fixture.cluster.name_servers(), ..RelayOptions::default() }
}

pub(crate) fn relay_database(pool: &impl TestDatabase) -> RelayDatabase {
    RelayDatabase::new(pool, RelayDatabaseOptions::default()).unwrap()
}

async fn open_markers(pool: impl TestDatabase) -> MarkerStore {
    Box::pin(MarkerStore::open(pool, DEFAULT_GROUP, MarkerOptions::default())).await.unwrap()
}

async fn rejected_row_holds_back_only_its_order_key_until_an_operator_acts<D: TestDatabase>(engine: DatabaseEngine) {
    let options = ClusterOptions { configuration: "maxMessageSize=1024".to_owned(), ..ClusterOptions::default() };
    let fixture = OutboxFixture::start_with(ScratchDatabase::with_orders(engine).await, options).await;
    fixture.commit_ordered("a", "a1 a2 a3").await;
    fixture.commit_ordered("b", &format!("b1 {} b3", "x".repeat(1025))).await;
    fixture.commit_ordered("c", "c1").await;
    fixture.commit(plain_insert("late tagged level plain")).await;
    for change in [
        r#"properties = '{"UNIQ_KEY": "1"}' WHERE body = 'a2'"#,
        "delay_ms = 2678400000 WHERE body = 'late'",
        r#"properties = '{"TAGS": "gift"}' WHERE body = 'tagged'"#,
        r#"properties = '{"DELAY": "3"}' WHERE body = 'level'"#,
    ] {
        fixture.commit(format!("UPDATE checkback_outbox SET {change}")).await;
    }
    let txn = fixture.producer::<D>(PublishMode::Outbox).await;
    let table = OutboxTable::new(&fixture.database.open::<D>().await).unwrap();
    let rejected: Vec<OutboxEntry> = eventually("five rows are rejected", async || {
        matching(table.list(|entry| entry.is_rejected, 10).await.unwrap(), |entries| entries.len() == 5)
    })
    .await;
    for (entry, reason) in
        rejected.iter().zip(["UNIQ_KEY", "maxMessageSize", "transactionMaxDelaySec", "TAGS", "delay_ms"])
    {
        assert!(entry.last_error.contains(reason), "{reason} in: {entry:?}");
    }

    fixture.commit_ordered("a", "a4").await;
    fixture.commit_ordered("c", "c2").await;
    fixture.expect_published_while_rows_wait(&["a1", "b1", "c1", "c2", "plain"], 8).await;
    let gauge = |name: &str| sample(&txn.counters(), name, None);
    let gauges = ["outbox_waiting_rows", "outbox_rejected_rows", "outbox_has_relay"];
    eventually("the gauges show the rows", async || equal(gauges.map(gauge), [8, 5, 1])).await;

    fixture.commit(format!("UPDATE checkback_outbox SET properties = NULL WHERE seq = {}", rejected[0].seq.0)).await;
    assert!(table.retry(rejected[0].seq).await.unwrap());
    for entry in &rejected[1..] {
        assert!(table.discard(entry.seq).await.unwrap());
    }
    let messages = fixture.expect_published(&["a1", "a2", "a3", "a4", "b1", "b3", "c1", "c2", "plain"]).await;
    assert_eq!(*messages[1].message_id, *rejected[0].message_id);
}

#[tokio::test]
async fn order_key_that_is_not_utf8_is_rejected_and_can_be_discarded() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let rows = format!("('{TOPIC}', 'binary', CAST(x'ff' AS TEXT)), ('{TOPIC}', 'text', 'a')");
    fixture.commit(format!("INSERT INTO checkback_outbox (topic, body, order_key) VALUES {rows}")).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    let table = OutboxTable::new(&fixture.database.open::<SqlitePool>().await).unwrap();
    let rejected: Vec<OutboxEntry> = eventually("the row is rejected", async || {
        matching(table.list(|entry| entry.is_rejected, 10).await.unwrap(), |entries| entries.len() == 1)
    })
    .await;
    assert!(rejected[0].last_error.contains("order_key is not UTF-8"), "{rejected:?}");
    assert!(table.discard(rejected[0].seq).await.unwrap());
    fixture.expect_published(&["text"]).await;
}

#[tokio::test]
async fn broker_without_timers_holds_back_only_delayed_rows() {
    let options = ClusterOptions { configuration: "timerWheelEnable=false".to_owned(), ..ClusterOptions::default() };
    let fixture = OutboxFixture::start_with(ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await, options).await;
    fixture.commit(format!("INSERT INTO checkback_outbox (topic, body, delay_ms) VALUES ('{TOPIC}', 'late', 1)")).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    eventually("the row has its reason", async || equal(fixture.database.count(FAILED_TOPICS).await, 1)).await;
    fixture.commit(plain_insert("plain")).await;
    fixture.expect_published_while_rows_wait(&["plain"], 1).await;

    fixture.commit("UPDATE checkback_outbox SET last_error = 'outdated'").await;
    let outdated = "SELECT count(*) FROM checkback_outbox WHERE last_error = 'outdated'";
    eventually("a retry updates the reason", async || equal(fixture.database.count(outdated).await, 0)).await;
}

#[tokio::test]
async fn rows_wait_for_a_missing_topic_or_permission() {
    let mut users = UserTable::default();
    users.add_user(ADMIN, SECRET, UserType::Super).unwrap();
    users.add_user("relay", SECRET, UserType::Normal).unwrap();
    for resource in ["Topic:ORDER_PAID", "Topic:MISSING"] {
        users.allow("relay", resource, &[Action::Pub]).unwrap();
    }
    let configuration = "autoCreateTopicEnable=false".to_owned();
    let options = ClusterOptions { configuration, users: Some(users), ..ClusterOptions::default() };
    let fixture = OutboxFixture::start_with(ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await, options).await;
    fixture.create_topic("DENIED").await;
    let insert = "INSERT INTO checkback_outbox (topic, body, order_key) VALUES
        ('DENIED', 'a1', 'a'), ('DENIED', 'a2', 'a'), ('DENIED', 'denied', NULL),
        ('MISSING', 'missing', NULL), ('MISSING', 'b1', 'b'), ('MISSING', 'b2', 'b'), ('ORDER_PAID', 'plain', NULL)";
    fixture.commit(insert).await;
    let options = RelayOptions { security: Some(security_of(&fixture.cluster, "relay")), ..relay_options(&fixture) };
    let pool = fixture.database.open::<SqlitePool>().await;
    let _relay = TxnRelay::start_all(options, vec![relay_database(&pool)]).unwrap();
    eventually("both topics have failed", async || equal(fixture.database.count(FAILED_TOPICS).await, 2)).await;
    fixture.expect_published_while_rows_wait(&["plain"], 6).await;

    fixture.create_topic("MISSING").await;
    let entry = PolicyEntryInfo {
        resource: "Topic:DENIED".to_owned(),
        actions: vec![Action::Pub.to_string()],
        source_ips: Vec::new(),
        decision: "Allow".to_owned(),
    };
    let policies = vec![PolicyInfo { policy_type: None, entries: vec![entry] }];
    let acl = AclInfo { subject: "User:relay".to_owned(), policies };
    let user_admin = fixture.admin.users_at(&fixture.cluster.broker.to_string());
    Box::pin(user_admin.create_acl(&acl)).await.all().unwrap();
    fixture.expect_published(&["a1", "a2", "b1", "b2", "denied", "missing", "plain"]).await;
}

async fn broker_that_is_down_holds_back_only_its_order_keys<D: TestDatabase>(engine: DatabaseEngine) {
    let mut fixture = OutboxFixture::start(engine).await;
    let first_relay = fixture.relay::<D>().await;
    // This key gets its home while there is only one broker.
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;
    let _second = fixture.add_broker().await;
    // A running client would need up to 30 s to find the new broker.
    first_relay.shutdown().await;
    let relay = fixture.relay::<D>().await;
    eventually("the relay is registered", async || relay.is_registered()).await;

    fixture.cluster.stop_broker().await.unwrap();
    fixture.commit_ordered("a", "a2 a3").await;
    eventually("the row has its reason", async || equal(fixture.database.count(FAILED_TOPICS).await, 1)).await;
    fixture.commit_ordered("b", "b1 b2").await;
    fixture.commit(plain_insert("plain")).await;
    fixture.expect_published_while_rows_wait(&["b1", "b2", "plain"], 2).await;

    fixture.cluster.restart().await.unwrap();
    fixture.expect_published(&["a1", "a2", "a3", "b1", "b2", "plain"]).await;
}

async fn relay_takes_only_the_rows_of_its_groups<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    for group in [DEFAULT_GROUP, "orders", "refunds"] {
        let values = format!("'{group}', '{TOPIC}', '{group}'");
        fixture.commit(format!("INSERT INTO checkback_outbox (producer_group, topic, body) VALUES ({values})")).await;
    }
    let groups = vec!["orders".to_owned(), "refunds".to_owned()];
    let options = RelayDatabaseOptions { groups, ..RelayDatabaseOptions::default() };
    let relay = fixture.relay_on(fixture.database.open::<D>().await, options).await;
    fixture.expect_published_while_rows_wait(&["orders", "refunds"], 1).await;

    eventually("the backlogs show the group without a relay", async || {
        let backlogs = relay.databases().remove(0).backlogs;
        let backlogs: Vec<_> = backlogs.values().map(|backlog| (backlog.rows, backlog.has_relay)).collect();
        equal(backlogs, [(1, false), (0, true), (0, true)])
    })
    .await;
}

async fn another_relay_takes_over_after_a_crash_or_a_stop<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let pool = fixture.database.open::<D>().await;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _first = {
        let _context = runtime.enter();
        TxnRelay::start_all(relay_options(&fixture), vec![relay_database(&pool)]).unwrap()
    };
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;

    let second = fixture.relay::<D>().await;
    // The first relay's tasks end with their runtime, so it releases no lease.
    tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    fixture.commit_ordered("a", "a2").await;
    fixture.expect_published(&["a1", "a2"]).await;

    let _third = fixture.relay::<D>().await;
    second.shutdown().await;
    fixture.commit_ordered("a", "a3").await;
    fixture.expect_published(&["a1", "a2", "a3"]).await;
}

/// The server sees no end of that relay's connection, which holds the lock of the deleted row.
async fn relay_that_vanishes_in_a_transaction_blocks_no_other<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let proxy = CuttingProxy::start(fixture.database.url()).unwrap();
    let proxied = ScratchDatabase::at(engine, proxy.url.clone()).await;
    let _first = fixture.relay_on(proxied.open::<D>().await, RelayDatabaseOptions::default()).await;
    // The relay sends the keys only with the marker.
    proxy.arm(ConnectionCutPoint::HangAt("silent-order"));
    fixture
        .commit(format!("{}; UPDATE checkback_outbox SET message_keys = 'silent-order'", plain_insert("first second")))
        .await;
    eventually("the relay has deleted the row", async || !proxy.is_armed()).await;
    proxy.redirect(None).unwrap();
    proxy.silence_open_connections();

    let _second = fixture.relay::<D>().await;
    fixture.expect_published(&["first", "second"]).await;
}

/// Each checkback waits for the lock of its marker. Together they wait longer than the pool's timeout.
async fn rows_flow_while_checkbacks_queue_for_a_connection<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let markers = open_markers(fixture.database.open::<D>().await).await;
    let mut rows = Vec::new();
    for _ in 0..200 {
        let id = TransactionId::born_at(mq_client::now().minus(Duration::from_secs(120)));
        fixture.abandon_half(id, &markers, "open").await;
        let hex = id.to_string().replace('-', "");
        let bytes = if speaks_mysql(engine) { format!("x'{hex}'") } else { format!("'\\x{hex}'") };
        rows.push(format!("(0, 1, {bytes}, '{TOPIC}')"));
    }
    let insert = format!("INSERT INTO checkback_marker (group_id, state, tx_id, topic) VALUES {}", rows.join(", "));
    let _open = Box::pin(fixture.database.lock(insert.leak())).await;
    let relay = fixture.relay::<D>().await;
    let unknown = || sample(&relay.counters(), "txn_check_total", Some("unknown"));
    // The first checkbacks may have come before the database was opened.
    eventually("the relay leads", async || equal(fixture.database.count(LEASES).await, 1)).await;
    let before = unknown();
    eventually("checkbacks wait for the locks", async || unknown() > before + 2).await;

    fixture.commit(plain_insert("plain")).await;
    eventually("the row is published", async || equal(fixture.waiting_rows().await, 0)).await;
    assert!(unknown() < before + 200, "the row has waited for the checkbacks");
}

/// A batch of all these rows takes longer than the 5 s after which a checkback rolls it back.
async fn slow_database_gets_smaller_batches<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let slow_delete =
        "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.03); RETURN OLD; END';
        CREATE TRIGGER pause BEFORE DELETE ON checkback_outbox FOR EACH ROW EXECUTE FUNCTION pause()";
    fixture.database.run(slow_delete).await;
    let bodies = ["plain"; 256];
    fixture.commit(plain_insert(&bodies.join(" "))).await;
    let _relay = fixture.relay::<D>().await;
    fixture.expect_published(&bodies).await;
}

/// The trigger raises the error of a statement timeout, so that the result does not depend on the machine's speed.
async fn statement_timeout_leads_to_smaller_batches<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let timeout = "CREATE FUNCTION time_out() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN IF (SELECT count(*) FROM deleted) > 4 THEN RAISE query_canceled; END IF; RETURN NULL; END';
        CREATE TRIGGER time_out AFTER DELETE ON checkback_outbox REFERENCING OLD TABLE AS deleted EXECUTE FUNCTION time_out()";
    fixture.database.run(timeout).await;
    let bodies = ["plain"; 16];
    fixture.commit(plain_insert(&bodies.join(" "))).await;
    let _relay = fixture.relay::<D>().await;
    fixture.expect_published(&bodies).await;
}

/// The view stands for a backlog that is too large to count within the statement timeout.
async fn rows_flow_although_counting_them_times_out<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    fixture.commit(plain_insert("plain")).await;
    let timeout = "CREATE FUNCTION time_out() RETURNS boolean LANGUAGE plpgsql STABLE AS 'BEGIN
            IF current_query() LIKE ''%GROUP BY%'' THEN PERFORM pg_sleep(1); RAISE query_canceled; END IF; RETURN TRUE; END';
        ALTER TABLE checkback_outbox RENAME TO backlog;
        CREATE VIEW checkback_outbox AS SELECT * FROM backlog WHERE time_out()";
    fixture.database.run(timeout).await;
    let _relay = fixture.relay::<D>().await;
    fixture.expect_published(&["plain"]).await;
}

#[tokio::test]
async fn shutdown_releases_the_lease() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    // A shutdown gives up after a second, so a busy machine may need several attempts.
    eventually("a shutdown releases the lease", async || {
        let relay = fixture.relay::<SqlitePool>().await;
        fixture.commit(plain_insert("plain")).await;
        eventually("the relay leads", async || equal(fixture.waiting_rows().await, 0)).await;
        relay.shutdown().await;
        equal(fixture.database.count(LEASES).await, 0)
    })
    .await;
}

#[tokio::test]
async fn half_messages_of_a_dead_relay_are_settled_only_from_their_database() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let pool = fixture.database.open::<SqlitePool>().await;
    let markers = open_markers(pool.clone()).await;
    for body in ["committed", "abandoned"] {
        let id = TransactionId::born_at(mq_client::now().minus(Duration::from_secs(10)));
        fixture.abandon_half(id, &markers, body).await;
        if body == "committed" {
            let owner = MarkerGroupAndTopic { group: DEFAULT_GROUP, topic: TOPIC };
            simulation::begin(&pool, Some((id, owner))).await.unwrap().commit().await.unwrap();
        }
    }

    let other = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    create_tables(&other).await;
    let wrong = fixture.relay_on(other.open::<SqlitePool>().await, RelayDatabaseOptions::default()).await;
    eventually("it is asked", async || sample(&wrong.counters(), "txn_relay_other_database_total", None) > 1).await;
    assert_eq!(other.count("SELECT count(*) FROM checkback_marker").await, 0);
    wrong.shutdown().await;

    let _right = fixture.relay::<SqlitePool>().await;
    fixture.expect_published(&["committed"]).await;
}

#[tokio::test]
async fn checkback_goes_to_the_relay_of_its_database_if_services_share_a_group() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let other = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    create_tables(&other).await;
    let unrelated = fixture.relay_on(other.open::<SqlitePool>().await, RelayDatabaseOptions::default()).await;
    eventually("the other relay is registered", async || unrelated.is_registered()).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    fixture.commit(plain_insert("plain")).await;
    fixture.expect_published(&["plain"]).await;

    let markers = open_markers(fixture.database.open::<SqlitePool>().await).await;
    for _ in 0..8 {
        let id = TransactionId::born_at(mq_client::now().minus(Duration::from_secs(10)));
        fixture.abandon_half(id, &markers, "abandoned").await;
    }
    fixture.expect_published(&["plain"]).await;
    assert_eq!(sample(&unrelated.counters(), "txn_relay_other_database_total", None), 0);
}

async fn cleanup_deletes_the_locks_of_idle_order_keys<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let _relay = fixture.relay::<D>().await;
    fixture.commit_ordered("a", "a1").await;
    fixture.commit_ordered("b", "b1").await;
    fixture.expect_published(&["a1", "b1"]).await;
    fixture.commit("UPDATE checkback_outbox_key SET updated_at = now() - INTERVAL 30 DAY WHERE order_key = 'a'").await;

    // The relay runs this clean-up only after a minute or two.
    let markers = open_markers(fixture.database.open::<D>().await).await;
    assert_eq!(markers.clean(mq_client::now()).await.unwrap(), 1);
    assert_eq!(fixture.database.count("SELECT count(*) FROM checkback_outbox_key WHERE order_key = 'a'").await, 0);
    fixture.commit_ordered("a", "a2").await;
    fixture.expect_published(&["a1", "a2", "b1"]).await;
}

async fn relay_creates_the_tables_on_request<D: TestDatabase>(engine: DatabaseEngine) {
    let database = ScratchDatabase::with_orders(engine).await;
    let fixture = OutboxFixture { database, ..OutboxFixture::start(DatabaseEngine::Sqlite).await };
    let options = RelayDatabaseOptions { create_tables: true, ..RelayDatabaseOptions::default() };
    let _relay = fixture.relay_on(fixture.database.open::<D>().await, options).await;
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;
}

#[tokio::test]
async fn relay_waits_for_the_migration_by_default() {
    let database = ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await;
    let fixture = OutboxFixture { database, ..OutboxFixture::start(DatabaseEngine::Sqlite).await };
    let pool = fixture.database.open::<SqlitePool>().await;
    let relay = TxnRelay::start_all(relay_options(&fixture), vec![relay_database(&pool)]).unwrap();
    eventually("the relay is registered", async || relay.is_registered()).await;
    expect_database_error(&relay, "waits for the database or its tables").await;

    create_tables(&fixture.database).await;
    fixture.commit(plain_insert("plain")).await;
    fixture.expect_published(&["plain"]).await;
    eventually("the database is usable", async || equal(relay.database_error(), None)).await;
}

async fn database_that_could_lose_commits_is_rejected<D: TestDatabase>(engine: DatabaseEngine) {
    let (database, pool_options) = ScratchDatabase::weak(engine).await;
    let pool = database.open_as::<D>(pool_options).await;
    let options = RelayDatabaseOptions { create_tables: true, ..RelayDatabaseOptions::default() };
    let result = Box::pin(TxnRelay::start("127.0.0.1:1", pool, options)).await.map(drop);
    assert!(matches!(&result, Err(BuildError::NoDatabaseOpened(error)) if error.contains("power cut")), "{result:?}");
}

#[tokio::test]
async fn row_waits_while_its_database_is_unusable() {
    for (damage, error, repair) in [
        (
            "CREATE TABLE original AS SELECT id FROM checkback_database; UPDATE checkback_database SET id = randomblob(16)",
            "leads to another database",
            "UPDATE checkback_database SET id = (SELECT id FROM original)",
        ),
        (
            "CREATE TRIGGER veto BEFORE INSERT ON checkback_marker BEGIN SELECT RAISE(ABORT, 'vetoed'); END",
            "vetoed",
            "DROP TRIGGER veto",
        ),
    ] {
        let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
        let relay = fixture.relay::<SqlitePool>().await;
        // The INSERT comes first, so that the transaction begins by waiting for the write lock.
        fixture.commit(format!("{}; {damage}", plain_insert("plain"))).await;
        expect_database_error(&relay, error).await;
        fixture.expect_published_while_rows_wait(&[], 1).await;

        fixture.database.run(repair).await;
        fixture.expect_published(&["plain"]).await;
        eventually("the database is usable", async || equal(relay.database_error(), None)).await;
    }
}

#[tokio::test]
async fn copy_of_a_database_is_relayed_once_it_has_a_new_identity() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let original = fixture.database.open::<SqlitePool>().await;
    // The first opening gives the database its id.
    open_markers(original.clone()).await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("copy.db").display().to_string();
    fixture.database.run(format!("VACUUM INTO '{path}'").leak()).await;
    let copy = ScratchDatabase::at(DatabaseEngine::Sqlite, format!("sqlite://{path}")).await;
    copy.run(plain_insert("copy").leak()).await;
    fixture.commit(plain_insert("original")).await;

    let copy = copy.open::<SqlitePool>().await;
    let databases = vec![relay_database(&original), relay_database(&copy)];
    let relay = TxnRelay::start_all(relay_options(&fixture), databases).unwrap();
    expect_database_error(&relay, "has the same id").await;
    assign_new_identity(&copy).await.unwrap();
    fixture.expect_published(&["copy", "original"]).await;
    eventually("both databases are usable", async || equal(relay.database_error(), None)).await;
}
