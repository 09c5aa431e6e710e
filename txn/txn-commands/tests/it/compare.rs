//! `mq outbox compare`, with SQLite and embedded brokers. A new broker stands for one that was restored to an
//! earlier time.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use mq_admin::Admin;
use mq_client::{ClientOptions, Producer, RawClient, property};
use mq_protocol::codes::request;
use mq_protocol::drain::{DrainOptions, DrainReport};
use mq_test_support::{equal, eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use txn_sdk::{
    MarkerOptions, MarkerStore, Message, MessageSet, TRANSACTION_ID_PROPERTY, TransactionId, TxnProducer, Verdict,
};

use crate::fixture::{
    GROUP, ProgramOutput, Relay, ServiceDatabase, TOPIC, insert_row, insert_rows, mq, send_half, start_cluster,
};

impl ServiceDatabase {
    /// Commits one transaction, and returns when the broker has its verdict.
    async fn commit(&self, cluster: &Cluster, messages: impl Into<MessageSet>) -> TransactionId {
        let txn = TxnProducer::connect(&cluster.name_servers(), &self.pool, GROUP, [TOPIC]).await.unwrap();
        txn.begin_with(messages).await.unwrap().commit().await.unwrap();
        txn.shutdown().await;
        self.newest_marker().await
    }

    /// Relays the only row of the outbox, and returns when the broker has its verdict.
    async fn relay_row(&self, cluster: &Cluster) -> TransactionId {
        let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &self.url, "--group", GROUP]);
        relay.wait_for_metrics(&[r#"outbox_relayed_total{group="orders"} 1"#]).await;
        relay.expect_clean_stop();
        self.newest_marker().await
    }

    async fn newest_marker(&self) -> TransactionId {
        let newest = sqlx::query_scalar("SELECT max(tx_id) FROM checkback_marker").fetch_one(&self.pool);
        let id: Vec<u8> = newest.await.unwrap();
        TransactionId::try_from(id.as_slice()).unwrap()
    }

    async fn delete_marker(&self, id: TransactionId) {
        let delete = sqlx::query("DELETE FROM checkback_marker WHERE tx_id = ?").bind(id.as_bytes().to_vec());
        delete.execute(&self.pool).await.unwrap();
    }

    async fn compare(&self, cluster: &Cluster, group: &str) -> Comparison {
        self.compare_with(cluster, group, &[]).await
    }

    async fn compare_with(&self, cluster: &Cluster, group: &str, flags: &[&str]) -> Comparison {
        let since = Timestamp::now() - SignedDuration::from_hours(1);
        let mut command = mq("outbox");
        command.args(["compare", "--json", "--group", group, "--database", &self.url, "--since", &since.to_string()]);
        Comparison(ProgramOutput::of(command.env("NAMESRV_ADDR", cluster.name_servers()).args(flags)).await)
    }
}

struct Comparison(ProgramOutput);

impl Comparison {
    /// Each of `rows` has a finding, a topic and keys.
    #[track_caller]
    fn expect(&self, status: i32, rows: &[&str], log: &str) {
        assert_eq!(self.0.fields(&["finding", "topic", "keys"]), rows, "{}", self.0.stderr);
        self.0.expect(status, log);
    }
}

async fn cluster() -> Cluster {
    start_cluster("").await
}

fn paid(order: &'static str) -> Message {
    Message::new(TOPIC, "{}").key(order)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_transactions_without_all_their_half_messages_are_lost() {
    let (restored, destroyed, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    database.commit(&restored, [paid("published"), paid("published too")]).await;
    database.compare(&restored, GROUP).await.expect(0, &[], "0 lost, 0 phantom");

    database.commit(&destroyed, paid("missing")).await;
    let open = database.commit(&destroyed, paid("open")).await;
    send_half(&restored, open, paid("open"), None).await;
    let set = database.commit(&destroyed, [paid("incomplete"), paid("second")]).await;
    let first = paid("incomplete").property(property::SHARED_ID, set.to_string()).property(property::PART, "1/2");
    send_half(&restored, set, first, None).await;
    let rows = ["lost ORDER_PAID missing", "lost ORDER_PAID incomplete"];
    database.compare(&restored, GROUP).await.expect(3, &rows, "Compared 4 committed transactions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_transaction_is_lost_if_all_its_half_messages_are_rolled_back() {
    let (cluster, elsewhere, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    for (key, verdicts) in [("lost", &[Verdict::Rollback][..]), ("sent-again", &[Verdict::Rollback, Verdict::Commit])] {
        let id = database.commit(&elsewhere, paid(key)).await;
        for verdict in verdicts {
            send_half(&cluster, id, paid(key), Some(*verdict)).await;
        }
    }
    database.compare(&cluster, GROUP).await.expect(3, &["lost ORDER_PAID lost"], "1 lost, 0 phantom");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_row_of_a_relayed_set_is_listed() {
    let (cluster, restored, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    insert_rows(&database.pool, "producer_group, message_keys", "('orders', 'first'), ('orders', 'second')").await;
    let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url, "--group", GROUP]);
    relay.wait_for_metrics(&[r#"outbox_relayed_total{group="orders"} 2"#]).await;
    relay.expect_clean_stop();
    database.compare(&cluster, GROUP).await.expect(0, &[], "Compared 2 committed transactions");

    database.commit(&restored, paid("later")).await;
    let lost = ["lost ORDER_PAID first", "lost ORDER_PAID second"];
    database.compare(&restored, GROUP).await.expect(3, &lost, "2 lost, 0 phantom");

    sqlx::query("DELETE FROM checkback_marker").execute(&database.pool).await.unwrap();
    let phantoms = ["phantom ORDER_PAID first", "phantom ORDER_PAID second"];
    database.compare(&cluster, GROUP).await.expect(3, &phantoms, "0 lost, 2 phantom");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_messages_without_a_marker_are_phantoms() {
    let (cluster, restored, other_shard) =
        (cluster().await, ServiceDatabase::new().await, ServiceDatabase::new().await);
    restored.commit(&cluster, paid("kept")).await;
    let forgotten = restored.commit(&cluster, paid("forgotten")).await;
    restored.delete_marker(forgotten).await;
    send_half(&cluster, TransactionId::generate(), paid("rolled-back"), Some(Verdict::Rollback)).await;
    send_half(&cluster, TransactionId::generate(), paid("open"), None).await;
    restored.compare(&cluster, GROUP).await.expect(3, &["phantom ORDER_PAID forgotten"], "0 lost, 1 phantom");
    other_shard.commit(&cluster, paid("elsewhere")).await;
    restored.compare(&cluster, GROUP).await.expect(1, &["phantom ORDER_PAID forgotten"], "name other databases");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_rows_are_compared_like_half_messages() {
    let restored = cluster().await;
    let destroyed = cluster().await;
    let database = ServiceDatabase::new().await;
    insert_row(&database.pool, "order-1").await;
    let published = database.relay_row(&restored).await;
    insert_row(&database.pool, "order-2 user-7").await;
    database.compare(&restored, GROUP).await.expect(0, &[], "Compared 1 committed transactions");

    database.relay_row(&destroyed).await;
    database.delete_marker(published).await;
    let rows = ["lost ORDER_PAID order-2 user-7", "phantom ORDER_PAID order-1"];
    database.compare(&restored, GROUP).await.expect(3, &rows, "1 lost, 1 phantom");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparison_fails_without_all_the_facts() {
    let (mut cluster, database) = (cluster().await, ServiceDatabase::new().await);
    database.commit(&cluster, paid("published")).await;
    database.compare(&cluster, "odrers").await.expect(1, &[], "no producer group odrers");

    let options = MarkerOptions { retention: Duration::from_secs(1800), ..MarkerOptions::default() };
    let markers = MarkerStore::open(database.pool.clone(), GROUP, options).await.unwrap();
    markers.clean(mq_client::now()).await.unwrap();
    let comparison = database.compare(&cluster, GROUP).await;
    comparison.expect(1, &[], "NOT RELIABLE: markers from before");
    comparison.expect(1, &[], "only what the consumers' tables lack");

    cluster.stop_broker().await.unwrap();
    database.compare(&cluster, GROUP).await.expect(1, &[], "nothing was compared");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_of_a_stopped_broker_are_not_called_lost() {
    let first = cluster().await;
    let second = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "second".into();
        config.name_servers.push(first.name_servers());
    });
    let mut second = second.await.unwrap();
    let database = ServiceDatabase::new().await;
    database.commit(&first, paid("published")).await;
    let admin = Admin::new(ClientOptions::new(first.name_servers())).unwrap();
    let master = admin.masters().await.unwrap().into_iter().find(|master| master.name != "second").unwrap();
    let client = RawClient::new(admin.client().clone());
    eventually("the first broker knows the second", async || {
        let command = mq_protocol::command::Command::request(request::GET_CLUSTER_VIEW);
        let view = client.call_broker(&master.address, command, client.request_timeout()).await.unwrap();
        String::from_utf8_lossy(&view.body).contains("second")
    })
    .await;
    second.stop_broker().await.unwrap();
    eventually("the broker is missed", async || admin.brokers_without_master().await.unwrap() == ["second"]).await;
    database.compare(&first, GROUP).await.expect(1, &[], "second has no master");

    Box::pin(admin.remove_lost_broker("second", &master.name)).await.unwrap();
    database.compare(&first, GROUP).await.expect(1, &[], "Keep --since");
    let comparison = database.compare_with(&first, GROUP, &["--ignore-removed", "second"]).await;
    comparison.expect(0, &[], "Removed brokers (second) were not compared");
    comparison.expect(0, &[], "run `mq explain KEY` first");
    let comparison = database.compare_with(&first, GROUP, &["--namesrv", "127.0.0.1:1"]).await;
    comparison.expect(1, &[], "check --namesrv or NAMESRV_ADDR");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_that_a_drain_has_moved_are_not_called_lost() {
    const DELAY: Duration = Duration::from_secs(3600);
    let (successor, destroyed, database) = (cluster().await, cluster().await, ServiceDatabase::new().await);
    let drained = Cluster::start_with(ClusterOptions::default(), None, |config| {
        config.broker_name = "drained".into();
        config.name_servers.push(successor.name_servers());
        config.drain_route_refresh = Duration::ZERO;
    });
    let drained = drained.await.unwrap();
    let admin = Admin::new(ClientOptions::new(successor.name_servers())).unwrap();
    eventually("both brokers are registered", async || equal(admin.masters().await.unwrap().len(), 2)).await;
    create_topics(&successor.name_servers(), &[TOPIC, "REMINDER"], 1).await.unwrap();

    database.commit(&drained, paid("direct").delay_from_commit(DELAY)).await;
    let row = format!("('{GROUP}', 'relayed', {})", DELAY.as_millis());
    insert_rows(&database.pool, "producer_group, message_keys, delay_ms", &row).await;
    database.relay_row(&drained).await;

    eventually("the drain starts", async || Box::pin(admin.start_drain("drained", DrainOptions::default())).await)
        .await;
    eventually("the drain ends", async || {
        matching(admin.drain_report("drained").await.unwrap(), DrainReport::is_drained)
    })
    .await;
    eventually("the broker is removed", async || Box::pin(admin.remove_broker("drained")).await).await;
    drained.stop().await.unwrap();
    eventually("one broker remains", async || equal(admin.masters().await.unwrap().len(), 1)).await;
    let rows = ["possibly lost ORDER_PAID missing", "moved ORDER_PAID direct", "moved ORDER_PAID relayed"];
    database.compare_with(&successor, GROUP, &["--ignore-removed", "drained"]).await.expect(
        3,
        &rows[1..],
        "0 possibly lost",
    );

    let id = database.commit(&destroyed, paid("missing").delay_from_commit(DELAY)).await;
    let forwarded = Message::new("REMINDER", "{}").delay(DELAY).property(TRANSACTION_ID_PROPERTY, id.to_string());
    let producer = Producer::builder(successor.name_servers()).build().await.unwrap();
    producer.send(forwarded).await.unwrap();
    producer.close().await;
    database.compare_with(&successor, GROUP, &["--ignore-removed", "drained"]).await.expect(
        3,
        &rows,
        "1 possibly lost",
    );
}
