//! The analytics store stays equal to the orders' database, while the feed is killed again and again.

use std::time::Duration;

use mq_test_support::{eventually, matching, test_seed};
use mq_testkit::cluster::{Cluster, create_topics};
use order_service::orders::placement;
use order_service::orders::reader::Order;
use order_service::orders::removal;
use order_service::orders::tables::{order, order_item};
use order_service::orders::workflow::{self, OrderTransition};
use order_service::schemas;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::header::ACCEPT;
use reqwest::{Client, Response};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, EntityTrait, QueryOrder, Statement, TransactionTrait};
use shop_analytics::report::DailyReport;
use shop_analytics::{ChangeFeedProgress, FeedInterruption, tables};
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events::{ORDER_CHANGES, OrderItem};
use shop_platform::http::{ADMIN_HEADER, Problem, http_client};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::shop::{ADMIN, cluster, status_and_name};
use crate::support::{DatabaseEngine, EmptyDatabase, context, on_each_database};

/// 2026-12-22 and 2026-12-23 have payments.
const DAYS: [(&str, i64); 2] = [("2026-12-22", 1_797_897_600_000), ("2026-12-23", 1_797_984_000_000)];

on_each_database!(the_store_equals_the_orders_after_kills);

async fn the_store_equals_the_orders_after_kills(engine: DatabaseEngine) {
    let source = EmptyDatabase::new(engine).await;
    let store = TestStore::new(engine).await;
    let orders = source.connect().await;
    schemas::ORDERS.migrate(&orders).await.unwrap();
    let mut customers = OrderGenerator::new(orders.clone());
    // These exist before the feed does.
    customers.act(40).await;

    let shopping = tokio::spawn(async move {
        customers.act(150).await;
        customers
    });
    let mut rng = StdRng::seed_from_u64(test_seed());
    while !shopping.is_finished() {
        let running = AnalyticsProcess::start(&source.url, &store).await;
        sleep(Duration::from_millis(rng.random_range(0..400))).await;
        running.kill().await;
    }
    let mut customers = shopping.await.unwrap();

    let running = AnalyticsProcess::start(&source.url, &store).await;
    customers.act(40).await;
    running.compare(engine, &orders, &store).await;

    // A source that has dropped the changes, for example because the feed was down for too long, is copied again.
    running.kill().await;
    customers.act(20).await;
    drop_changes(engine, &orders).await;
    customers.act(20).await;
    let running = AnalyticsProcess::start(&source.url, &store).await;
    running.compare(engine, &orders, &store).await;
    running.serves_only_operators().await;
    running.feed.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_missed_the_last_message_gets_a_copy_from_one_of_two_feeds() {
    let source = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let store = TestStore::new(DatabaseEngine::Sqlite).await;
    let orders = source.connect().await;
    schemas::ORDERS.migrate(&orders).await.unwrap();
    OrderGenerator::new(orders.clone()).act(20).await;
    let running = AnalyticsProcess::start(&source.url, &store).await;
    running.wait_until_complete().await;
    running.kill().await;

    // Simulate a lost message: its sequence number is used up, and the store has outdated rows.
    let loss = "UPDATE feed_progress SET last_sequence = last_sequence + 1; UPDATE seen_orders SET id = id || '-gone'";
    store.database.connect().await.execute_unprepared(loss).await.unwrap();
    let first = AnalyticsProcess::start(&source.url, &store).await;
    let second = AnalyticsProcess::start(&source.url, &store).await;
    first.compare_rows(&orders, &store).await;
    second.compare_rows(&orders, &store).await;
}

/// Makes the database lose the changes that the feed has not read.
async fn drop_changes(engine: DatabaseEngine, orders: &DatabaseConnection) {
    let forget = match engine {
        DatabaseEngine::Sqlite => "DELETE FROM analytics_changes",
        DatabaseEngine::MariaDb => "RESET MASTER",
        DatabaseEngine::MySql => "RESET BINARY LOGS AND GTIDS",
        DatabaseEngine::Postgres => {
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()"
        }
    };
    // PostgreSQL notices a moment later that the old reader is gone.
    eventually(forget, async || orders.execute_unprepared(forget).await).await;
}

/// Places, pays, refunds, closes and removes orders at random.
pub(crate) struct OrderGenerator {
    db: DatabaseConnection,
    /// Each with its buyer.
    orders: Vec<(String, String)>,
    rng: StdRng,
}

impl OrderGenerator {
    pub(crate) fn new(db: DatabaseConnection) -> OrderGenerator {
        OrderGenerator { db, orders: Vec::new(), rng: StdRng::seed_from_u64(test_seed()) }
    }

    async fn act(&mut self, times: usize) {
        for _ in 0..times {
            let now_ms = DAYS[0].1 + self.rng.random_range(0..2 * 86_400_000);
            let any = self.rng.random_range(0..self.orders.len().max(1));
            let step = match (self.rng.random_range(0..10), self.orders.get(any).cloned()) {
                (0..=3, _) | (_, None) => {
                    self.place(now_ms).await;
                    continue;
                }
                (9, Some((user, id))) => {
                    workflow::apply(&self.db, &id, OrderTransition::Close, now_ms).await.unwrap();
                    if removal::remove(&self.db, &user, &id).await.is_ok() {
                        self.orders.swap_remove(any);
                    }
                    continue;
                }
                (4..=6, Some((_, id))) => (id, OrderTransition::Pay),
                (7, Some((_, id))) => (id, OrderTransition::FinishRefund),
                (_, Some((_, id))) => (id, OrderTransition::Ship),
            };
            workflow::apply(&self.db, &step.0, step.1, now_ms).await.unwrap();
        }
    }

    pub(crate) async fn place(&mut self, now_ms: i64) {
        let user = format!("user-{}", self.rng.random_range(0..8));
        let mut items = Vec::new();
        for product in ["book", "phone", "sticker"] {
            let quantity = self.rng.random_range(0..4);
            if quantity > 0 || product == "sticker" {
                items.push(OrderItem { product: product.into(), quantity: quantity.max(1), unit_price_minor: 1000 });
            }
        }
        let units: i64 = items.iter().map(|item| item.quantity).sum();
        let discount_minor = self.rng.random_range(0..3) * 100;
        let row = order::Model {
            units,
            amount_minor: units * 1000 - discount_minor,
            discount_minor,
            currency: if self.rng.random_range(0..4) == 0 { "USD" } else { "CNY" }.into(),
            ..order::Model::created(Uuid::now_v7().to_string(), user.clone(), now_ms)
        };
        let placed = Order { row, items };
        let tx = database::begin(&self.db).await.unwrap();
        // A savepoint that is rolled back leaves nothing, and the transaction goes on.
        let attempt = TransactionTrait::begin(&tx).await.unwrap();
        placement::insert(&attempt, std::slice::from_ref(&placed)).await.unwrap();
        attempt.rollback().await.unwrap();
        placement::insert(&tx, std::slice::from_ref(&placed)).await.unwrap();
        tx.commit().await.unwrap();
        self.orders.push((user, placed.row.id));
    }
}

/// A store's database, and the broker between its feed and its consumer.
pub(crate) struct TestStore {
    pub(crate) database: EmptyDatabase,
    pub(crate) cluster: Cluster,
}

impl TestStore {
    pub(crate) async fn new(engine: DatabaseEngine) -> TestStore {
        let cluster = Box::pin(cluster()).await;
        Box::pin(create_topics(&cluster.name_servers(), &[ORDER_CHANGES], 1)).await.unwrap();
        TestStore { database: EmptyDatabase::new(engine).await, cluster }
    }
}

/// The analytics process.
pub(crate) struct AnalyticsProcess {
    feed: JoinHandle<anyhow::Result<()>>,
    interruption: FeedInterruption,
    url: String,
    http: Client,
}

impl AnalyticsProcess {
    pub(crate) async fn start(source_url: &str, store: &TestStore) -> AnalyticsProcess {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut context = context(&store.database, &store.cluster.name_servers()).await;
        // With a fixed instance name, a restart takes over the killed process's queue locks without a minute's wait.
        context.instance = "analytics".to_owned();
        let (analytics, interruption) = Box::pin(shop_analytics::open(context, source_url.to_owned())).await.unwrap();
        let feed = tokio::spawn(analytics.run(listener.into(), CancellationToken::new()));
        AnalyticsProcess { feed, interruption, url, http: http_client() }
    }

    async fn get(&self, path: &str) -> Response {
        self.http.get(format!("{}/{path}", self.url)).header(ADMIN_HEADER, ADMIN).send().await.unwrap()
    }

    pub(crate) async fn kill(self) {
        self.feed.abort();
        let _ = self.feed.await;
    }

    pub(crate) async fn position(&self) -> ChangeFeedProgress {
        self.get("position").await.json().await.unwrap()
    }

    /// Waits until the process is ready and says that it has all changes.
    pub(crate) async fn wait_until_complete(&self) {
        let now_ms = Clock::system().now_ms();
        eventually("the feed is complete", async || {
            assert!(!self.feed.is_finished(), "the feed has ended");
            let seen = (self.position().await, self.readiness().await);
            matching(seen, |(position, readiness)| position.complete_ms > now_ms && readiness.is_ok()).map(drop)
        })
        .await;
    }

    /// Waits until the process is not ready for this cause, which `/readyz` must not reveal.
    pub(crate) async fn wait_until_interrupted(&self, cause: &str) {
        let _ = eventually(format!("the feed is interrupted by {cause}, and /readyz hides it"), async || {
            let interruption = self.interruption.borrow().clone();
            matching((interruption, self.readiness().await), |(interruption, readiness)| {
                interruption.as_ref().is_some_and(|text| text.contains(cause))
                    && readiness.as_ref().is_err_and(|detail| detail.ends_with("the log names any error"))
            })
        })
        .await;
    }

    async fn readiness(&self) -> Result<(), String> {
        let response = self.get("readyz").await;
        if response.status().is_success() {
            return Ok(());
        }
        Err(response.json::<Problem>().await.unwrap().detail().to_owned())
    }

    /// Once the process says that it has all changes, the store has the rows of the source.
    pub(crate) async fn compare_rows(&self, orders: &DatabaseConnection, store: &TestStore) {
        self.wait_until_complete().await;
        let store = store.database.connect().await;
        let (rows, items) = source_rows(orders).await;
        assert_eq!(
            tables::order::Entity::find().order_by_asc(tables::order::Column::Id).all(&store).await.unwrap(),
            rows
        );
        let seen = tables::item::Entity::find().order_by_asc(tables::item::Column::OrderId);
        assert_eq!(seen.order_by_asc(tables::item::Column::Product).all(&store).await.unwrap(), items);
    }

    /// Also compares the reports with the sums of the source.
    async fn compare(&self, engine: DatabaseEngine, orders: &DatabaseConnection, store: &TestStore) {
        self.compare_rows(orders, store).await;
        for (day, start_ms) in DAYS {
            let report: DailyReport = self.get(&format!("reports/daily?day={day}")).await.json().await.unwrap();
            assert_eq!(report.day, day);
            assert_eq!(report_rows(&report), summed(orders, start_ms).await, "{engine:?} {day}");
        }
    }

    async fn serves_only_operators(&self) {
        for path in ["position", "reports/daily?day=2026-12-23"] {
            let rejected = self.http.get(format!("{}/{path}", self.url)).send().await.unwrap();
            assert_eq!(rejected.status(), 403, "{path}");
        }
        for query in ["?day=yesterday", "?day=2026-12-23&day=2026-12-22", ""] {
            let rejected = status_and_name(self.get(&format!("reports/daily{query}")).await).await;
            assert_eq!(rejected, (400, "invalid_day".into()), "{query}");
        }
        let url = format!("{}/reports/daily?day=2026-12-23", self.url);
        let csv = self.http.get(url).header(ADMIN_HEADER, ADMIN).header(ACCEPT, "text/csv").send().await.unwrap();
        assert_eq!(csv.headers()["content-type"], "text/csv; charset=utf-8");
        assert!(csv.text().await.unwrap().contains("2026-12-23,CNY,\"book\","));
    }
}

/// Returns the orders and items of the source, as the store has to have them.
async fn source_rows(db: &DatabaseConnection) -> (Vec<tables::order::Model>, Vec<tables::item::Model>) {
    let orders = order::Entity::find().order_by_asc(order::Column::Id).all(db).await.unwrap();
    let orders = orders.into_iter().map(|order| tables::order::Model {
        id: order.id,
        user_id: order.user_id,
        sale_id: order.sale_id,
        state: serde_json::to_value(order.state).unwrap().as_str().unwrap().to_owned(),
        currency: order.currency,
        amount_minor: order.amount_minor,
        discount_minor: order.discount_minor,
        created_ms: order.created_ms,
        paid_ms: order.paid_ms,
        refunded_ms: order.refunded_ms,
    });
    let items = order_item::Entity::find().order_by_asc(order_item::Column::OrderId);
    let items = items.order_by_asc(order_item::Column::Product).all(db).await.unwrap();
    let items = items.into_iter().map(|order_item::Model { order_id, product, quantity, unit_price_minor }| {
        tables::item::Model { order_id, product, quantity, unit_price_minor }
    });
    (orders.collect(), items.collect())
}

/// The label of a report row with its values, per currency and product.
type LabeledReportRows = Vec<(String, Vec<i64>)>;

fn report_rows(report: &DailyReport) -> LabeledReportRows {
    let totals = report.sales.iter().map(|sales| {
        let total = &sales.total;
        let values = [total.orders, total.buyers, total.paid_minor, total.discount_minor, total.refunded_minor];
        (total.currency.clone(), values.to_vec())
    });
    let products = report.sales.iter().flat_map(|sales| {
        let name = |product: &str| format!("{} {product}", sales.total.currency);
        sales.products.iter().map(move |it| (name(&it.product), vec![it.units, it.amount_minor]))
    });
    totals.chain(products).collect()
}

/// Sums the orders' own tables.
async fn summed(db: &DatabaseConnection, start_ms: i64) -> LabeledReportRows {
    let whole = if db.get_database_backend() == DbBackend::MySql { "SIGNED" } else { "BIGINT" };
    let paid = format!("paid_ms >= {start_ms} AND paid_ms < {}", start_ms + 86_400_000);
    let totals = format!(
        "SELECT currency, count(*), count(DISTINCT user_id), CAST(sum(amount_minor) AS {whole}),
            CAST(sum(discount_minor) AS {whole}),
            CAST(sum(CASE WHEN state = 'refunded' THEN amount_minor ELSE 0 END) AS {whole})
         FROM orders WHERE {paid} GROUP BY currency ORDER BY currency"
    );
    let products = format!(
        "SELECT concat(currency, ' ', product), CAST(sum(quantity) AS {whole}),
            CAST(sum(quantity * unit_price_minor) AS {whole})
         FROM orders JOIN order_items ON order_id = id WHERE {paid} GROUP BY currency, product ORDER BY currency, product"
    );
    let mut sums = Vec::new();
    for (query, values) in [(totals, 1..=5), (products, 1..=2)] {
        let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), query)).await.unwrap();
        sums.extend(rows.iter().map(|row| {
            let values = values.clone().map(|column: usize| row.try_get_by::<i64, _>(column).unwrap());
            (row.try_get_by::<String, _>(0).unwrap(), values.collect())
        }));
    }
    assert!(!sums.is_empty());
    sums
}
