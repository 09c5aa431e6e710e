//! The two programs of `docs/how-to/node.md`, which use `pg` and Apache's gRPC client, and no library of ours.

use std::fs;
use std::process::{Command, Output};

use mq_test_support::{equal, eventually, workspace};
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::service_directory;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::ServiceProcess;
use sqlx::{Connection, PgConnection};
use tempfile::TempDir;

use super::database::ServiceDatabase;
use super::deployment::Deployment;

const ORDER: &str = "order-7";

/// What `mq up --database` gives a new user. The page's topic and consumer group do not exist yet.
struct NodeShop {
    deployment: Deployment,
    _relay: RelayProcess,
    _directory: TempDir,
}

impl NodeShop {
    async fn start() -> Self {
        let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, "").await;
        let directory = tempfile::tempdir().unwrap();
        // Neither the programs nor the relay name a producer group.
        let arguments =
            ["--database", &deployment.database.url, "--namesrv", &deployment.name_server, "--create-tables"];
        let mut relay = RelayProcess::new(directory.path(), &arguments).unwrap();
        relay.start().unwrap();
        Self { deployment, _relay: relay, _directory: directory }
    }

    fn node(&self, program: &str) -> Command {
        let mut node = Command::new("node");
        node.arg(service_directory("node").join(program));
        node.env("DATABASE_URL", &self.deployment.database.proxy().url);
        node.env("CHECKBACK_BROKER", &self.deployment.brokers);
        node
    }

    async fn try_publish(&self, order: &str) -> Output {
        tokio::process::Command::from(self.node("publish.mjs")).arg(order).output().await.unwrap()
    }

    async fn publish(&self, order: &str) {
        let output = self.try_publish(order).await;
        assert!(output.status.success(), "{output:?}");
    }

    async fn start_consumer(&self) -> ServiceProcess {
        ServiceProcess::start(self.node("consume.mjs")).await
    }

    /// The table has no unique key, so a repeated effect is visible.
    async fn receipts(&self) -> Vec<String> {
        self.deployment.database.texts("SELECT order_key FROM receipts ORDER BY order_key").await
    }

    /// Publishes [`ORDER`], and kills its consumer while a trigger on the receipt waits for a lock. The database then
    /// finishes that statement. `timing` is `IMMEDIATE` for the handler's INSERT, or `DEFERRED` for COMMIT.
    async fn kill_consumer_in_trigger(&self, timing: &str) {
        let database = &self.deployment.database;
        let mut consumer = self.start_consumer().await;
        let trigger = format!(
            "CREATE FUNCTION wait_for_test() RETURNS trigger LANGUAGE plpgsql
                 AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';
             CREATE CONSTRAINT TRIGGER wait_for_test AFTER INSERT ON receipts DEFERRABLE INITIALLY {timing}
                 FOR EACH ROW EXECUTE FUNCTION wait_for_test()"
        );
        database.execute(&trigger).await;
        let mut lock_holder = PgConnection::connect(&database.url).await.unwrap();
        sqlx::query("SELECT pg_advisory_lock(7)").execute(&mut lock_holder).await.unwrap();

        self.publish(ORDER).await;
        let waiting =
            "SELECT query FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'";
        eventually("the consumer waits for the lock", async || !database.texts(waiting).await.is_empty()).await;
        consumer.kill();
        lock_holder.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn first_consumer_handles_only_what_was_committed() {
    let shop = NodeShop::start().await;
    shop.publish(ORDER).await;
    let repeated = shop.try_publish(ORDER).await;
    assert!(String::from_utf8_lossy(&repeated.stderr).contains("orders_pkey"), "{repeated:?}");
    shop.deployment.wait_for_message("ORDER_PAID", ORDER).await;
    eventually("all half messages are decided", async || shop.deployment.ensure_all_decided().await).await;
    assert_eq!(shop.deployment.messages("ORDER_PAID").await.unwrap().len(), 1);

    let mut consumer = shop.start_consumer().await;
    assert_eq!(consumer.responses("handled", 1).await, [ORDER]);
    assert_eq!(shop.receipts().await, [ORDER]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn message_is_handled_once_after_a_crash_in_its_handler() {
    let shop = NodeShop::start().await;
    shop.kill_consumer_in_trigger("IMMEDIATE").await;

    let mut consumer = shop.start_consumer().await;
    assert_eq!(consumer.responses("handled", 1).await, [ORDER]);
    assert_eq!(shop.receipts().await, [ORDER]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn second_delivery_is_skipped_after_a_crash_before_the_acknowledgement() {
    let shop = NodeShop::start().await;
    shop.kill_consumer_in_trigger("DEFERRED").await;
    eventually("the killed consumer has committed", async || equal(shop.receipts().await, [ORDER])).await;

    let mut consumer = shop.start_consumer().await;
    assert_eq!(consumer.responses("skipped", 1).await, [ORDER]);
    assert_eq!(shop.receipts().await, [ORDER]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn message_is_retried_after_its_handler_throws() {
    let shop = NodeShop::start().await;
    let database = &shop.deployment.database;
    let mut consumer = shop.start_consumer().await;
    database.execute("ALTER TABLE receipts ADD CONSTRAINT is_closed CHECK (false)").await;
    shop.publish(ORDER).await;
    eventually("the handler has failed", async || consumer.output().contains("is_closed")).await;

    database.execute("ALTER TABLE receipts DROP CONSTRAINT is_closed").await;
    assert_eq!(consumer.responses("handled", 1).await, [ORDER]);
    assert_eq!(shop.receipts().await, [ORDER]);
}

#[test]
fn page_shows_each_program_as_it_is() {
    let read = |path: &str| fs::read_to_string(workspace().join(path)).unwrap();
    let page = read("docs/how-to/node.md");
    for file in ["txn/clients/node/publish.mjs", "txn/clients/node/consume.mjs"] {
        assert!(page.contains(&format!("```js\n{}```", read(file))), "copy {file} into the page");
    }
}
