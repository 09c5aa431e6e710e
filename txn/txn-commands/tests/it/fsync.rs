//! PostgreSQL with `fsync=off`, as on Neon and in Testcontainers.

mod smoke {
    use mq_testkit::database::{DatabaseKind, DatabaseServer};
    use sqlx::PgPool;

    use crate::fixture::{Relay, execute, expect_published, insert_rows, run, start_cluster};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn relay_publishes_after_an_ordinary_user_has_run_the_statement_of_its_error() {
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[("fsync", "off")]).unwrap();
        let admin = PgPool::connect_lazy(&server.url(None)).unwrap();
        execute(&admin, "CREATE ROLE billing LOGIN; CREATE SCHEMA billing AUTHORIZATION billing").await;
        let url = server.url(None).replace("root@", "billing@");
        let cluster = start_cluster("").await;
        let rejected =
            run("relay", &["--database", &url, "--create-tables", "--namesrv", &cluster.name_servers()]).await;
        rejected.expect(1, "fsync=off");

        let statement = rejected.stderr.split('`').find(|part| part.starts_with("UPDATE"));
        let pool = PgPool::connect_lazy(&url).unwrap();
        execute(&pool, &format!("SET LOCAL search_path = ''; {}", statement.expect("the error has a statement"))).await;
        insert_rows(&pool, "message_keys, order_key", "('plain', NULL), ('ordered', 'order-7')").await;
        let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &url]);
        expect_published(&cluster, &["plain", "ordered"]).await;
    }
}
