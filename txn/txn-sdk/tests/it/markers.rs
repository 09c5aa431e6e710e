//! The marker table and its fence, driven as the producer and its checkbacks drive them.

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use mq_protocol::ids::UnixMillis;
use mq_test_support::{case_seed, eventually, matching};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use sea_orm::DatabaseConnection;
use sqlx::SqlitePool;
use tokio::time::Instant;
use txn_sdk::{
    CommitError, DatabaseError, MarkerGroupAndTopic, MarkerOptions, MarkerStore, TransactionId, TxnError, Verdict,
    simulation::{begin, cleaner},
};

use crate::{
    databases::{
        DatabaseEngine, Isolation, ScratchDatabase, TestDatabase, TestPoolOptions, on_all_databases,
        on_database_servers,
    },
    producer::GROUP_ID,
};

const OWNER: MarkerGroupAndTopic<'static> = MarkerGroupAndTopic { group: "order-service", topic: "ORDER_PAID" };
const DAY: Duration = Duration::from_secs(24 * 3600);
const INSERT_ORDER: &str = "INSERT INTO orders (note) VALUES ('paid')";

on_all_databases!(
    checkback_verdict_follows_the_marker_table,
    fence_and_commit_never_both_win,
    fence_and_commit_never_both_win_at_the_lowest_isolation,
    fence_and_commit_never_both_win_at_repeatable_read,
    fence_and_commit_never_both_win_serializable,
    a_transaction_that_something_has_ended_is_not_committed,
    checkback_is_unknown_when_the_database_is_locked,
    new_instance_resolves_transactions_of_a_dead_one,
    cleaned_rows_are_unknown_never_rollback,
    each_group_cleans_its_own_markers,
    a_clock_that_leaps_ahead_cleans_nothing,
    tombstones_outlive_the_horizon,
    order_keys_of_one_hour_are_deleted_in_several_steps,
    weak_durability_is_rejected,
    instances_may_start_at_once,
);
on_database_servers!(cleanup_does_not_wait_for_an_open_transaction);

mod on_one_engine {
    crate::databases::column!(postgres, sqlx::PgPool, Postgres, no_statement_deletes_more_than_a_thousand_rows);
}

fn now() -> UnixMillis {
    UnixMillis(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64)
}

fn born(ago: Duration) -> TransactionId {
    TransactionId::born_at(UnixMillis(now().0 - ago.as_millis() as i64))
}

fn options() -> MarkerOptions {
    MarkerOptions { deadline: Duration::from_secs(10), lock_timeout: Duration::from_millis(200), ..Default::default() }
}

async fn markers<D: TestDatabase>(file: &ScratchDatabase) -> (MarkerStore, D) {
    let database = file.open::<D>().await;
    (MarkerStore::open(database.clone(), OWNER.group, options()).await.unwrap(), database)
}

/// Checks until the verdict is definite: a transaction that was dropped a moment ago may still hold its row.
async fn settled(markers: &MarkerStore, id: TransactionId) -> Verdict {
    let ask = async || matching(markers.verdict(id, OWNER).await, |verdict| *verdict != Verdict::Unknown);
    eventually("a definite verdict", ask).await
}

/// One transaction as with `publish_in`: marker first, then the business, then the commit.
async fn transaction<D: TestDatabase>(database: &D, id: TransactionId, commits: bool) -> Result<(), TxnError> {
    let mut tx = begin(database, Some((id, OWNER))).await?;
    D::run(&mut tx, INSERT_ORDER).await.unwrap();
    if !commits {
        tx.rollback().await;
        return Ok(());
    }
    match tx.commit().await {
        Ok(_) => Ok(()),
        Err(CommitError::RolledBack(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

async fn checkback_verdict_follows_the_marker_table<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&file).await;
    for (case, age, commits, expected) in [
        ("committed", 0, Some(true), Verdict::Commit),
        ("committed long ago", 3600, Some(true), Verdict::Commit),
        ("rolled back just now", 0, Some(false), Verdict::Unknown),
        ("rolled back, past the deadline", 60, Some(false), Verdict::Rollback),
        ("never begun, young", 0, None, Verdict::Unknown),
        ("never begun, past the deadline", 60, None, Verdict::Rollback),
    ] {
        let id = born(Duration::from_secs(age));
        if let Some(commits) = commits {
            transaction(&database, id, commits).await.unwrap();
        }
        assert_eq!(markers.verdict(id, OWNER).await, expected, "{case}");
        assert_eq!(markers.verdict(id, OWNER).await, expected, "{case}, asked again");
        if expected == Verdict::Rollback {
            let late = transaction(&database, id, true).await;
            assert!(matches!(late, Err(TxnError::Fenced)), "{case}: a late transaction got past the tombstone");
        }
    }
    assert_eq!(file.orders().await, 2);
}

/// A transaction at its deadline races with a checkback that fences it: whoever wins, the table, the orders and every
/// later response agree.
async fn fence_and_commit_never_both_win<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let database = file.open::<D>().await;
    race(&file, database, 150).await;
}

async fn fence_and_commit_never_both_win_at_the_lowest_isolation<D: TestDatabase>(engine: DatabaseEngine) {
    isolated_race::<D>(engine, Isolation::Lowest).await;
}

async fn fence_and_commit_never_both_win_at_repeatable_read<D: TestDatabase>(engine: DatabaseEngine) {
    isolated_race::<D>(engine, Isolation::Repeatable).await;
}

async fn fence_and_commit_never_both_win_serializable<D: TestDatabase>(engine: DatabaseEngine) {
    isolated_race::<D>(engine, Isolation::Serializable).await;
}

async fn isolated_race<D: TestDatabase>(engine: DatabaseEngine, isolation: Isolation) {
    if engine != DatabaseEngine::Sqlite {
        let file = ScratchDatabase::with_orders(engine).await;
        let database = file.open_isolated::<D>(isolation).await;
        race(&file, database, 60).await;
    }
}

async fn race<D: TestDatabase>(file: &ScratchDatabase, database: D, rounds: u64) {
    let markers = MarkerStore::open(database.clone(), OWNER.group, options()).await.unwrap();
    let (mut committed, mut fenced) = (0, 0);
    for seed in 0.. {
        if seed >= rounds && committed > 0 && fenced > 0 {
            return;
        }
        assert!(seed < 100 * rounds, "the race went one way only: {committed} committed, {fenced} fenced");
        // On a slow machine it takes longer delays for either to win.
        let longest = 1_500 * (1 + seed / rounds);
        let id = born(Duration::from_secs(60));
        let mut rng = StdRng::seed_from_u64(case_seed(seed));
        let delays: [u64; 3] = std::array::from_fn(|_| rng.random_range(0..longest));
        let worker = {
            let database = database.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_micros(delays[0])).await;
                transaction(&database, id, true).await
            })
        };
        let checks = [delays[1], delays[2]].map(|delay| {
            let markers = markers.clone();
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_micros(delay)).await;
                markers.verdict(id, OWNER).await
            })
        });
        let done = match worker.await.unwrap() {
            Ok(()) => Verdict::Commit,
            Err(TxnError::Fenced) => Verdict::Rollback,
            // Above READ COMMITTED the database rejects whoever comes second (40001).
            Err(error) if error.to_string().contains("could not serialize") => Verdict::Rollback,
            Err(error) => panic!("seed {seed}: {error}"),
        };
        for check in checks {
            let checked = check.await.unwrap();
            assert!(
                checked == done || checked == Verdict::Unknown,
                "seed {seed}: {done:?}, but a check said {checked:?}"
            );
        }
        assert_eq!(settled(&markers, id).await, done, "seed {seed}: asked at the end");
        if done == Verdict::Commit {
            committed += 1
        } else {
            fenced += 1
        }
        assert_eq!(file.orders().await, committed, "seed {seed}");
    }
}

async fn checkback_is_unknown_when_the_database_is_locked<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&file).await;
    let running = born(Duration::from_secs(60));
    let tx = begin(&database, Some((running, OWNER))).await.unwrap();
    assert_eq!(markers.verdict(running, OWNER).await, Verdict::Unknown, "its marker may yet be committed");
    let other = markers.verdict(born(Duration::from_secs(60)), OWNER).await;
    let expected = if engine == DatabaseEngine::Sqlite { Verdict::Unknown } else { Verdict::Rollback };
    assert_eq!(other, expected, "SQLite has one lock, the others one per row");
    tx.commit().await.unwrap();
    assert_eq!(markers.verdict(running, OWNER).await, Verdict::Commit, "slow is not dead: the row decides");
}

async fn new_instance_resolves_transactions_of_a_dead_one<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (done, dead) = (born(Duration::from_secs(60)), born(Duration::from_secs(60)));
    {
        let (_, database) = markers::<D>(&file).await;
        transaction(&database, done, true).await.unwrap();
        let tx = begin(&database, Some((dead, OWNER))).await.unwrap();
        drop(tx); // the process dies with the transaction open
    }
    let (fresh, _) = markers::<D>(&file).await;
    assert_eq!(settled(&fresh, done).await, Verdict::Commit);
    assert_eq!(settled(&fresh, dead).await, Verdict::Rollback);
}

async fn cleaned_rows_are_unknown_never_rollback<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&file).await;
    let (old, young) = (born(8 * DAY), born(DAY));
    transaction(&database, old, true).await.unwrap();
    transaction(&database, young, true).await.unwrap();
    assert_eq!(markers.verdict(old, OWNER).await, Verdict::Commit, "still there");

    // More than one batch of old markers, and inbox rows of the same database, which are not the markers' to clean.
    let id = |number: u32| match engine {
        DatabaseEngine::Postgres => format!("decode('{number:032}', 'hex')"),
        _ => format!("x'{number:032}'"),
    };
    let rows = Vec::from_iter((1..=1200).map(|number| format!("({GROUP_ID}, 1, {}, 't', '')", id(number))));
    file.run(format!("INSERT INTO checkback_marker VALUES {}", rows.join(", ")).leak()).await;
    file.run("INSERT INTO checkback_inbox VALUES (1, 1, 1, 'key', NULL)").await;

    assert_eq!(markers.clean(now()).await.unwrap(), 1 + 1200);
    assert_eq!(file.count("SELECT count(*) FROM checkback_inbox").await, 1);
    assert_eq!(markers.verdict(young, OWNER).await, Verdict::Commit, "younger than the horizon");
    for id in [old, born(8 * DAY)] {
        assert_eq!(markers.verdict(id, OWNER).await, Verdict::Unknown, "its row may have been cleaned");
    }
    assert_eq!(markers.clean(UnixMillis(0)).await.unwrap(), 0);
    assert_eq!(markers.verdict(old, OWNER).await, Verdict::Unknown, "a clock that falls back lowers no horizon");
}

async fn cleanup_does_not_wait_for_an_open_transaction<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&file).await;
    for _ in 0..40 {
        transaction(&database, born(8 * DAY), true).await.unwrap();
    }
    let open = begin(&database, Some((born(Duration::ZERO), OWNER))).await.unwrap();
    assert_eq!(markers.clean(now()).await.unwrap(), 40);
    open.commit().await.unwrap();
    assert_eq!(file.count("SELECT count(*) FROM checkback_marker").await, 1);
}

async fn order_keys_of_one_hour_are_deleted_in_several_steps<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, _) = markers::<D>(&file).await;
    for (group, hour) in [(GROUP_ID + 1, 1), (GROUP_ID, 1), (GROUP_ID, 2), (GROUP_ID, now().0 / 3_600_000)] {
        let rows = Vec::from_iter((0..2500).map(|key| format!("({group}, 't', '{hour}-{key}', {hour})"))).join(", ");
        file.run(
            format!("INSERT INTO checkback_order (group_id, topic, order_key, updated_hour) VALUES {rows}").leak(),
        )
        .await;
    }
    assert_eq!(markers.clean(now()).await.unwrap(), 5000);
    assert_eq!(file.count("SELECT count(*) FROM checkback_order WHERE updated_hour < 3").await, 2500);
}

async fn no_statement_deletes_more_than_a_thousand_rows<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let options = MarkerOptions { tombstones: 0, ..options() };
    let markers = MarkerStore::open(file.open::<D>().await, OWNER.group, options).await.unwrap();
    // 2,500 markers and 2,500 tombstones share one millisecond, and 2,500 order keys one hour. The newest tombstone stays.
    let rows = format!(
        "INSERT INTO checkback_marker
        SELECT {GROUP_ID}, 1 + i % 2, decode(lpad(to_hex(i), 32, '0'), 'hex'), 't' FROM generate_series(1, 5000) i;
        INSERT INTO checkback_marker VALUES ({GROUP_ID}, 2, decode(rpad('000000000001', 32, '0'), 'hex'), 't');
        INSERT INTO checkback_order (group_id, topic, order_key, updated_hour)
        SELECT {GROUP_ID}, 't', i::text::bytea, 1 FROM generate_series(1, 2500) i"
    );
    file.run(rows.leak()).await;
    file.record_deletes(&["checkback_marker", "checkback_order"]).await;
    assert_eq!(markers.clean(now()).await.unwrap(), 7500);
    assert_eq!(file.largest_delete().await, 1000);
}

/// Two groups share a database and keep their rows for different times.
async fn each_group_cleans_its_own_markers<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let database = file.open::<D>().await;
    let open = async |group: &'static str, keep: u32| {
        let options = MarkerOptions { retention: keep * DAY, ..options() };
        (
            MarkerStore::open(database.clone(), group, options).await.unwrap(),
            MarkerGroupAndTopic { group, topic: "ORDER_PAID" },
        )
    };
    // Some collations treat these names as equal.
    let ((short, short_owner), (long, long_owner)) = (open("orders", 2).await, open("ORDERS", 30).await);
    let commit = async |owner: MarkerGroupAndTopic<'static>| {
        let id = born(8 * DAY);
        let tx = begin(&database, Some((id, owner))).await.unwrap();
        tx.commit().await.unwrap();
        id
    };
    let (forgotten, kept) = (commit(short_owner).await, commit(long_owner).await);
    assert_eq!(short.clean(now()).await.unwrap(), 1);
    assert_eq!(short.verdict(forgotten, short_owner).await, Verdict::Unknown, "its row may have been cleaned");
    assert_eq!(long.verdict(kept, long_owner).await, Verdict::Commit);
    assert_eq!(long.verdict(born(8 * DAY), long_owner).await, Verdict::Rollback, "nothing of that group was cleaned");
    commit(long_owner).await;
    assert_eq!((long.clean(now()).await.unwrap(), short.clean(now()).await.unwrap()), (0, 0));
    assert_eq!(long.verdict(kept, long_owner).await, Verdict::Commit);
}

async fn a_clock_that_leaps_ahead_cleans_nothing<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&file).await;
    let began = Instant::now();
    let young = born(Duration::ZERO);
    transaction(&database, young, true).await.unwrap();
    let leapt = UnixMillis(now().0 + (30 * DAY).as_millis() as i64);
    let mut running = cleaner(&markers);
    assert_eq!(running.round(now(), began).await.unwrap(), 0);
    assert_eq!(running.round(leapt, began + Duration::from_secs(600)).await.unwrap(), 0);
    // A start under such a clock, and a round after that.
    let mut started = cleaner(&markers);
    for minutes in [0, 10] {
        assert_eq!(started.round(leapt, began + Duration::from_secs(60 * minutes)).await.unwrap(), 0);
    }
    assert_eq!(markers.verdict(young, OWNER).await, Verdict::Commit);
    transaction(&database, born(Duration::ZERO), true).await.expect("nothing of today is below the horizon");
    // Set right, it cleans as ever.
    transaction(&database, born(6 * DAY), true).await.unwrap();
    assert_eq!(running.round(now(), began + Duration::from_secs(1200)).await.unwrap(), 0);
    assert_eq!(running.round(UnixMillis(now().0 + DAY.as_millis() as i64 * 2), began + 2 * DAY).await.unwrap(), 1);
}

/// A transaction may wake up long after its checkback responded with ROLLBACK, whatever was cleaned meanwhile.
async fn tombstones_outlive_the_horizon<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let few = MarkerOptions { tombstones: 3, ..options() };
    let database = file.open::<D>().await;
    let markers = MarkerStore::open(database.clone(), OWNER.group, few).await.unwrap();
    let mut fenced_ids: Vec<_> = (0..6).map(|day| born((8 + day) * DAY)).collect();
    fenced_ids.sort();
    for id in &fenced_ids {
        assert_eq!(markers.verdict(*id, OWNER).await, Verdict::Rollback);
    }
    // A committed one among them goes, and of the others as many as are too many.
    transaction(&database, born(9 * DAY), true).await.unwrap();
    let cleaned = markers.clean(now()).await.unwrap();
    let kept = file.count("SELECT count(*) FROM checkback_marker WHERE state = 2").await;
    assert_eq!((cleaned, kept), (3, 4));
    for id in &fenced_ids[2..] {
        assert!(matches!(transaction(&database, *id, true).await, Err(TxnError::Fenced)));
        assert_eq!(markers.verdict(*id, OWNER).await, Verdict::Rollback, "the first verdict holds");
    }
    assert_eq!(file.orders().await, 1);
}

async fn weak_durability_is_rejected<D: TestDatabase>(engine: DatabaseEngine) {
    let (place, shape) = ScratchDatabase::weak(engine).await;
    let weak = place.open_as::<D>(shape).await;
    let opened = MarkerStore::open(weak.clone(), OWNER.group, options()).await.map(drop);
    assert!(matches!(opened, Err(DatabaseError::NotDurable(_))), "{opened:?}");
    let marked = begin(&weak, Some((TransactionId::generate(), OWNER))).await;
    assert!(matches!(marked, Err(TxnError::Database(DatabaseError::NotDurable(_)))), "{marked:?}");
}

/// What follows would be committed without what came before.
async fn a_transaction_that_something_has_ended_is_not_committed<D: TestDatabase>(engine: DatabaseEngine) {
    if engine == DatabaseEngine::Postgres {
        return; // never ends a transaction by itself, so it has no guard
    }
    let place = ScratchDatabase::with_orders(engine).await;
    let (markers, database) = markers::<D>(&place).await;
    let ends = [("ROLLBACK", Verdict::Rollback), ("COMMIT", Verdict::Commit), ("ROLLBACK; BEGIN", Verdict::Rollback)];
    for (ended_by, expected) in ends {
        let id = born(Duration::from_secs(60));
        let mut tx = begin(&database, Some((id, OWNER))).await.unwrap();
        for statement in ended_by.split("; ") {
            D::run(&mut tx, statement).await.unwrap();
        }
        let Err(CommitError::InDoubt(error)) = tx.commit().await else { panic!("{ended_by}: not in doubt") };
        assert!(matches!(error.cause, DatabaseError::TransactionEnded), "{ended_by}: {error}");
        assert_eq!(settled(&markers, id).await, expected, "{ended_by}");
    }
}

async fn instances_may_start_at_once<D: TestDatabase>(engine: DatabaseEngine) {
    let file = ScratchDatabase::with_orders(engine).await;
    let mut starts = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let database = file.open::<D>().await;
        starts.spawn(async move { MarkerStore::open(database, OWNER.group, options()).await });
    }
    let started: Vec<_> = starts.join_all().await.into_iter().map(|started| started.unwrap()).collect();
    let names: HashSet<_> = started.iter().map(MarkerStore::database_name).collect();
    assert_eq!(names.len(), 1, "all know the database by one name: {names:?}");
    if engine == DatabaseEngine::Sqlite {
        assert_eq!(file.count("SELECT count(*) FROM pragma_journal_mode WHERE journal_mode = 'wal'").await, 1);
    }
    assert_eq!(file.count("SELECT count(*) FROM checkback_cleaned").await, 1);
}

/// Many checkbacks at once, where the server is strict about snapshots: none of them loses to the others.
#[cfg(feature = "server-tests")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn strict_snapshots_make_no_verdict_unknown() {
    let place = ScratchDatabase::strict().await;
    let (markers, database) = markers::<sqlx::MySqlPool>(&place).await;
    place.run("CREATE TABLE orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, note TEXT)").await;
    let (done, dead) = (born(Duration::from_secs(60)), born(Duration::from_secs(60)));
    transaction(&database, done, true).await.unwrap();
    for _ in 0..20 {
        let checks = (0..6).map(|_| markers.verdict(done, OWNER));
        let responses = futures_util::future::join_all(checks).await;
        assert_eq!(responses, [Verdict::Commit; 6]);
    }
    assert_eq!(markers.verdict(dead, OWNER).await, Verdict::Rollback);
}

#[tokio::test]
async fn disconnected_sea_orm_is_rejected() {
    let opened = MarkerStore::open(DatabaseConnection::default(), OWNER.group, options()).await;
    assert!(matches!(opened, Err(DatabaseError::Unsupported)));
}

#[tokio::test]
async fn in_memory_database_is_rejected() {
    let memory = SqlitePool::open("sqlite::memory:", TestPoolOptions { connections: 1, on_connect: None }).await;
    let opened = MarkerStore::open(memory, OWNER.group, options()).await.map(drop);
    assert!(matches!(&opened, Err(DatabaseError::NotWal(mode)) if mode == "memory"), "{opened:?}");
}

/// The test changes a setting of the server, so it cannot share one.
#[cfg(feature = "server-tests")]
mod mariadb {
    use mq_testkit::database::{DatabaseKind, DatabaseServer};
    use sqlx::MySqlPool;

    use super::{DatabaseEngine, OWNER, ScratchDatabase, TransactionId, Verdict, markers, transaction};

    #[tokio::test]
    #[ignore = "needs MariaDB"]
    async fn marker_gets_no_verdict_while_commits_are_not_durable() {
        let server = DatabaseServer::start(DatabaseKind::MariaDb, &[]).unwrap();
        ScratchDatabase::at(DatabaseEngine::MariaDb, server.url(None)).await.run("CREATE DATABASE shop").await;
        let file = ScratchDatabase::at(DatabaseEngine::MariaDb, server.url(Some("shop"))).await;
        file.run("CREATE TABLE orders (note TEXT)").await;
        let (markers, database) = markers::<MySqlPool>(&file).await;
        let id = TransactionId::generate();
        transaction(&database, id, true).await.unwrap();
        file.run("SET GLOBAL innodb_flush_log_at_trx_commit = 2").await;
        assert_eq!(markers.verdict(id, OWNER).await, Verdict::Unknown);
        file.run("SET GLOBAL innodb_flush_log_at_trx_commit = 1").await;
        assert_eq!(markers.verdict(id, OWNER).await, Verdict::Commit);
    }
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn marker_table_without_transactions_is_rejected() {
        let place = ScratchDatabase::with_orders(DatabaseEngine::MariaDb).await;
        let pool = place.open::<sqlx::MySqlPool>().await;
        MarkerStore::open(pool.clone(), OWNER.group, options()).await.unwrap();
        place.run("ALTER TABLE checkback_marker ENGINE=MyISAM").await;
        let opened = MarkerStore::open(pool, OWNER.group, options()).await.map(drop);
        assert!(matches!(&opened, Err(DatabaseError::NotDurable(remedy)) if remedy.contains("InnoDB")), "{opened:?}");
    }
}
