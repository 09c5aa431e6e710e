//! This release continues the `checkback_*` tables that each release wrote, on each engine.
//!
//! `tests/fixtures/VERSION/` has a dump for each dialect. `mq-core/testing/fixture-writers/tables.py` writes it, and shows
//! what each row is for.

use std::fs;
use std::path::Path;

use mq_admin::Admin;
use mq_client::{ClientOptions, Message, ReceivedMessage, UnixMillis, property};
use mq_protocol::body::TxnListQuery;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::any_pool::{AnyPool, Engine};
use mq_testkit::cluster::{Cluster, FAST};
use mq_testkit::database::{DatabaseKind, SharedDatabaseServer};
use mq_testkit::with_pool;
use tempfile::TempDir;
use txn_sdk::{Consumer, Database, DedupeKey, DeliveryResult, Inbox, Msg, RawBody, TransactionId, migrations};

use crate::fixture::{GROUP, ProgramOutput, Relay, TOPIC, expect_published, run, send_half, start_cluster};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

// These are the keys of a fixture's messages.
/// Its transaction has a marker.
const COMMITTED: &str = "committed";
/// The inboxes have it already.
const HANDLED: &str = "handled";
const UNORDERED: [&str; 6] = ["waiting-for-topic", "waiting-for-timers", "delayed", "binary", "text", HANDLED];
/// An earlier message of their order key is published.
const ORDERED: [&str; 3] = ["ordered-1", "ordered-2", "ordered-3"];
/// They share an order key. The first one was too large for its broker.
const HELD: [&str; 3] = ["rejected", "blocked-1", "blocked-2"];

struct TestDatabase {
    engine: Engine,
    url: String,
    pool: AnyPool,
    _directory: TempDir,
}

impl TestDatabase {
    async fn empty(engine: Engine) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = match engine {
            Engine::Sqlite => format!("sqlite://{}?mode=rwc", directory.path().join("service.db").display()),
            Engine::Server(kind) => {
                let server = SharedDatabaseServer::get(kind, &[]).unwrap();
                let name = format!("upgrade_{}", TransactionId::generate()).replace('-', "");
                AnyPool::open(engine, &server.url(None)).execute(&format!("CREATE DATABASE {name}")).await;
                server.url(Some(&name))
            }
        };
        Self { engine, pool: AnyPool::open(engine, &url), url, _directory: directory }
    }

    /// Loads the fixture of a release, and brings its tables up to date.
    async fn upgraded(engine: Engine, release: &Path) -> Self {
        let database = Self::empty(engine).await;
        let dump = fs::read_to_string(release.join(format!("{}.sql", engine.dialect()))).unwrap();
        database.pool.execute(&dump).await;
        let select = "SELECT version FROM checkback_schema";
        let version: i64 = with_pool!(database.pool, |pool| sqlx::query_scalar(select).fetch_one(pool).await.unwrap());
        database.migrate_from(usize::try_from(version).unwrap()).await;
        database
    }

    /// Runs the migrations after `version`, as `docs/develop/migrations.md#upgrade-the-tables` says.
    async fn migrate_from(&self, version: usize) {
        for next in (version + 1)..=migrations::ALL.len() {
            let printed = run("outbox", &["schema", self.engine.dialect(), "--version", &next.to_string()]).await;
            printed.expect(0, "");
            self.pool.execute(&printed.stdout).await;
        }
    }

    /// Returns each column with its table and its type.
    async fn columns(&self) -> Vec<String> {
        let select = match self.pool {
            AnyPool::Sqlite(_) => {
                "SELECT t.name || '.' || c.name || ' ' || c.type FROM sqlite_schema t, pragma_table_info(t.name) c ORDER BY 1"
            }
            AnyPool::Postgres(_) => {
                "SELECT concat(table_name, '.', column_name, ' ', data_type) FROM information_schema.columns
                WHERE table_schema = current_schema() ORDER BY 1"
            }
            AnyPool::MySql(_) => {
                "SELECT CAST(concat(table_name, '.', column_name, ' ', column_type) AS CHAR) FROM information_schema.columns
                WHERE table_schema = DATABASE() ORDER BY 1"
            }
        };
        with_pool!(self.pool, |pool| sqlx::query_scalar(select).fetch_all(pool).await.unwrap())
    }

    /// Returns the first column of each row, which must be binary.
    async fn select_bytes(&self, select: &'static str) -> Vec<Vec<u8>> {
        with_pool!(self.pool, |pool| sqlx::query_scalar(select).fetch_all(pool).await.unwrap())
    }

    async fn outbox(&self, command: &str) -> ProgramOutput {
        let output = run("outbox", &Vec::from_iter(command.split(' ').chain(["--database", self.url.as_str()]))).await;
        output.expect(0, "");
        output
    }

    async fn wait_for_outbox(&self, keys: &[&str]) {
        let list = async || equal(self.outbox("list --json").await.fields(&["keys"]), keys);
        eventually("the outbox has these rows", list).await;
    }
}

async fn wait_until_no_transaction_is_open(cluster: &Cluster) {
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let masters = admin.masters().await.unwrap();
    eventually("each half message has a verdict", async || {
        let open = admin.transactions(&masters[0], &TxnListQuery::default()).await.unwrap();
        matching(open.rows, Vec::is_empty).map(drop)
    })
    .await;
}

/// This relay serves a group without outbox rows. So it writes no new marker, and its clean-up keeps those of the fixture,
/// however old they are.
async fn checkbacks_get_the_stored_verdicts(cluster: &Cluster, database: &TestDatabase) {
    let all_markers = "SELECT tx_id FROM checkback_marker ORDER BY tx_id";
    let markers = database.select_bytes(all_markers).await;
    let identity = database.select_bytes("SELECT id FROM checkback_database").await.remove(0);
    for (key, oldest) in [
        (COMMITTED, "SELECT tx_id FROM checkback_marker WHERE state = 1 ORDER BY tx_id"),
        ("fenced", "SELECT tx_id FROM checkback_marker WHERE state = 2 ORDER BY tx_id"),
    ] {
        let id = TransactionId::try_from(database.select_bytes(oldest).await[0].as_slice()).unwrap();
        let message = Message::new(TOPIC, "paid").key(key).property(property::SDK_DATABASE, hex::encode(&identity));
        Box::pin(send_half(cluster, id, message, None)).await;
    }
    let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url, "--group", GROUP]);
    expect_published(cluster, &[COMMITTED]).await;
    wait_until_no_transaction_is_open(cluster).await;
    relay.expect_clean_stop();
    assert_eq!(database.select_bytes(all_markers).await, markers, "no checkback needed a new tombstone");
}

/// Returns the number of messages in the topic.
async fn rows_are_published_once_and_in_order(cluster: &Cluster, database: &TestDatabase) -> usize {
    let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    let mut expected = [&[COMMITTED][..], &UNORDERED[..], &ORDERED[..]].concat();
    database.wait_for_outbox(&HELD).await;
    expect_published(cluster, &expected).await;

    database.outbox("retry --all").await;
    database.wait_for_outbox(&[]).await;
    wait_until_no_transaction_is_open(cluster).await;
    expected.extend(HELD);
    let messages = expect_published(cluster, &expected).await;

    let keys = Vec::from_iter(messages.iter().flat_map(ReceivedMessage::keys));
    for order in [ORDERED, HELD] {
        assert_eq!(Vec::from_iter(keys.iter().copied().filter(|key| order.contains(key))), order);
    }
    let message = |key: &str| messages.iter().find(|message| message.keys().any(|found| found == key)).unwrap();
    let binary = message("binary");
    assert_eq!((&binary.body[..], binary.tags(), binary.property("city")), (&[0, 255][..], Some("PAID"), Some("杭州")));
    assert_eq!(&message("text").body[..], "已付款".as_bytes());
    assert_eq!(message("delayed").property(property::DELAY_FROM_COMMIT_MS), Some("500"));
    messages.len()
}

fn consumer<D: Database>(cluster: &Cluster, group: &str, inbox: Inbox<D>) -> Consumer<Inbox<D>> {
    Consumer::builder(cluster.name_servers()).group(group).inbox(inbox).on(TOPIC, async |_, _: Msg<RawBody>| Ok(()))
}

async fn message_before_the_horizon_is_rejected<D: Database>(cluster: &Cluster, pool: D) {
    let consumer = consumer(cluster, "by-id", Inbox::new(pool));
    Box::pin(consumer.prepare()).await.unwrap();
    let forgotten = ReceivedMessage::undelivered(Message::new(TOPIC, "paid").born_at(UnixMillis(1)));
    let result = Box::pin(consumer.deliver(forgotten)).await;
    assert!(matches!(&result, DeliveryResult::RetryLater(why) if why.contains("allow_until_ms")), "{result:?}");
}

/// No clean-up deletes the rows of [`HANDLED`], however old they are, because they are the newest of their groups.
async fn handled_message_stays_a_duplicate<D: Database>(cluster: &Cluster, pool: D, messages: usize) {
    for (group, key) in [("by-id", DedupeKey::Message), ("by-key", DedupeKey::Business)] {
        let consumer = consumer(cluster, group, Inbox::new(pool.clone()).dedupe_by(key));
        let counters = consumer.counters();
        let count = |name: &str| counters.samples().iter().find(|sample| sample.name == name).unwrap().value;
        let finished = eventually(format!("{group} handles all messages but one"), async || {
            let counts = (count("consumer_handled_total"), count("inbox_duplicate_total"));
            matching(counts, |&(handled, duplicates)| handled + 1 == messages as u64 && duplicates > 0).map(drop)
        });
        Box::pin(consumer.run_until(finished)).await.unwrap();
    }
}

async fn continue_every_fixture(engine: Engine) {
    let current = Path::new(FIXTURES).join(env!("CARGO_PKG_VERSION"));
    assert!(current.exists(), "{} is missing; run mq-core/testing/fixture-writers/tables.py", current.display());
    let fresh = Box::pin(TestDatabase::empty(engine)).await;
    fresh.migrate_from(0).await;
    for release in fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path()) {
        eprintln!("continuing {}", release.display());
        let database = Box::pin(TestDatabase::upgraded(engine, &release)).await;
        assert_eq!(database.columns().await, fresh.columns().await);
        let cluster = Box::pin(start_cluster(&format!("{FAST}transactionCheckMax=1000000\n"))).await;
        // This comes first, because a relay would raise the horizon again.
        with_pool!(database.pool, |pool| message_before_the_horizon_is_rejected(&cluster, pool.clone()).await);
        Box::pin(checkbacks_get_the_stored_verdicts(&cluster, &database)).await;
        let messages = Box::pin(rows_are_published_once_and_in_order(&cluster, &database)).await;
        with_pool!(database.pool, |pool| handled_message_stays_a_duplicate(&cluster, pool.clone(), messages).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_work_of_every_release_is_finished_once_on_sqlite() {
    Box::pin(continue_every_fixture(Engine::Sqlite)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn waiting_work_of_every_release_is_finished_once_on_mysql() {
    Box::pin(continue_every_fixture(Engine::Server(DatabaseKind::MySql))).await;
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn waiting_work_of_every_release_is_finished_once_on_postgres() {
        Box::pin(continue_every_fixture(Engine::Server(DatabaseKind::Postgres))).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs MariaDB"]
    async fn waiting_work_of_every_release_is_finished_once_on_mariadb() {
        Box::pin(continue_every_fixture(Engine::Server(DatabaseKind::MariaDb))).await;
    }
}
