//! The analytics feed on servers as production has them: with TLS, users, filters, replicas and failovers.
//! Each test has servers of its own, because it changes their settings.

mod access;
mod gaps;

use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use order_service::orders::tables::order;
use order_service::schemas;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, EntityTrait};
use shop_platform::database;

use crate::analytics::{OrderGenerator, TestStore};
use crate::support::{DatabaseEngine, feed_settings};

const DATABASE: &str = "shop";
/// The user of the feed, with its password.
const CREDENTIALS: &str = "feed:secret";
const FIRST_ORDERS: usize = 3;

/// A server with the order service's tables.
struct OrderServer {
    kind: DatabaseKind,
    /// The superuser's connection.
    db: DatabaseConnection,
    server: DatabaseServer,
}

impl OrderServer {
    /// Starts a server with a few orders. `settings` are added to those that the feed needs.
    async fn start(kind: DatabaseKind, settings: &[(&'static str, &'static str)]) -> OrderServer {
        let (server, admin) = start_server(kind, settings).await;
        execute(&admin, &[&format!("CREATE DATABASE {DATABASE}")]).await;
        let db = database::connect(&server.url(Some(DATABASE))).await.unwrap();
        schemas::ORDERS.migrate(&db).await.unwrap();
        place_orders(&db, FIRST_ORDERS).await;
        OrderServer { kind, db, server }
    }

    /// Starts a replica of this MySQL or MariaDB server, and waits until it has the first orders.
    async fn start_replica(&self, log_updates: &'static str) -> OrderServer {
        let user = ["CREATE USER copier IDENTIFIED BY 'secret'", "GRANT REPLICATION SLAVE ON *.* TO copier"];
        execute(&self.db, &user).await;
        let settings = [("server-id", "2"), (log_updates_setting(self.kind), log_updates)];
        let (server, admin) = start_server(self.kind, &settings).await;
        let port = self.server.tcp().port;
        let change = if self.kind == DatabaseKind::MariaDb {
            format!(
                "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'copier',
                 MASTER_PASSWORD = 'secret', MASTER_USE_GTID = slave_pos"
            )
        } else {
            format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'copier',
                 SOURCE_PASSWORD = 'secret', SOURCE_AUTO_POSITION = 1, SOURCE_SSL = 1"
            )
        };
        execute(&admin, &[&change, "START REPLICA"]).await;
        let url = server.url(Some(DATABASE));
        let db = eventually("the replica has the database", async || database::connect(&url).await).await;
        eventually("the replica has the orders", async || {
            equal(order::Entity::find().all(&db).await.map(|orders| orders.len()).ok(), Some(FIRST_ORDERS))
        })
        .await;
        OrderServer { kind: self.kind, db, server }
    }

    /// The superuser's URL. It is the same for all servers, apart from its query, as if one address led to each in turn.
    fn url(&self) -> String {
        self.server.url(Some(DATABASE))
    }

    /// Creates a user with only the rights that seckill-demo/docs/shop.md lists, and returns its URL on TCP.
    async fn create_feed_user(&self) -> String {
        let statements: &[&str] = match self.kind {
            DatabaseKind::Postgres => &[
                "CREATE ROLE feed LOGIN REPLICATION PASSWORD 'secret'",
                "GRANT SELECT ON orders, order_items TO feed",
                "CREATE PUBLICATION checkback_analytics FOR TABLE orders, order_items",
            ],
            DatabaseKind::MariaDb => &[
                "CREATE USER feed IDENTIFIED BY 'secret'",
                "GRANT SELECT, LOCK TABLES ON shop.* TO feed",
                "GRANT REPLICATION SLAVE, BINLOG MONITOR, SLAVE MONITOR ON *.* TO feed",
            ],
            DatabaseKind::MySql => &[
                "CREATE USER feed IDENTIFIED BY 'secret'",
                "GRANT SELECT, LOCK TABLES ON shop.* TO feed",
                "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO feed",
            ],
        };
        execute(&self.db, statements).await;
        self.server.tcp_url(CREDENTIALS, DATABASE)
    }
}

/// Returns the server, and the superuser's connection to its default database.
async fn start_server(
    kind: DatabaseKind,
    settings: &[(&'static str, &'static str)],
) -> (DatabaseServer, DatabaseConnection) {
    let settings = [feed_settings(kind), settings].concat();
    let starting = tokio::task::spawn_blocking(move || DatabaseServer::start_with_tcp(kind, &settings));
    let server = starting.await.unwrap().unwrap();
    let admin = Database::connect(server.url(None)).await.unwrap();
    (server, admin)
}

fn log_updates_setting(kind: DatabaseKind) -> &'static str {
    if kind == DatabaseKind::MariaDb { "log_slave_updates" } else { "log_replica_updates" }
}

async fn new_store() -> TestStore {
    TestStore::new(DatabaseEngine::Sqlite).await
}

async fn place_orders(db: &DatabaseConnection, count: usize) {
    let mut customers = OrderGenerator::new(db.clone());
    for _ in 0..count {
        customers.place(1).await;
    }
}

async fn execute(db: &DatabaseConnection, statements: &[&str]) {
    for statement in statements {
        db.execute_unprepared(statement).await.unwrap_or_else(|error| panic!("{statement}: {error}"));
    }
}
