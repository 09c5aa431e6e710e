//! The services of this release continue the databases that each release wrote.
//!
//! `tests/fixtures/VERSION/` has a dump of each database. `mq-core/testing/fixture-writers/shop.py` writes them. Each buyer has
//! one order, and is named for its state in the fixture. The outboxes have the waiting work, and a copy of every event that was
//! handled. No clean-up deletes the inbox rows of these events, however old they are, because their groups have no later ones.

use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::cluster::create_topics;
use order_service::orders::service::COUPONS_GROUP;
use order_service::schemas::ServiceName;
use order_service::{logistics, notifications, points, red_packets};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use shop_platform::clock::Clock;
use shop_platform::events;
use shop_platform::http::ADMIN_HEADER;
use shop_platform::partners::{CarrierClient, NotificationClient};
use shop_platform::service::Service;
use tokio_util::sync::CancellationToken;
use txn_sdk::PublishMode;

use crate::analytics::{AnalyticsProcess, TestStore};
use crate::deliveries::TestPartners;
use crate::shop::{ADMIN, DAY, ShopServices, cluster, listen};
use crate::support::{DatabaseEngine, EmptyDatabase, context};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
/// The counter of messages that an inbox skips, because another one with their key had its effect.
const SKIPPED: &str = "inbox_key_taken_total";

/// A query for one text in each row, and the sorted rows that it returns when all work is finished.
type Outcome = (&'static str, &'static [&'static str]);

const ORDER_STATES: &[&str] = &[
    "closed closed",
    "completed completed",
    "just-paid shipped",
    "parcel-due shipped",
    "refund-due refunded",
    "refunded refunded",
    "unpaid closed",
];
const ORDERS: Outcome = ("SELECT user_id || ' ' || state FROM orders", ORDER_STATES);
const SEEN_ORDERS: Outcome = ("SELECT user_id || ' ' || state FROM seen_orders", ORDER_STATES);
const STOCK: Outcome = ("SELECT id || ' ' || ordered_units FROM products WHERE ordered_units <> 0", &["book 3"]);
const COUPONS: Outcome = ("SELECT user_id FROM coupons", &["completed", "just-paid", "parcel-due"]);
const PACKETS: Outcome = (
    "SELECT user_id || ' ' || state FROM red_packets",
    &["completed open", "just-paid open", "parcel-due open", "refund-due refunded", "refunded refunded"],
);
const POINTS: Outcome = (
    "SELECT user_id || ' ' || points FROM points_entries",
    &[
        "completed 10",
        "just-paid 10",
        "parcel-due 10",
        "refund-due -10",
        "refund-due 10",
        "refunded -10",
        "refunded 10",
    ],
);
const SHIPMENTS: Outcome = (
    "SELECT user_id || ' ' || state FROM shipments",
    &["completed sent", "just-paid sent", "parcel-due sent", "refund-due sent", "refunded cancelled"],
);
const NOTICES: Outcome = (
    "SELECT user_id || ' ' || count(*) FROM notices GROUP BY user_id",
    &["completed 4", "just-paid 4", "parcel-due 4", "refund-due 6", "refunded 4"],
);
const EMPTY_OUTBOX: Outcome = ("SELECT topic FROM checkback_outbox", &[]);

/// The analytics feed creates its table among those of the orders, and no migration does.
const COLUMNS: &str =
    "SELECT t.name || '.' || c.name || ' ' || c.type FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.name <> 'analytics_changes'";

async fn sorted_rows(db: &DatabaseConnection, query: &str) -> Vec<String> {
    let rows = db.query_all_raw(Statement::from_string(DbBackend::Sqlite, query)).await.unwrap();
    let mut texts = Vec::from_iter(rows.iter().map(|row| row.try_get_by_index::<String>(0).unwrap()));
    texts.sort();
    texts
}

async fn load(release: &Path, name: &str, database: &EmptyDatabase) -> DatabaseConnection {
    let db = database.connect().await;
    let dump = fs::read_to_string(release.join(format!("{name}.sql"))).unwrap();
    db.execute_unprepared(&dump).await.unwrap_or_else(|error| panic!("{name}: {error}"));
    db
}

async fn empty_database() -> EmptyDatabase {
    Box::pin(EmptyDatabase::new(DatabaseEngine::Sqlite)).await
}

async fn restore(release: &Path, name: &str) -> (EmptyDatabase, DatabaseConnection) {
    let database = empty_database().await;
    let db = Box::pin(load(release, name, &database)).await;
    (database, db)
}

fn releases() -> Vec<PathBuf> {
    let current = Path::new(FIXTURES).join(env!("CARGO_PKG_VERSION"));
    assert!(current.exists(), "{} is missing; run mq-core/testing/fixture-writers/shop.py", current.display());
    fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Waits until a counter of a consumer group in the service at `url` has at least this value.
async fn wait_for_counter(shop: &ShopServices, url: &str, (name, group, minimum): (&str, &str, u32)) {
    let series = format!(r#"{name}{{group="{group}"}} "#);
    eventually(format!("{series}reaches {minimum}"), async || {
        let request = shop.http.get(format!("{url}/metrics")).header(ADMIN_HEADER, ADMIN);
        let metrics = request.send().await.unwrap().text().await.unwrap();
        let value =
            metrics.lines().find_map(|line| line.strip_prefix(&series)).map(|value| value.parse::<u32>().unwrap());
        matching(value, |value| *value >= Some(minimum)).map(drop)
    })
    .await;
}

/// Runs a service until `shutdown`, and returns its URL.
async fn serve(service: Service, shutdown: &CancellationToken) -> String {
    let (listener, url) = listen().await;
    tokio::spawn(service.run(listener.into(), shutdown.clone()));
    url
}

async fn finish_waiting_work(release: &Path) {
    let cluster = Box::pin(cluster()).await;
    let name_servers = cluster.name_servers();
    // The rows of order keys name one of four queues.
    Box::pin(create_topics(&name_servers, &events::TOPICS, 4)).await.unwrap();
    let (gateway_file, _) = restore(release, "gateway").await;
    let (orders_file, orders_db) = restore(release, "orders").await;
    let (packets_file, packets_db) = restore(release, "red-packets").await;
    let (points_file, points_db) = restore(release, "points").await;
    let (logistics_file, logistics_db) = restore(release, "logistics").await;
    let (notices_file, notices_db) = restore(release, "notifications").await;
    let store = Box::pin(TestStore::new(DatabaseEngine::Sqlite)).await;
    Box::pin(create_topics(&store.cluster.name_servers(), &[events::ORDER_CHANGES], 4)).await.unwrap();
    let store_db = Box::pin(load(release, "analytics", &store.database)).await;
    // The feed continues at its position only if the orders' database has the same address as before.
    let (address, _) = orders_file.url.split_once('?').unwrap();
    store_db.execute_unprepared(&format!("UPDATE feed_progress SET source = '{address}'")).await.unwrap();

    let analytics = Box::pin(AnalyticsProcess::start(&orders_file.url, &store)).await;
    let files = [gateway_file, orders_file, packets_file];
    let shop = Box::pin(ShopServices::open_on(files, &name_servers, DAY, PublishMode::Outbox, None)).await;
    // These partners are new, so they count only what this release asks of them.
    let partners = Box::pin(TestPartners::open(DatabaseEngine::Sqlite, Clock::system())).await;
    let carrier = CarrierClient::new(&partners.url, partners.merchant.clone());
    let provider = NotificationClient::new(&partners.url, partners.merchant.clone());
    let mut logistics_context = context(&logistics_file, &name_servers).await;
    logistics_context.publishing.mode = PublishMode::Outbox;
    let shutdown = CancellationToken::new();
    let logistics_url = serve(Box::pin(logistics::open(logistics_context, carrier)).await.unwrap(), &shutdown).await;
    let notices_context = context(&notices_file, &name_servers).await;
    let notices_url = serve(Box::pin(notifications::open(notices_context, provider)).await.unwrap(), &shutdown).await;
    let points_context = context(&points_file, &name_servers).await;
    let points_url = serve(Box::pin(points::open(points_context)).await.unwrap(), &shutdown).await;
    let _stop = shutdown.drop_guard();

    let outcomes = [
        (&orders_db, ORDERS),
        (&orders_db, STOCK),
        (&orders_db, COUPONS),
        (&packets_db, PACKETS),
        (&points_db, POINTS),
        (&logistics_db, SHIPMENTS),
        (&notices_db, NOTICES),
        (&store_db, SEEN_ORDERS),
        (&orders_db, EMPTY_OUTBOX),
        (&logistics_db, EMPTY_OUTBOX),
    ];
    for (db, (query, expected)) in outcomes {
        eventually(query, async || equal(sorted_rows(db, query).await, expected)).await;
    }
    // Each inbox skips the copies with its group's tags. Notifications has no inbox, and handles 8 copies and 4 new events.
    for (url, counter) in [
        (shop.url(), (SKIPPED, COUPONS_GROUP, 5)),
        (shop.packets_url.as_str(), (SKIPPED, red_packets::GROUP, 8)),
        (points_url.as_str(), (SKIPPED, points::GROUP, 6)),
        (logistics_url.as_str(), (SKIPPED, logistics::GROUP, 8)),
        (notices_url.as_str(), ("consumer_handled_total", notifications::GROUP, 12)),
    ] {
        Box::pin(wait_for_counter(&shop, url, counter)).await;
    }
    for (db, (query, expected)) in outcomes {
        assert_eq!(sorted_rows(db, query).await, expected, "a copy of an event had an effect: {query}");
    }
    // Three books stay sold. Two parcels and four notices were due, and each notice goes to two channels.
    let totals = partners.totals().await;
    assert_eq!((shop.gateway_balance().await, totals.parcels, totals.texts), (3_000, 2, 8));
    Box::pin(analytics.compare_rows(&orders_db, &store)).await;
    analytics.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_work_of_every_release_is_finished_once() {
    for release in releases() {
        eprintln!("continuing {}", release.display());
        Box::pin(finish_waiting_work(&release)).await;
    }
}

#[tokio::test]
async fn migrated_databases_of_every_release_have_the_columns_of_new_ones() {
    for service in ServiceName::value_variants() {
        let schema = service.schema();
        let fresh_file = empty_database().await;
        let fresh = fresh_file.connect().await;
        Box::pin(schema.migrate(&fresh)).await.unwrap();
        for release in releases() {
            let (_file, db) = restore(&release, schema.service).await;
            Box::pin(schema.migrate(&db)).await.unwrap();
            let (found, expected) = (sorted_rows(&db, COLUMNS).await, sorted_rows(&fresh, COLUMNS).await);
            assert_eq!(found, expected, "{service:?} of {}", release.display());
        }
    }
}
