//! A service's database on SQLite or on a server, with the business tables of the drivers.

use std::ops::Range;
use std::process::Command;

use mq_test_support::{equal, eventually};
use mq_testkit::any_pool::{AnyPool, Engine};
use mq_testkit::database::{DatabaseKind, SharedDatabaseServer};
use mq_testkit::database_proxy::CuttingProxy;
use mq_testkit::process::mq_binary;
use mq_testkit::with_pool;
use tempfile::TempDir;

/// How services reach their database.
enum ServiceAccess {
    Proxy(CuttingProxy),
    File { url: String, _directory: TempDir },
}

pub(super) struct ServiceDatabase {
    pub(super) engine: Engine,
    pub(super) name: String,
    /// Relays connect to the server's socket.
    pub(super) url: String,
    access: ServiceAccess,
    pool: AnyPool,
}

impl ServiceDatabase {
    /// Creates it in a file, or on the server that the tests of a run share.
    pub(super) async fn create(engine: impl Into<Engine>) -> Self {
        let Engine::Server(kind) = engine.into() else { return Self::create_file().await };
        let server = SharedDatabaseServer::get(kind, &[]).unwrap();
        Self::create_at(kind, |name| server.url(name)).await
    }

    async fn create_file() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("shop.db").display().to_string();
        let url = format!("sqlite://{path}");
        let pool = AnyPool::open(Engine::Sqlite, &format!("{url}?mode=rwc"));
        // The drivers take SQLAlchemy's form, in which an absolute path follows three slashes.
        let access = ServiceAccess::File { url: format!("sqlite:///{path}"), _directory: directory };
        Self { engine: Engine::Sqlite, name: "main".to_owned(), url, access, pool }.with_business_tables().await
    }

    /// `url_of` returns the URL of one of the server's databases, or of its default one.
    pub(super) async fn create_at(kind: DatabaseKind, url_of: impl Fn(Option<&str>) -> String) -> Self {
        Self::create_named(kind, format!("shop_{:016x}", rand::random::<u64>()), url_of).await
    }

    pub(super) async fn create_named(
        kind: DatabaseKind,
        name: String,
        url_of: impl Fn(Option<&str>) -> String,
    ) -> Self {
        AnyPool::open(kind, &url_of(None)).execute(&format!("CREATE DATABASE {name}")).await;
        let url = url_of(Some(&name));
        Self::open(kind, name, url).await.with_business_tables().await
    }

    async fn with_business_tables(self) -> Self {
        self.execute("CREATE TABLE orders (order_key VARCHAR(100) PRIMARY KEY)").await;
        // It has no unique key, so that a repeated effect is visible.
        self.execute("CREATE TABLE effects (order_key VARCHAR(100) NOT NULL)").await;
        self
    }

    /// Uses a database that exists, for example on a replica.
    pub(super) async fn open(kind: DatabaseKind, name: String, url: String) -> Self {
        let access = ServiceAccess::Proxy(CuttingProxy::start(&url).unwrap());
        Self { engine: kind.into(), name, pool: AnyPool::open(kind, &url), url, access }
    }

    pub(super) fn service_url(&self) -> &str {
        match &self.access {
            ServiceAccess::Proxy(proxy) => &proxy.url,
            ServiceAccess::File { url, .. } => url,
        }
    }

    /// Returns the proxy through which services reach the server.
    pub(super) fn proxy(&self) -> &CuttingProxy {
        let ServiceAccess::Proxy(proxy) = &self.access else { panic!("SQLite has no proxy") };
        proxy
    }

    /// Gives later services another proxy, and returns the present one.
    pub(super) fn replace_proxy(&mut self, proxy: CuttingProxy) -> CuttingProxy {
        let replaced = std::mem::replace(&mut self.access, ServiceAccess::Proxy(proxy));
        let ServiceAccess::Proxy(proxy) = replaced else { panic!("SQLite has no proxy") };
        proxy
    }

    /// Creates the `checkback_*` tables as a migration does, without a relay.
    pub(super) async fn create_tables(&self) {
        self.execute(&schema(self.engine, &[])).await;
    }

    pub(super) async fn execute(&self, sql: &str) {
        self.pool.execute(sql).await;
    }

    /// Returns the result of a query with one column of text.
    pub(super) async fn texts(&self, sql: &'static str) -> Vec<String> {
        with_pool!(self.pool, |pool| sqlx::query_scalar(sql).fetch_all(pool).await.unwrap())
    }

    /// Returns the message keys of each row of the outbox, oldest first.
    pub(super) async fn outbox_keys(&self) -> Vec<String> {
        let sql = match self.engine {
            Engine::Server(DatabaseKind::Postgres) => {
                "SELECT COALESCE(message_keys, '') FROM checkback_outbox ORDER BY seq"
            }
            _ => "SELECT CAST(COALESCE(message_keys, '') AS CHAR) FROM checkback_outbox ORDER BY seq",
        };
        self.texts(sql).await
    }

    pub(super) async fn effects(&self) -> Vec<String> {
        self.texts("SELECT order_key FROM effects ORDER BY order_key").await
    }

    /// Waits until each number has exactly one effect. It ignores other effects.
    pub(super) async fn wait_for_effects(&self, numbers: Range<usize>) {
        let mut expected: Vec<_> = numbers.map(|number| number.to_string()).collect();
        expected.sort();
        eventually("each message has one effect", async || {
            let mut effects = self.effects().await;
            effects.retain(|effect| expected.contains(effect));
            equal(&effects, &expected)
        })
        .await;
    }

    pub(super) async fn orders(&self) -> Vec<String> {
        self.texts("SELECT order_key FROM orders ORDER BY order_key").await
    }
}

/// Returns what `mq outbox schema` prints.
pub(super) fn schema(engine: impl Into<Engine>, flags: &[&str]) -> String {
    let mut command = Command::new(mq_binary().unwrap());
    let output = command.args(["outbox", "schema", engine.into().dialect()]).args(flags).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
