//! How the relay works through its table: rows travel in sets, and those that cannot be published delay no others.

use mq_admin::TopicSettings;
use mq_embedded::ClusterOptions;
use mq_protocol::ids::UnixMillis;
use mq_test_support::{equal, eventually};
use sqlx::SqlitePool;
use txn_sdk::{DEFAULT_GROUP, MarkerList, RelayDatabaseOptions};

use crate::{
    databases::{
        DatabaseEngine, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases, on_database_servers,
    },
    outbox_fixture::{MARKERS, OutboxFixture, REJECTED_ROWS, TOPIC, expect_no_ready_row, plain_insert},
    producer::{LONG, sample},
};

on_all_databases!(rows_share_markers_that_list_their_keys, batch_ends_at_its_limit_of_bytes(smoke = true));
on_database_servers!(locked_row_holds_back_only_its_order_key);

mod on_postgres {
    crate::databases::column!(
        postgres,
        sqlx::PgPool,
        Postgres,
        polls_do_not_read_rows_that_wait,
        batch_rolls_back_if_its_order_key_has_changed(smoke = true),
        large_backlog_goes_in_few_batches(smoke = true)
    );
}

async fn rows_share_markers_that_list_their_keys<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let ordered = Vec::from_iter((0..40).rev().map(|number| format!("a{number}")));
    let plain = Vec::from_iter((10..50).map(|number| format!("plain{number}")));
    fixture.commit_ordered("a", &ordered.join(" ")).await;
    fixture.commit(plain_insert(&plain.join(" "))).await;
    fixture.commit("UPDATE checkback_outbox SET message_keys = seq").await;
    let _relay = fixture.relay::<D>().await;
    let messages = fixture.expect_published(&Vec::from_iter(ordered.iter().chain(&plain).map(String::as_str))).await;
    assert_eq!(fixture.database.count(MARKERS).await, 4);

    let pool = fixture.database.open::<D>().await;
    let list = MarkerList::read(&pool, DEFAULT_GROUP, UnixMillis(0)..mq_client::now().plus(LONG), 100).await.unwrap();
    let mut listed = Vec::from_iter(list.markers.iter().map(|marker| marker.keys.as_str()));
    let mut published = Vec::from_iter(messages.iter().flat_map(|message| message.keys()));
    listed.sort_unstable();
    published.sort_unstable();
    assert_eq!((listed.len(), listed), (80, published), "the keys in the markers");
}

/// In one batch, the two small rows would share a set, because the large ones have another topic.
async fn batch_ends_at_its_limit_of_bytes<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    fixture.create_topic("LARGE").await;
    let large = "b".repeat(3 << 20);
    let large_insert = format!("INSERT INTO checkback_outbox (topic, body) VALUES ('LARGE', '{large}')");
    for insert in [plain_insert("a"), large_insert.clone(), large_insert, plain_insert("c")] {
        fixture.commit(insert).await;
    }
    let _relay = fixture.relay::<D>().await;
    fixture.expect_published(&["a", &large, &large, "c"]).await;
    assert_eq!(fixture.database.count(MARKERS).await, 4, "the number of sets");
}

#[tokio::test]
async fn large_row_has_a_set_of_its_own() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let large = "c".repeat(1 << 20);
    let bodies = ["a", "b", &large, "d", "e"];
    fixture.commit(plain_insert(&bodies.join(" "))).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    fixture.expect_published(&bodies).await;
    assert_eq!(fixture.database.count(MARKERS).await, 3, "the number of sets");
}

#[tokio::test]
async fn row_of_one_group_does_not_wait_for_the_backlog_of_another() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let count_backlog = "CREATE TABLE backlogs (waiting INTEGER);
        CREATE TRIGGER count_backlog AFTER DELETE ON checkback_outbox WHEN old.body = 'single'
        BEGIN INSERT INTO backlogs SELECT count(*) FROM checkback_outbox; END";
    fixture.database.run(count_backlog).await;
    let options = RelayDatabaseOptions { groups: vec!["a".into(), "b".into()], ..RelayDatabaseOptions::default() };
    let _relay = fixture.relay_on(fixture.database.open::<SqlitePool>().await, options).await;
    let insert = "INSERT INTO checkback_outbox (topic, producer_group, body)";
    // After these rows, the relay leads both groups.
    fixture.commit(format!("{insert} VALUES ('{TOPIC}', 'a', 'a'), ('{TOPIC}', 'b', 'b')")).await;
    fixture.expect_published(&["a", "b"]).await;

    let numbers = "WITH RECURSIVE numbers (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM numbers WHERE i < 10000)";
    let backlog = format!("{numbers} {insert} SELECT '{TOPIC}', 'a', 'backlog' FROM numbers");
    fixture.commit(format!("{backlog}; {insert} VALUES ('{TOPIC}', 'b', 'single')")).await;
    let counted = "SELECT count(*) FROM backlogs";
    eventually("the single row is published", async || equal(fixture.database.count(counted).await, 1)).await;
    assert!(fixture.database.count("SELECT waiting FROM backlogs").await > 0, "the whole backlog went first");
}

#[tokio::test]
async fn order_keys_on_different_brokers_share_no_set() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let _second = fixture.add_broker().await;
    let _relay = fixture.relay::<SqlitePool>().await;
    // Published one after the other, these keys get the queues 1 and 5 of eight.
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;
    fixture.commit_ordered("e", "e1").await;
    fixture.expect_published(&["a1", "e1"]).await;

    // A row that has failed is soon published alone, so a trigger keeps its error.
    let keep_errors = "CREATE TABLE errors (reason TEXT);
        CREATE TRIGGER keep_errors AFTER UPDATE ON checkback_outbox BEGIN INSERT INTO errors VALUES (new.last_error); END";
    fixture.database.run(keep_errors).await;
    let rows = format!("('{TOPIC}', 'a2', 'a'), ('{TOPIC}', 'e2', 'e')");
    fixture.commit(format!("INSERT INTO checkback_outbox (topic, body, order_key) VALUES {rows}")).await;
    fixture.expect_published(&["a1", "a2", "e1", "e2"]).await;
    let mixed = "SELECT count(*) FROM errors WHERE reason LIKE '%same broker%'";
    assert_eq!(fixture.database.count(mixed).await, 0, "rows in a set for two brokers");
}

#[tokio::test]
async fn row_is_rejected_only_after_it_has_failed_alone() {
    let options = ClusterOptions { configuration: "maxMessageSize=1024".to_owned(), ..ClusterOptions::default() };
    let fixture = OutboxFixture::start_with(ScratchDatabase::with_orders(DatabaseEngine::Sqlite).await, options).await;
    fixture.commit(plain_insert(&format!("a {} c", "b".repeat(1025)))).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    expect_no_ready_row(&fixture.database).await;
    assert!(fixture.database.count(REJECTED_ROWS).await <= 1, "valid rows are rejected");
    fixture.expect_published_while_rows_wait(&["a", "c"], 1).await;
}

#[tokio::test]
async fn stale_route_rejects_no_row() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    fixture.commit(plain_insert("plain")).await;
    fixture.expect_published(&["plain"]).await;

    Box::pin(fixture.admin.create_topic(TOPIC, TopicSettings { read_queues: 4, ..TopicSettings::with_queues(1) }))
        .await
        .unwrap();
    // The relay's route has four queues, and these keys would get one each.
    let rows = ["a", "b", "c", "d"].map(|key| format!("('{TOPIC}', '{key}1', '{key}')")).join(", ");
    fixture.commit(format!("INSERT INTO checkback_outbox (topic, body, order_key) VALUES {rows}")).await;
    fixture.expect_published(&["a1", "b1", "c1", "d1", "plain"]).await;
}

async fn locked_row_holds_back_only_its_order_key<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    fixture.commit_ordered("a", "a1 a2").await;
    let plain = ["plain"; 20];
    fixture.commit(plain_insert(&plain.join(" "))).await;
    let first = fixture.database.count("SELECT min(seq) FROM checkback_outbox").await;
    let open = fixture.database.lock(format!("UPDATE checkback_outbox SET tag = 'x' WHERE seq = {first}").leak()).await;
    let _relay = fixture.relay::<D>().await;
    fixture.expect_published_while_rows_wait(&plain, 2).await;

    open.commit().await.unwrap();
    fixture.expect_published(&[["a1", "a2"].as_slice(), &plain].concat()).await;
}

async fn large_backlog_goes_in_few_batches<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let backlog = format!(
        "INSERT INTO checkback_outbox (topic, body, order_key)
        SELECT '{TOPIC}', 'row', CASE WHEN i % 2 = 0 THEN concat('key', i % 100) END FROM generate_series(1, 1600) i"
    );
    fixture.commit(backlog).await;
    let _relay = fixture.relay::<D>().await;
    eventually("the outbox is empty", async || equal(fixture.waiting_rows().await, 0)).await;
    let batches =
        fixture.database.count("SELECT count(DISTINCT xmin::text) FROM checkback_marker WHERE state = 1").await;
    assert!(batches <= 2, "{batches} batches");
}

/// The trigger changes the key in the first attempt, and deletes it in the second. The sequence counts across rollbacks.
async fn batch_rolls_back_if_its_order_key_has_changed<D: TestDatabase>(engine: DatabaseEngine) {
    let fixture = OutboxFixture::start(engine).await;
    let interfere = "CREATE SEQUENCE attempts;
        CREATE FUNCTION interfere() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN CASE nextval(''attempts'')
            WHEN 1 THEN UPDATE checkback_order SET last_tx_id = uuid_send(gen_random_uuid());
            WHEN 2 THEN DELETE FROM checkback_order;
            ELSE NULL; END CASE; RETURN NULL; END';
        CREATE TRIGGER interfere AFTER DELETE ON checkback_outbox FOR EACH ROW WHEN (OLD.body = 'a2') EXECUTE FUNCTION interfere()";
    fixture.database.run(interfere).await;
    let _relay = fixture.relay::<D>().await;
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;

    fixture.commit_ordered("a", "a2").await;
    fixture.expect_published(&["a1", "a2"]).await;
    assert!(fixture.database.count("SELECT last_value FROM attempts").await >= 3, "a changed key was overlooked");
}

/// The relay looks at 32 waiting keys at a time.
#[tokio::test]
async fn key_continues_when_its_rejected_row_is_deleted_among_many() {
    let fixture = OutboxFixture::start(DatabaseEngine::Sqlite).await;
    let rows =
        |key| format!(r#"('{TOPIC}', 'first', 'k{key}', '{{"TAGS": "x"}}'), ('{TOPIC}', 'second', 'k{key}', NULL)"#);
    let rows = Vec::from_iter((10..50).map(rows)).join(", ");
    fixture.commit(format!("INSERT INTO checkback_outbox (topic, body, order_key, properties) VALUES {rows}")).await;
    let _relay = fixture.relay::<SqlitePool>().await;
    expect_no_ready_row(&fixture.database).await;

    fixture.commit("DELETE FROM checkback_outbox WHERE state = 'rejected' AND order_key = 'k49'").await;
    fixture.expect_published_while_rows_wait(&["second"], 78).await;
}

/// The server counts the rows that are read, so this test does not look into the table itself.
async fn polls_do_not_read_rows_that_wait<D: TestDatabase>(engine: DatabaseEngine) {
    const WAITING_ROWS: i64 = 300_000;
    const POLLS: u64 = 100;
    let configuration = "autoCreateTopicEnable=false".to_owned();
    let options = ClusterOptions { configuration, ..ClusterOptions::default() };
    let fixture = OutboxFixture::start_with(ScratchDatabase::with_orders(engine).await, options).await;
    let third = WAITING_ROWS / 3;
    let backlog = format!(
        r#"ALTER TABLE checkback_outbox DISABLE TRIGGER checkback_lock_order_key;
        INSERT INTO checkback_outbox (topic, body, order_key, properties) VALUES ('{TOPIC}', 'rejected', 'a', '{{"TAGS": "x"}}');
        INSERT INTO checkback_outbox (topic, body, order_key) SELECT '{TOPIC}', 'held', 'a' FROM generate_series(1, {third});
        INSERT INTO checkback_outbox (topic, body) SELECT 'MISSING', 'held' FROM generate_series(1, {third});
        INSERT INTO checkback_outbox (topic, body, producer_group) SELECT 'OTHER', 'held', 'other' FROM generate_series(1, {third});
        ALTER TABLE checkback_outbox ENABLE TRIGGER checkback_lock_order_key"#
    );
    fixture.commit(backlog).await;
    let impatient = TestPoolOptions { connections: 2, on_connect: Some("SET statement_timeout = '100ms'") };
    let relay = fixture.relay_on(fixture.database.open_as::<D>(impatient).await, RelayDatabaseOptions::default()).await;

    for published in 1..=POLLS {
        fixture.commit(plain_insert("plain")).await;
        let relayed = || sample(&relay.counters(), "outbox_relayed_total", None);
        eventually("the row is published", async || equal(relayed(), published)).await;
    }
    let deleted = "SELECT n_tup_del FROM pg_stat_user_tables WHERE relid = 'checkback_outbox'::regclass";
    eventually("the statistics are up to date", async || fixture.database.count(deleted).await >= POLLS as i64).await;
    let read =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relid = 'checkback_outbox'::regclass";
    let read = fixture.database.count(read).await;
    assert!(read < 20 * WAITING_ROWS, "{POLLS} polls have read {read} rows");
}

/// The statistics of a vacuumed table can say that it is empty, and all its indexes then look equally cheap to the planner.
/// A generic plan of PostgreSQL 15 may then scan all of an index that ends in `seq`, once for each number.
#[cfg(feature = "server-tests")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn batch_scans_no_whole_index_of_a_vacuumed_table() {
    use sea_orm::{ConnectionTrait, DbBackend, Statement};

    let statement = |name: &str| {
        let file = include_str!("../../src/database/statements/postgres.sql");
        file.split("-- name: ").find_map(|section| section.strip_prefix(name)?.strip_prefix('\n')).unwrap()
    };
    let database = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
    crate::outbox_fixture::create_tables(&database).await;
    let insert = |rows| {
        format!(
            "INSERT INTO checkback_outbox (topic, body) SELECT 'T', 'x' FROM generate_series(1, {rows});
            INSERT INTO checkback_order (group_id, topic, order_key, updated_hour)
            SELECT 1, 'T', sha256(int4send(i)), 1 FROM generate_series(1, {rows}) i"
        )
    };
    database.run(format!("{}; DELETE FROM checkback_outbox; DELETE FROM checkback_order", insert(20_000)).leak()).await;
    database.run("VACUUM (ANALYZE, TRUNCATE off) checkback_outbox, checkback_order").await;
    database.run(insert(500).leak()).await;

    let tx = database.lock(statement("begin_write")).await;
    // A prepared statement can get a generic plan after five batches.
    tx.execute_unprepared("SET LOCAL plan_cache_mode = force_generic_plan").await.unwrap();
    let parameters = [
        ("$schema.", ""),
        ("$seq", "$1"),
        ("$id", "$2"),
        ("$group_id", "$3"),
        ("$after", "$3"),
        ("$limit", "$3"),
        ("$max_bytes", "$3"),
        ("$group", "$4"),
        ("$state", "$4"),
        ("$new_state", "$4"),
        ("$error", "$4"),
    ];
    for name in ["select_unlocked_rows", "select_first_rows", "delete_outbox_rows", "set_outbox_state"] {
        let sql = parameters.iter().fold(statement(name).to_owned(), |sql, (from, to)| sql.replace(from, to));
        tx.execute_unprepared(&format!("PREPARE {name}(bigint[], bytea[], bigint, text) AS {sql}")).await.unwrap();
        let explain = format!("EXPLAIN EXECUTE {name}('{{1}}', '{{1}}', 1, 'ready')");
        let rows = tx.query_all_raw(Statement::from_string(DbBackend::Postgres, explain)).await.unwrap();
        let plan = Vec::from_iter(rows.iter().map(|row| row.try_get_by_index::<String>(0).unwrap()));
        // Only these indexes begin with the columns that the statements search by.
        let is_search = |line: &String| {
            line.contains("_pkey ")
                || line.contains("checkback_outbox_order ")
                || (name == "select_first_rows" && line.contains("checkback_outbox_state "))
        };
        let mut scans = plan.iter().filter(|line| {
            line.contains("Scan") && !line.contains("Bitmap Heap Scan") && !line.contains("Subquery Scan")
        });
        assert!(scans.all(is_search), "{name}: {plan:#?}");
    }
}
