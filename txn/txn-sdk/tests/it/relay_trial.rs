//! A relay on PostgreSQL whose tables exist, but do not work: after a change of rights, a copy of the schema, or a move.

use mq_embedded::ClusterOptions;
use mq_test_support::{equal, eventually, workspace};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sqlx::PgPool;
use txn_sdk::{DatabaseError, Inbox, OutboxTable, RelayDatabaseOptions, TxnRelay};

use crate::{
    databases::{DatabaseEngine::Postgres, ScratchDatabase},
    outbox_fixture::{OutboxFixture, create_tables, expect_database_error, plain_insert},
    relay::{relay_database, relay_options},
};

async fn start_relay(fixture: &OutboxFixture, database: &ScratchDatabase) -> TxnRelay {
    TxnRelay::start_all(relay_options(fixture), vec![relay_database(&database.open::<PgPool>().await)]).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn leader_that_may_not_delete_leaves_the_rows_to_another_relay() {
    let fixture = OutboxFixture::start(Postgres).await;
    let restricted = fixture.database.as_user_without_create().await;
    let leader = start_relay(&fixture, &restricted).await;
    fixture.commit(plain_insert("first")).await;
    fixture.expect_published(&["first"]).await;

    let user: String = restricted.rows("SELECT current_user::text").await[0].try_get_by_index(0).unwrap();
    fixture.commit(format!("REVOKE DELETE ON checkback_outbox FROM {user}")).await;
    let _second = fixture.relay::<PgPool>().await;
    fixture.commit(plain_insert("second")).await;
    fixture.expect_published(&["first", "second"]).await;
    expect_database_error(&leader, "permission denied").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn idle_relay_reports_what_is_wrong_with_its_table() {
    let fixture = OutboxFixture::start(Postgres).await;
    let restricted = fixture.database.as_user_without_create().await;
    for (damage, error, repair) in [
        (
            "ALTER TABLE checkback_outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY writers ON checkback_outbox FOR INSERT WITH CHECK (true)",
            "row-level security on the table checkback_outbox",
            "ALTER TABLE checkback_outbox DISABLE ROW LEVEL SECURITY",
        ),
        (
            "DROP TRIGGER checkback_lock_order_key ON checkback_outbox",
            "the trigger that locks order keys is missing",
            txn_sdk::migrations::V1.postgres,
        ),
        (
            "ALTER TABLE checkback_outbox ALTER id DROP DEFAULT",
            "null value in column \"id\"",
            "ALTER TABLE checkback_outbox ALTER id SET DEFAULT gen_random_uuid()",
        ),
        (
            "CREATE RULE archive AS ON DELETE TO checkback_outbox DO INSTEAD NOTHING",
            "a change of it was ignored",
            "DROP RULE archive ON checkback_outbox",
        ),
    ] {
        fixture.database.run(damage).await;
        let relay = start_relay(&fixture, &restricted).await;
        expect_database_error(&relay, error).await;
        fixture.database.run(repair).await;
        eventually("the database is usable", async || equal(relay.database_error(), None)).await;
        relay.shutdown().await;
    }
    fixture.expect_published(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn commands_fail_if_a_policy_may_hide_rows() {
    let fixture = OutboxFixture::start(Postgres).await;
    let restricted = fixture.database.as_user_without_create().await;
    fixture.database.run("ALTER TABLE checkback_outbox ENABLE ROW LEVEL SECURITY").await;
    let table = OutboxTable::new(&restricted.open::<PgPool>().await).unwrap();
    let seq = txn_sdk::OutboxSequence(1);
    let errors = [table.list(|_| true, 1).await.err(), table.retry(seq).await.err(), table.discard(seq).await.err()];
    assert!(errors.iter().all(|error| matches!(error, Some(DatabaseError::RowSecurity(_)))), "{errors:?}");
}

/// Active Record's `schema.rb` has the tables with their defaults, but no identity, function, trigger or row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn table_from_the_schema_of_rails_takes_rows_and_is_repaired() {
    let fixture = OutboxFixture::start(Postgres).await;
    let losses = "ALTER TABLE checkback_outbox ALTER seq DROP IDENTITY IF EXISTS;
        DROP FUNCTION checkback_number_ordered_row CASCADE; DELETE FROM checkback_schema";
    fixture.database.run(losses).await;
    fixture.commit(plain_insert("plain")).await;
    let options = RelayDatabaseOptions { create_tables: true, ..RelayDatabaseOptions::default() };
    let _relay = fixture.relay_on(fixture.database.open::<PgPool>().await, options).await;
    fixture.expect_published(&["plain"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn rows_wait_until_a_sequence_that_was_behind_is_repaired() {
    let fixture = OutboxFixture::start(Postgres).await;
    fixture.database.run("ALTER SEQUENCE checkback_outbox_seq_seq RESTART 668").await;
    fixture.commit_ordered("a", "paid").await;
    // The move happens after this row, at the time that the page's example has.
    let before_the_move =
        "UPDATE checkback_outbox SET created_ms = extract(epoch FROM timestamptz '2026-01-01Z') * 1000";
    fixture.database.run(before_the_move).await;
    fixture.database.run("ALTER SEQUENCE checkback_outbox_seq_seq RESTART 1").await;
    fixture.commit_ordered("a", "refunded").await;
    let relay = fixture.relay::<PgPool>().await;
    expect_database_error(&relay, "the sequence of checkback_outbox is behind").await;
    relay.shutdown().await;

    fixture.database.run("ALTER SEQUENCE checkback_outbox_seq_seq RESTART 1000").await;
    let relay = fixture.relay::<PgPool>().await;
    expect_database_error(&relay, "the sequence of checkback_outbox is behind").await;

    let page = std::fs::read_to_string(workspace().join("docs/operate/relay.md")).unwrap();
    let repair = page.rsplit("```sql").next().unwrap().split("```").next().unwrap();
    fixture.database.run(repair.to_owned().leak()).await;
    fixture.expect_published(&["paid", "refunded"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn relay_waits_on_a_logical_subscriber_until_the_subscription_is_dropped() {
    let old = DatabaseServer::start(DatabaseKind::Postgres, &[("wal_level", "logical")]).unwrap();
    let new = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
    let publisher = ScratchDatabase::at(Postgres, old.url(None)).await;
    let fixture = OutboxFixture::start_with(publisher, ClusterOptions::default()).await;
    let old_relay = fixture.relay::<PgPool>().await;
    fixture.database.run("CREATE PUBLICATION upgrade FOR ALL TABLES").await;
    let subscriber = ScratchDatabase::at(Postgres, new.url(None)).await;
    create_tables(&subscriber).await;
    subscriber.run("TRUNCATE checkback_schema").await;
    subscriber
        .run(format!("CREATE SUBSCRIPTION upgrade CONNECTION '{}' PUBLICATION upgrade", old.url(None)).leak())
        .await;

    let new_relay = start_relay(&fixture, &subscriber).await;
    expect_database_error(&new_relay, "through a subscription").await;
    let started = Inbox::new(subscriber.open::<PgPool>().await).prepare().await;
    assert!(matches!(started, Err(DatabaseError::Subscriber(_))), "{started:?}");
    fixture.commit_ordered("a", "a1").await;
    fixture.expect_published(&["a1"]).await;
    old_relay.shutdown().await;
    let is_copied = "SELECT count(*) FROM checkback_order, checkback_schema, checkback_database, checkback_cleaned
        WHERE NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r') AND NOT EXISTS (SELECT FROM checkback_outbox)";
    eventually("the subscriber has caught up", async || equal(subscriber.count(is_copied).await, 1)).await;

    subscriber.run("DROP SUBSCRIPTION upgrade").await;
    let fixture = OutboxFixture { database: subscriber, ..fixture };
    fixture.commit_ordered("a", "a2").await;
    fixture.expect_published(&["a1", "a2"]).await;
}
