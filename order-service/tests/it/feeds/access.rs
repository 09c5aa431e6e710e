//! The feed connects as its URL says, and names what keeps it out.

use mq_testkit::certificate::TestCertificate;
use mq_testkit::database::DatabaseKind;
use sea_orm::{ConnectionTrait, DbBackend, EntityTrait, Statement};
use shop_analytics::tables::order;

use super::{CREDENTIALS, FIRST_ORDERS, OrderServer, execute, new_store, place_orders};
use crate::analytics::AnalyticsProcess;
use crate::support::on_servers;

on_servers!(feed_resumes_with_tls: mariadb, mysql, postgres);

async fn feed_resumes_with_tls(kind: DatabaseKind) {
    let source = OrderServer::start(kind, &[]).await;
    let url = source.create_feed_user().await;
    let (required, verified) = if kind == DatabaseKind::Postgres {
        ("sslmode=require", "sslmode=verify-full&sslrootcert")
    } else {
        execute(&source.db, &["ALTER USER feed REQUIRE SSL"]).await;
        ("ssl-mode=required", "ssl-mode=verify_identity&ssl-ca")
    };
    let store = new_store().await;
    let feed = AnalyticsProcess::start(&format!("{url}?{required}"), &store).await;
    feed.compare_rows(&source.db, &store).await;
    feed.kill().await;

    // Another copy would remove this mark.
    let seen = store.database.connect().await;
    execute(&seen, &["UPDATE seen_orders SET currency = 'XXX'"]).await;
    let trusted = format!("?{verified}={}", source.server.tcp().tls.authority.display());
    let queries = [format!("?{required}"), trusted, String::new()];
    for query in &queries {
        place_orders(&source.db, 1).await;
        let feed = AnalyticsProcess::start(&format!("{url}{query}"), &store).await;
        feed.wait_until_complete().await;
        if kind == DatabaseKind::Postgres {
            let encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_replication_slots ON pid = active_pid";
            let row = source.db.query_one_raw(Statement::from_string(DbBackend::Postgres, encrypted)).await.unwrap();
            assert!(row.unwrap().try_get_by::<bool, _>(0).unwrap(), "{query}");
        }
        feed.kill().await;
    }
    let orders = order::Entity::find().all(&seen).await.unwrap();
    let marked = orders.iter().filter(|order| order.currency == "XXX").count();
    assert_eq!((marked, orders.len()), (FIRST_ORDERS, FIRST_ORDERS + queries.len()));

    let directory = tempfile::tempdir().unwrap();
    let stranger = TestCertificate::generate(directory.path()).unwrap().authority;
    let feed = AnalyticsProcess::start(&format!("{url}?{verified}={}", stranger.display()), &store).await;
    feed.wait_until_interrupted("certificate").await;
}

on_servers!(feed_names_what_its_user_lacks: mariadb, mysql, postgres);

/// Without TLS, MySQL's default authentication encrypts the password with the server's RSA key.
async fn feed_names_what_its_user_lacks(kind: DatabaseKind) {
    let source = OrderServer::start(kind, &[]).await;
    let (plain, denied) = match kind {
        DatabaseKind::Postgres => ("sslmode=disable", "password authentication failed"),
        DatabaseKind::MariaDb | DatabaseKind::MySql => ("ssl-mode=disabled", "Access denied for user 'feed'"),
    };
    let url = format!("{}?{plain}", source.create_feed_user().await);
    let store = new_store().await;
    let feed = AnalyticsProcess::start(&url.replace(CREDENTIALS, "feed:wrong"), &store).await;
    feed.wait_until_interrupted(denied).await;
    assert_eq!(feed.position().await.complete_ms, 0);
    feed.kill().await;

    for [revoke, grant, cause] in rights(kind) {
        execute(&source.db, &[&revoke]).await;
        let store = new_store().await;
        let feed = AnalyticsProcess::start(&url, &store).await;
        feed.wait_until_interrupted(&cause).await;
        assert_eq!(feed.position().await.complete_ms, 0, "{revoke}");
        execute(&source.db, &[&grant]).await;
        feed.compare_rows(&source.db, &store).await;
        feed.kill().await;
    }
}

/// On Amazon RDS, a member of `rds_replication` replicates, although the catalog shows no attribute that allows it. PostgreSQL
/// itself has no such role, so a view hides the attribute.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn feed_starts_when_its_role_replicates_without_the_attribute() {
    let source = OrderServer::start(DatabaseKind::Postgres, &[]).await;
    let url = source.create_feed_user().await;
    let hide_attribute = [
        "CREATE VIEW public.pg_roles AS SELECT oid, rolname, rolsuper, false AS rolreplication FROM pg_catalog.pg_roles",
        "GRANT SELECT ON public.pg_roles TO feed",
        "ALTER ROLE feed SET search_path = public, pg_catalog",
    ];
    execute(&source.db, &hide_attribute).await;
    let store = new_store().await;
    let feed = AnalyticsProcess::start(&url, &store).await;
    feed.compare_rows(&source.db, &store).await;
    feed.kill().await;
}

/// For each right: the statement that takes it away, the one that gives it back, and what the error says.
fn rights(kind: DatabaseKind) -> Vec<[String; 3]> {
    let privilege = |(name, scope): (&str, &str)| {
        [format!("REVOKE {name} ON {scope} FROM feed"), format!("GRANT {name} ON {scope} TO feed"), name.to_owned()]
    };
    let common = [("SELECT", "shop.*"), ("LOCK TABLES", "shop.*"), ("REPLICATION SLAVE", "*.*")].into_iter();
    match kind {
        DatabaseKind::MariaDb => {
            common.chain([("BINLOG MONITOR", "*.*"), ("SLAVE MONITOR", "*.*")]).map(privilege).collect()
        }
        DatabaseKind::MySql => common.chain([("REPLICATION CLIENT", "*.*")]).map(privilege).collect(),
        DatabaseKind::Postgres => {
            let create = "CREATE PUBLICATION checkback_analytics FOR TABLE orders, order_items";
            let rights = [
                ["ALTER ROLE feed NOREPLICATION", "ALTER ROLE feed REPLICATION", "ALTER ROLE \"feed\" REPLICATION"],
                ["REVOKE SELECT ON orders FROM feed", "GRANT SELECT ON orders TO feed", "denied for table orders"],
                ["DROP PUBLICATION checkback_analytics", create, create],
            ];
            rights.into_iter().map(|texts| texts.map(String::from)).collect()
        }
    }
}
