//! A URL with several hosts of PostgreSQL. One database has a native URL, and one a JDBC URL.

use mq_test_support::eventually;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sqlx::PgPool;
use txn_sdk::migrations;

use crate::fixture::{ConfigFile, Relay, execute, expect_published, insert_row, insert_rows, run, start_cluster};

const DATABASES: [&str; 2] = ["native", "jdbc"];
const CLOSED_PORT: u16 = 1;

fn connect(server: &DatabaseServer, database: &str) -> PgPool {
    PgPool::connect_lazy(&server.url(Some(database))).unwrap()
}

/// Returns the URLs of [`DATABASES`].
fn urls(first_port: u16, second_port: u16) -> [String; 2] {
    let hosts = format!("127.0.0.1:{first_port},127.0.0.1:{second_port}");
    [
        format!("postgres://root:secret@{hosts}/native?sslmode=disable&target_session_attrs=read-write"),
        format!("jdbc:postgresql://{hosts}/jdbc?user=root&password=secret&sslmode=disable&targetServerType=primary"),
    ]
}

async fn start_primary() -> DatabaseServer {
    let server = DatabaseServer::start_with_tcp(DatabaseKind::Postgres, &[]).unwrap();
    let admin = connect(&server, "postgres");
    execute(&admin, "ALTER ROLE root PASSWORD 'secret'").await;
    for database in DATABASES {
        execute(&admin, &format!("CREATE DATABASE {database}")).await;
    }
    server
}

async fn create_tables(server: &DatabaseServer) {
    for database in DATABASES {
        let pool = connect(server, database);
        for migration in migrations::ALL {
            execute(&pool, migration.postgres).await;
        }
    }
}

async fn publish(server: &DatabaseServer, suffix: &str) {
    for database in DATABASES {
        insert_row(&connect(server, database), &format!("{database}-{suffix}")).await;
    }
}

/// Inserts a row that no relay takes, and expects `list` to find it through each URL.
async fn expect_list_to_read(server: &DatabaseServer, urls: &[String; 2]) {
    let expect_listed = async |index: usize| {
        insert_rows(&connect(server, DATABASES[index]), "message_keys", "('left-behind')").await;
        run("outbox", &["list", "--database", &urls[index]]).await.expect(0, "left-behind");
    };
    tokio::join!(Box::pin(expect_listed(0)), Box::pin(expect_listed(1)));
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn host_that_is_down_is_skipped() {
        let cluster = start_cluster("").await;
        let primary = start_primary().await;
        create_tables(&primary).await;
        publish(&primary, "1").await;
        let urls = urls(CLOSED_PORT, primary.tcp().port);
        let config = ConfigFile::new(&urls);
        let _relay = Relay::spawn(&cluster.name_servers(), &["--config", &config.path]);
        expect_list_to_read(&primary, &urls).await;
        expect_published(&cluster, &["native-1", "jdbc-1"]).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn standby_is_skipped() {
        let cluster = start_cluster("").await;
        let primary = start_primary().await;
        let standby = primary.start_standby().unwrap();
        let standby_port = standby.tcp().port;
        // The standby never gets the tables, so no command can succeed on it. The relay would also reject its setting.
        for statement in ["SELECT pg_wal_replay_pause()", "ALTER SYSTEM SET fsync = off", "SELECT pg_reload_conf()"] {
            execute(&connect(&standby, "postgres"), statement).await;
        }
        let [without_primary, _] = urls(standby_port, standby_port);
        run("outbox", &["list", "--database", &without_primary])
            .await
            .expect(1, "host 1 is read-only; host 2 is read-only");

        let urls = urls(standby_port, primary.tcp().port);
        let config = ConfigFile::new(&urls);
        let relay = Relay::spawn(&cluster.name_servers(), &["--config", &config.path, "--create-tables"]);
        relay.wait_until_ready().await;
        expect_list_to_read(&primary, &urls).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn relay_follows_a_switchover() {
        let cluster = start_cluster("").await;
        let primary = start_primary().await;
        create_tables(&primary).await;
        let standby = primary.start_standby().unwrap();
        let config = ConfigFile::new(&urls(standby.tcp().port, primary.tcp().port));
        let relay = Relay::spawn(&cluster.name_servers(), &["--config", &config.path]);
        publish(&primary, "1").await;
        expect_published(&cluster, &["native-1", "jdbc-1"]).await;

        for database in DATABASES {
            let pool = connect(&standby, database);
            eventually("the standby has the relay's commit", async || {
                sqlx::query("SELECT 1 FROM checkback_marker").fetch_one(&pool).await.map(drop)
            })
            .await;
        }
        primary.stop().unwrap();
        execute(&connect(&standby, "postgres"), "SELECT pg_promote(true, 120)").await;
        publish(&standby, "2").await;
        expect_published(&cluster, &["native-1", "jdbc-1", "native-2", "jdbc-2"]).await;
        relay.wait_until_ready().await;
    }
}
