//! Databases of their own for tests, on each engine, and a clock that only the test moves.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_protocol::body::{RetryPolicy, SubscriptionGroupConfig};
use mq_testkit::database::{DatabaseKind, SharedDatabaseServer};
use order_service::orders::products::{NewProduct, Products};
use order_service::schemas;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events;
use shop_platform::publisher::PublisherOptions;
use shop_platform::service::ServiceContext;
use shop_platform::signature::Secret;
use tempfile::TempDir;
use txn_sdk::{Consumer, Message, PublishMode};

/// Makes a module with one test for each of these servers. Each test passes its [`DatabaseKind`] to the function `$claim`.
macro_rules! on_servers {
    (@test $claim:ident, mariadb) => { $crate::support::on_servers!(@test $claim, mariadb, MariaDb, "needs MariaDB"); };
    (@test $claim:ident, mysql) => { $crate::support::on_servers!(@test $claim, mysql, MySql, "needs MySQL"); };
    (@test $claim:ident, postgres) => { $crate::support::on_servers!(@test $claim, postgres, Postgres, "needs PostgreSQL"); };
    (@test $claim:ident, $server:ident, $kind:ident, $need:literal) => {
        #[tokio::test(flavor = "multi_thread")]
        #[ignore = $need]
        async fn $server() {
            Box::pin(super::$claim(mq_testkit::database::DatabaseKind::$kind)).await;
        }
    };
    ($claim:ident: $($server:ident),+) => {
        mod $claim {
            $($crate::support::on_servers!(@test $claim, $server);)+
        }
    };
}

/// Makes a module with one test for each [`DatabaseEngine`], which it passes to the function `$claim`.
macro_rules! on_each_database {
    ($claim:ident) => {
        $crate::support::on_each_database!($claim:
            sqlite(Sqlite),
            #[ignore = "needs MariaDB"] mariadb(MariaDb),
            #[ignore = "needs MySQL"] mysql(MySql),
            #[ignore = "needs PostgreSQL"] postgres(Postgres)
        );
    };
    ($claim:ident: $($(#[$ignore:meta])? $name:ident($engine:ident)),+) => {
        mod $claim {$(
            #[tokio::test(flavor = "multi_thread")]
            $(#[$ignore])?
            async fn $name() {
                Box::pin(super::$claim($crate::support::DatabaseEngine::$engine)).await;
            }
        )+}
    };
}
pub(crate) use {on_each_database, on_servers};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseEngine {
    Sqlite,
    MariaDb,
    MySql,
    Postgres,
}

/// An empty database. Dropping it removes the files.
pub(crate) struct EmptyDatabase {
    pub(crate) url: String,
    _dir: Option<TempDir>,
}

impl EmptyDatabase {
    pub(crate) async fn new(engine: DatabaseEngine) -> EmptyDatabase {
        let kind = match engine {
            DatabaseEngine::Sqlite => {
                let dir = tempfile::tempdir().unwrap();
                return EmptyDatabase { url: database::sqlite_url(&dir.path().join("shop.db")), _dir: Some(dir) };
            }
            DatabaseEngine::MariaDb => DatabaseKind::MariaDb,
            DatabaseEngine::MySql => DatabaseKind::MySql,
            DatabaseEngine::Postgres => DatabaseKind::Postgres,
        };
        let name = format!("shop_{:016x}", rand::random::<u64>());
        let server = tokio::task::spawn_blocking(move || server(kind)).await.unwrap();
        let first = Database::connect(server.url(None)).await.unwrap();
        first.execute_unprepared(&format!("CREATE DATABASE {name}")).await.unwrap();
        first.close().await.unwrap();
        EmptyDatabase { url: server.url(Some(&name)), _dir: None }
    }

    /// Wraps a database on a server that the test has started.
    pub(crate) fn at(url: String) -> EmptyDatabase {
        EmptyDatabase { url, _dir: None }
    }

    pub(crate) async fn connect(&self) -> DatabaseConnection {
        database::connect(&self.url).await.unwrap()
    }
}

/// What the analytics feed needs. MariaDB also compresses its log, which libraries do not expect, and declines to change a row
/// that is newer than the transaction's first read, as versions from 11.6.2 on do by default.
const POSTGRES: &[(&str, &str)] = &[("wal_level", "logical")];
const MYSQL: &[(&str, &str)] =
    &[("gtid-mode", "ON"), ("enforce-gtid-consistency", "ON"), ("binlog-row-metadata", "FULL")];
const MARIADB: &[(&str, &str)] = &[
    ("log-bin", "binlog"),
    ("sync-binlog", "1"),
    ("binlog-format", "ROW"),
    ("binlog-row-metadata", "FULL"),
    ("log-bin-compress", "ON"),
    ("log-bin-compress-min-len", "10"),
    ("innodb-snapshot-isolation", "ON"),
];

pub(crate) fn feed_settings(kind: DatabaseKind) -> &'static [(&'static str, &'static str)] {
    match kind {
        DatabaseKind::Postgres => POSTGRES,
        DatabaseKind::MariaDb => MARIADB,
        DatabaseKind::MySql => MYSQL,
    }
}

fn server(kind: DatabaseKind) -> SharedDatabaseServer {
    SharedDatabaseServer::get(kind, feed_settings(kind)).unwrap()
}

/// An order database of its own, with a few products.
pub(crate) struct TestDatabase {
    pub(crate) db: DatabaseConnection,
    _database: EmptyDatabase,
}

impl TestDatabase {
    pub(crate) async fn new() -> TestDatabase {
        TestDatabase::on(DatabaseEngine::Sqlite).await
    }

    pub(crate) async fn on(engine: DatabaseEngine) -> TestDatabase {
        let empty = EmptyDatabase::new(engine).await;
        let db = empty.connect().await;
        schemas::ORDERS.migrate(&db).await.unwrap();
        add_products(&db).await;
        TestDatabase { db, _database: empty }
    }
}

/// Adds the products: a book for 1,000, a phone for 99,900, a sticker for 40 and a cup in dollars.
pub(crate) async fn add_products(db: &DatabaseConnection) {
    let products = Products::new(db.clone());
    for (id, price_minor, currency) in
        [("book", 1_000, "CNY"), ("phone", 99_900, "CNY"), ("sticker", 40, "CNY"), ("cup", 700, "USD")]
    {
        let new = NewProduct {
            name: id.to_uppercase(),
            price_minor,
            currency: Some(currency.into()),
            total_units: 1_000_000,
        };
        products.put(id, new).await.unwrap();
    }
}

/// A clock that only moves when the test moves it.
#[derive(Clone)]
pub(crate) struct ManualClock(Arc<AtomicI64>);

impl ManualClock {
    pub(crate) fn at_ms(now_ms: i64) -> ManualClock {
        ManualClock(Arc::new(AtomicI64::new(now_ms)))
    }

    pub(crate) fn advance_ms(&self, by: i64) {
        self.0.fetch_add(by, Ordering::SeqCst);
    }

    pub(crate) fn clock(&self) -> Clock {
        let now = self.0.clone();
        Clock::new(move || now.load(Ordering::SeqCst))
    }
}

/// An address for a process that is about to start.
pub(crate) fn free_address() -> std::net::SocketAddr {
    let [port] = mq_testkit::process::free_ports().unwrap();
    (std::net::Ipv4Addr::LOCALHOST, port).into()
}

pub(crate) fn access() -> Arc<AccessControl> {
    AccessControl::new(Clock::system(), Secret::new("sessions"), Some(Secret::new(crate::shop::ADMIN)))
}

/// The settings suit the broker of [`crate::shop::cluster`].
pub(crate) async fn context(database: &EmptyDatabase, name_servers: &str) -> ServiceContext {
    ServiceContext {
        db: database.connect().await,
        clock: Clock::system(),
        name_servers: name_servers.to_owned(),
        instance: uuid::Uuid::new_v4().to_string(),
        access: access(),
        publishing: PublisherOptions {
            mode: PublishMode::HalfMessages,
            check_interval: Duration::from_secs(1),
            deadline: Duration::from_secs(12),
        },
    }
}

/// An order's event for a plain producer. It has no commit order, so the test waits between two events of an order.
pub(crate) fn plain_event(tag: &'static str, order_id: &str, body: &impl Serialize) -> Message {
    events::message(events::ORDER_EVENTS, order_id, body).tags(tag)
}

/// Has the broker retry a group's messages each second, instead of for hours.
pub(crate) async fn retry_each_second(name_servers: &str, group: &str, retry_max_times: i32) {
    let group_retry_policy = RetryPolicy::json_of_intervals(&[Duration::from_secs(1)]);
    let config =
        SubscriptionGroupConfig { group_name: group.into(), retry_max_times, group_retry_policy, ..Default::default() };
    Admin::new(ClientOptions::new(name_servers)).unwrap().put_group(&config).await.unwrap();
}

/// Collects the bodies of a topic until the test ends.
pub(crate) fn collect<T: DeserializeOwned + Send + 'static>(name_servers: &str, topic: &str) -> Arc<Mutex<Vec<T>>> {
    let bodies = Arc::<Mutex<Vec<T>>>::default();
    let received = bodies.clone();
    let consumer = Consumer::builder(name_servers).group(format!("test-{topic}")).at_least_once();
    let consumer = consumer.on_batch(topic.to_owned(), async move |batch| {
        received.lock().unwrap().extend(events::bodies::<T>(batch));
        anyhow::Ok(())
    });
    tokio::spawn(consumer.run_until(std::future::pending()));
    bodies
}
