//! Each tenant's schema has the tables, and a relay serves only one of them.

use mq_testkit::any_pool::AnyPool;
use mq_testkit::database::{DatabaseKind, DatabaseServer};

use crate::fixture::{Relay, TOPIC, create_tables, expect_published, start_cluster};

const ONE_UNSERVED: &str = r#"txn_relay_unserved_outboxes{database="default"} 1"#;
const NONE_UNSERVED: &str = r#"txn_relay_unserved_outboxes{database="default"} 0"#;

/// Creates a schema with the tables. The user `relay` gets `rights` on them.
async fn create_schema(kind: DatabaseKind, server: &DatabaseServer, name: &str, rights: &str) -> AnyPool {
    let (url, grant) = if kind == DatabaseKind::Postgres {
        let grant = format!(
            "GRANT USAGE ON SCHEMA {name} TO relay; GRANT USAGE ON ALL SEQUENCES IN SCHEMA {name} TO relay;
            GRANT {rights} ON ALL TABLES IN SCHEMA {name} TO relay"
        );
        (format!("{}&options[search_path]={name}", server.url(None)), grant)
    } else {
        (server.url(Some(name)), format!("GRANT {rights} ON {name}.* TO relay@localhost"))
    };
    AnyPool::open(kind, &server.url(None)).execute(&format!("CREATE SCHEMA {name}")).await;
    let pool = AnyPool::open(kind, &url);
    create_tables(&pool).await;
    pool.execute(&grant).await;
    pool
}

async fn publish(pool: &AnyPool, key: &str) {
    let columns = "topic, body_text, message_keys";
    pool.execute(&format!("INSERT INTO checkback_outbox ({columns}) VALUES ('{TOPIC}', 'paid', '{key}')")).await;
}

async fn expect_outbox_to_be_named_until_a_relay_serves_it(kind: DatabaseKind) {
    let cluster = Box::pin(start_cluster("")).await;
    let server = DatabaseServer::start(kind, &[]).unwrap();
    let user = if kind == DatabaseKind::Postgres { "relay BYPASSRLS" } else { "relay@localhost" };
    AnyPool::open(kind, &server.url(None)).execute(&format!("CREATE USER {user}")).await;
    let create = async |name: &str, rights: &str| Box::pin(create_schema(kind, &server, name, rights)).await;
    let shared = create("shared", "ALL").await;
    create("tenant_idle", "ALL").await;
    publish(&create("tenant_private", "INSERT").await, "private").await;
    let tenant = create("tenant_waiting", "ALL").await;
    publish(&tenant, "waiting").await;
    // This row stays when its relay has come, so only the lease shows that the outbox is served.
    publish(&tenant, "rejected").await;
    tenant.execute("UPDATE checkback_outbox SET state = 'rejected' WHERE message_keys = 'rejected'").await;

    let url = server.url(None).replace("root@", "relay@");
    let spawn = |schema: &str| Relay::spawn(&cluster.name_servers(), &["--database", &url, "--schema", schema]);
    let first = spawn("shared");
    first.wait_for_log("tenant_waiting").await;
    first.wait_for_metrics(&[ONE_UNSERVED]).await;
    publish(&shared, "shared").await;
    expect_published(&cluster, &["shared"]).await;
    first.wait_until_ready().await;

    let second = spawn("tenant_waiting");
    expect_published(&cluster, &["shared", "waiting"]).await;
    for relay in [&first, &second] {
        relay.wait_for_metrics(&[NONE_UNSERVED]).await;
        relay.wait_until_ready().await;
        let log = relay.process.log();
        assert!(!log.contains("tenant_idle") && !log.contains("tenant_private"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn outbox_is_named_until_a_relay_serves_it_on_postgres() {
    Box::pin(expect_outbox_to_be_named_until_a_relay_serves_it(DatabaseKind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MariaDB"]
async fn outbox_is_named_until_a_relay_serves_it_on_mariadb() {
    Box::pin(expect_outbox_to_be_named_until_a_relay_serves_it(DatabaseKind::MariaDb)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MySQL"]
async fn outbox_is_named_until_a_relay_serves_it_on_mysql() {
    Box::pin(expect_outbox_to_be_named_until_a_relay_serves_it(DatabaseKind::MySql)).await;
}
