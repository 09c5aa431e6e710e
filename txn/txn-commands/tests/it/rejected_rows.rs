//! Retries and discards a rejected row through its relay, without the database's URL.

use mq_admin::{Admin, Master};
use mq_client::ClientOptions;
use mq_protocol::body::{HeartbeatData, OutboxRowAction, OutboxRowChange, ProducerData, RelayQuery, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::{FrameClient, eventually};
use mq_testkit::cluster::Cluster;

use crate::fixture::{Relay, ServiceDatabase, execute, expect_published, insert_rows, start_cluster};

/// A relay whose outbox has the rejected row `first`, and `second` behind it.
struct RejectedRow {
    admin: Admin,
    broker: Master,
    discard: OutboxRowChange,
    _relay: Relay,
    database: ServiceDatabase,
    cluster: Cluster,
}

impl RejectedRow {
    async fn start() -> Self {
        let cluster = start_cluster("").await;
        let database = ServiceDatabase::new().await;
        let rows = "('first', 'user-7', 'rejected', 'too large'), ('second', 'user-7', 'ready', NULL)";
        insert_rows(&database.pool, "message_keys, order_key, state, last_error", rows).await;
        let relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
        let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
        let masters = admin.masters().await.unwrap();
        let query = RelayQuery::Key("first".into());
        let discard = eventually("the relay reports the row", async || {
            let outbox = Box::pin(admin.survey_relays(&masters, &query)).await.ok()?.outboxes.pop()?;
            let row = outbox.database.rows.into_iter().next()?;
            Some(OutboxRowChange {
                action: OutboxRowAction::Discard,
                client_id: outbox.client_id,
                database: outbox.database.id?,
                seq: row.seq,
                group: row.group,
                topic: row.topic,
                message_id: row.message_id,
                by: "alice".into(),
            })
        })
        .await;
        Self { admin, broker: masters[0].clone(), discard, _relay: relay, database, cluster }
    }

    async fn send(&self, change: &OutboxRowChange) -> Result<(), String> {
        Box::pin(self.admin.change_outbox_row(&self.broker, change)).await.map_err(|error| error.to_string())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_row_is_published() {
    let row = Box::pin(RejectedRow::start()).await;
    row.send(&OutboxRowChange { action: OutboxRowAction::Retry, ..row.discard.clone() }).await.unwrap();
    expect_published(&row.cluster, &["first", "second"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discarded_row_releases_its_order_key() {
    let row = Box::pin(RejectedRow::start()).await;
    row.send(&row.discard).await.unwrap();
    expect_published(&row.cluster, &["second"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_audited_with_its_outcome() {
    let row = Box::pin(RejectedRow::start()).await;
    row.send(&row.discard).await.unwrap();
    let line = row.admin.audit(&row.broker).await.unwrap().remove(0);
    assert!(line.by.starts_with("alice") && line.action.starts_with("discard outbox row 1 of default"), "{line:?}");
    assert!(line.action.contains("through the relay at "), "{line:?}");
    assert_eq!(line.outcome.as_deref(), Some("done"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn row_stays_when_the_change_names_another_topic() {
    let row = Box::pin(RejectedRow::start()).await;
    let error = row.send(&OutboxRowChange { topic: "COUPONS".into(), ..row.discard.clone() }).await.unwrap_err();
    assert!(error.contains("no rejected row 1"), "{error}");
    row.send(&row.discard).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn row_that_is_no_longer_rejected_is_not_discarded() {
    let row = Box::pin(RejectedRow::start()).await;
    execute(&row.database.pool, "UPDATE checkback_outbox SET state = 'held' WHERE seq = 1").await;
    let error = row.send(&row.discard).await.unwrap_err();
    assert!(error.contains("no rejected row 1"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_rejected_while_two_connections_have_the_id_of_the_relay() {
    let row = Box::pin(RejectedRow::start()).await;
    let relay =
        ProducerData { group_name: row.discard.group.clone(), checkback_relay: true, ..ProducerData::default() };
    let heartbeat = HeartbeatData {
        client_id: row.discard.client_id.clone(),
        producer_data_set: vec![relay],
        ..HeartbeatData::default()
    };
    let mut twin = FrameClient::connect(row.cluster.broker).await;
    let registered = twin.call(Command::request(request::HEART_BEAT).with_body(to_json(&heartbeat))).await;
    assert_eq!(registered.code, response::SUCCESS);
    let error = row.send(&row.discard).await.unwrap_err();
    assert!(error.contains("several connections claim"), "{error}");
}
