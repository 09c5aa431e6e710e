//! A log that lacks changes is rejected or replaced by a copy. The store is never called complete without them.

use mq_testkit::database::DatabaseKind;
use order_service::schemas;
use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;

use super::{DATABASE, OrderServer, execute, log_updates_setting, new_store, place_orders};
use crate::analytics::AnalyticsProcess;
use crate::support::{DatabaseEngine, EmptyDatabase, on_servers};

const CHANGE_ORDERS: &str = "UPDATE orders SET created_ms = created_ms + 1";

async fn assert_rejected(url: &str, cause: &str) {
    let store = new_store().await;
    let feed = AnalyticsProcess::start(url, &store).await;
    feed.wait_until_interrupted(cause).await;
    assert_eq!(feed.position().await.complete_ms, 0);
}

on_servers!(feed_rejects_a_binlog_filter: mariadb, mysql);

async fn feed_rejects_a_binlog_filter(kind: DatabaseKind) {
    for (filter, value) in [("binlog_do_db", "other"), ("binlog_ignore_db", DATABASE)] {
        let source = OrderServer::start(kind, &[(filter, value)]).await;
        assert_rejected(&source.url(), filter).await;
    }
}

on_servers!(feed_rejects_a_replica_that_logs_no_updates: mariadb, mysql);

async fn feed_rejects_a_replica_that_logs_no_updates(kind: DatabaseKind) {
    let primary = OrderServer::start(kind, &[]).await;
    let replica = primary.start_replica("OFF").await;
    assert_rejected(&replica.url(), &format!("set {}=ON", log_updates_setting(kind))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn feed_rejects_a_standby_on_postgres() {
    let primary = OrderServer::start(DatabaseKind::Postgres, &[]).await;
    let standby = primary.server.start_standby().unwrap();
    assert_rejected(&standby.url(Some(DATABASE)), "standby").await;
}

/// Each case has a statement that makes the running feed miss changes, one that corrects it, and what the error says.
async fn assert_interrupted_until_corrected(url: &str, db: &DatabaseConnection, cases: &[[&str; 3]]) {
    let store = new_store().await;
    let feed = AnalyticsProcess::start(url, &store).await;
    feed.wait_until_complete().await;
    for &[fault, correction, cause] in cases {
        execute(db, &[fault]).await;
        let fault_ms = Clock::system().now_ms();
        feed.wait_until_interrupted(cause).await;
        place_orders(db, 1).await;
        execute(db, &[CHANGE_ORDERS]).await;
        assert!(feed.position().await.complete_ms <= fault_ms, "{fault}");
        execute(db, &[correction]).await;
        feed.compare_rows(db, &store).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn feed_is_interrupted_while_changes_are_filtered_on_postgres() {
    let source = OrderServer::start(DatabaseKind::Postgres, &[]).await;
    let url = source.create_feed_user().await;
    let both = "ALTER PUBLICATION checkback_analytics SET TABLE orders, order_items";
    let cases = [
        [
            "ALTER PUBLICATION checkback_analytics SET (publish = 'insert')",
            "ALTER PUBLICATION checkback_analytics SET (publish = 'insert, update, delete, truncate')",
            "publish = ",
        ],
        ["ALTER PUBLICATION checkback_analytics SET TABLE orders", both, "lacks the table order_items"],
        ["ALTER PUBLICATION checkback_analytics SET TABLE orders WHERE (id = ''), order_items", both, "row filter"],
        ["ALTER PUBLICATION checkback_analytics SET TABLE orders (id), order_items", both, "lacks orders.user_id"],
        [
            "ALTER TABLE orders ENABLE ROW LEVEL SECURITY",
            "ALTER TABLE orders DISABLE ROW LEVEL SECURITY",
            "row-level security",
        ],
    ];
    assert_interrupted_until_corrected(&url, &source.db, &cases).await;
}

on_servers!(feed_is_interrupted_while_a_replica_misses_changes: mariadb, mysql);

async fn feed_is_interrupted_while_a_replica_misses_changes(kind: DatabaseKind) {
    let primary = OrderServer::start(kind, &[]).await;
    let replica = primary.start_replica("ON").await;
    let filters = if kind == DatabaseKind::MariaDb {
        ["SET GLOBAL replicate_ignore_table = 'shop.orders'", "SET GLOBAL replicate_ignore_table = ''"]
    } else {
        [
            "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = (shop.orders)",
            "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = ()",
        ]
    };
    let [filter, no_filter] = filters.map(|change| format!("STOP REPLICA; {change}; START REPLICA"));
    let cases = [
        ["STOP REPLICA", "START REPLICA", "does not replicate"],
        [filter.as_str(), no_filter.as_str(), "replicate_ignore_table"],
        ["SET GLOBAL sync_binlog = 0", "SET GLOBAL sync_binlog = 1", "sync_binlog=1"],
    ];
    assert_interrupted_until_corrected(&replica.url(), &replica.db, &cases).await;
}

/// The statements change orders while the feed is down, and leave neither rows in the log nor a wrong setting.
async fn assert_copied_again(url: &str, db: &DatabaseConnection, statements: &[&str]) {
    let store = new_store().await;
    let feed = AnalyticsProcess::start(url, &store).await;
    feed.wait_until_complete().await;
    feed.kill().await;
    execute(db, statements).await;
    AnalyticsProcess::start(url, &store).await.compare_rows(db, &store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn feed_copies_again_after_a_dropped_trigger_on_sqlite() {
    let source = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let db = source.connect().await;
    schemas::ORDERS.migrate(&db).await.unwrap();
    place_orders(&db, 1).await;
    assert_copied_again(&source.url, &db, &["DROP TRIGGER analytics_order_update", CHANGE_ORDERS]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn feed_copies_again_after_a_restored_publication_on_postgres() {
    let source = OrderServer::start(DatabaseKind::Postgres, &[]).await;
    let statements = [
        "ALTER PUBLICATION checkback_analytics DROP TABLE orders",
        CHANGE_ORDERS,
        "ALTER PUBLICATION checkback_analytics ADD TABLE orders",
    ];
    assert_copied_again(&source.url(), &source.db, &statements).await;
}

on_servers!(feed_copies_again_after_a_statement_without_rows: mariadb, mysql);

async fn feed_copies_again_after_a_statement_without_rows(kind: DatabaseKind) {
    let source = OrderServer::start(kind, &[]).await;
    let session = format!("SET binlog_format = STATEMENT; {CHANGE_ORDERS}; SET binlog_format = ROW");
    assert_copied_again(&source.url(), &source.db, &[&session]).await;
}

on_servers!(feed_drops_orders_that_a_failover_lost: mariadb, mysql);

async fn feed_drops_orders_that_a_failover_lost(kind: DatabaseKind) {
    let primary = OrderServer::start(kind, &[]).await;
    let promoted = primary.start_replica("ON").await;
    execute(&promoted.db, &["STOP REPLICA", "RESET REPLICA ALL"]).await;
    let store = new_store().await;
    let feed = AnalyticsProcess::start(&primary.url(), &store).await;
    feed.wait_until_complete().await;
    place_orders(&primary.db, 2).await;
    feed.compare_rows(&primary.db, &store).await;
    feed.kill().await;

    // The new primary makes more transactions than it has lost, so that its numbers are not behind.
    place_orders(&promoted.db, 5).await;
    AnalyticsProcess::start(&promoted.url(), &store).await.compare_rows(&promoted.db, &store).await;
}
