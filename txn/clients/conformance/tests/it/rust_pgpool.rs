//! The Rust SDK behind Pgpool-II, which sends reads to a standby.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Result;
use mq_client::ReceivedMessage;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::pgpool::Pgpool;
use sqlx::{PgPool, postgres::PgPoolOptions};
use txn_sdk::{
    Consumer, DeliveryResult, Inbox, MarkerGroupAndTopic, MarkerOptions, MarkerStore, Message, Msg, TransactionId,
    Verdict,
};

async fn start_pgpool() -> Result<([DatabaseServer; 2], Pgpool)> {
    let primary = DatabaseServer::start(DatabaseKind::Postgres, &[])?;
    let direct = PgPool::connect(&primary.url(Some("postgres"))).await?;
    // The standby copies this setting, so its tables stay empty.
    sqlx::raw_sql("ALTER SYSTEM SET recovery_min_apply_delay = '1h'").execute(&direct).await?;
    Inbox::new(direct).prepare().await?;
    let standby = primary.start_standby()?;
    let pgpool = Pgpool::start(&primary, &standby)?;
    Ok(([standby, primary], pgpool))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Pgpool-II"]
async fn read_only_check_does_not_mistake_the_standby_for_the_database() -> Result<()> {
    static CONNECTIONS: AtomicU32 = AtomicU32::new(0);
    let (_servers, pgpool) = Box::pin(start_pgpool()).await?;
    let options = PgPoolOptions::new().max_connections(1).after_connect(|_, _| {
        CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        Box::pin(async { Ok(()) })
    });
    let inbox = Inbox::new(options.connect_lazy(&pgpool.url("postgres"))?);
    let consumer = Consumer::builder("127.0.0.1:1").group("points").inbox(inbox);
    let consumer = consumer.on("ORDER_PAID", async |_, _: Msg<u32>| Ok(()));
    Box::pin(consumer.prepare()).await?;
    let message = ReceivedMessage::undelivered(Message::new("ORDER_PAID", "1"));
    assert_eq!(consumer.deliver(message.clone()).await, DeliveryResult::Done);

    // A duplicate's rollback runs the query of the health check. If that finds a read-only server, the connections are replaced.
    let connections = CONNECTIONS.load(Ordering::Relaxed);
    for _ in 0..2 {
        assert_eq!(consumer.deliver(message.clone()).await, DeliveryResult::Duplicate);
    }
    assert_eq!(CONNECTIONS.load(Ordering::Relaxed), connections);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL and Pgpool-II"]
async fn checkback_finds_a_marker_that_the_standby_lacks() -> Result<()> {
    let (_servers, pgpool) = Box::pin(start_pgpool()).await?;
    let pool = PgPool::connect_lazy(&pgpool.url("postgres"))?;
    let markers = Box::pin(MarkerStore::open(pool.clone(), "orders", MarkerOptions::default())).await?;
    let id = TransactionId::generate();
    // The SQL contract derives this id from the group `orders`.
    let insert = sqlx::query("INSERT INTO checkback_marker VALUES (471239387, 1, $1, 'ORDER_PAID')");
    insert.bind(id.as_bytes().to_vec()).execute(&pool).await?;
    let owner = MarkerGroupAndTopic { group: "orders", topic: "ORDER_PAID" };
    assert_eq!(markers.verdict(id, owner).await, Verdict::Commit);
    Ok(())
}
