//! The options of a database URL are obeyed or rejected: TLS, the schema and the password.

use std::path::Path;

use mq_testkit::any_pool::AnyPool;
use mq_testkit::certificate::TestCertificate;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sqlx::PgPool;

use crate::fixture::{
    GROUP, ProgramOutput, Relay, create_tables, execute, expect_published, insert_row, mq, run, start_cluster,
};

const PASSWORD: &str = "Xk+9ab";
/// Its file replaces the system's roots, so a test's CA can stand for a public one.
const SYSTEM_ROOTS: &str = "SSL_CERT_FILE";
const REFUSAL: &str = "verify-full";
const UNTRUSTED: &str = "invalid peer certificate";

/// A server with TLS, whose database `shop` has the tables.
struct TlsDatabase {
    server: DatabaseServer,
    /// The CA that has signed the server's certificate.
    ca: String,
}

impl TlsDatabase {
    async fn start(kind: DatabaseKind) -> Self {
        let server = DatabaseServer::start_with_tcp(kind, &[]).unwrap();
        let admin = AnyPool::open(kind, &server.url(None));
        admin.execute("CREATE DATABASE shop").await;
        let create_user = if kind == DatabaseKind::Postgres {
            format!("CREATE USER shop SUPERUSER PASSWORD '{PASSWORD}'")
        } else {
            format!("CREATE USER shop IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON *.* TO shop")
        };
        admin.execute(&create_user).await;
        create_tables(&AnyPool::open(kind, &server.url(Some("shop")))).await;
        Self { ca: server.tcp().tls.authority.display().to_string(), server }
    }

    /// Runs `mq outbox list` with these options in its URL.
    async fn list(&self, query: &str, variables: &[(&str, &str)]) -> ProgramOutput {
        let url = format!("{}?{query}", self.server.tcp_url(&format!("shop:{PASSWORD}"), "shop"));
        eprintln!("connecting with {query:?} and {variables:?}");
        let mut command = mq("outbox");
        command.args(["list", "--database", &url]).envs(variables.iter().copied());
        Box::pin(ProgramOutput::of(&mut command)).await
    }

    async fn expect_login_with_a_password_option(&self) {
        let url = format!("{}?password={PASSWORD}", self.server.tcp_url("shop", "shop"));
        run("outbox", &["list", "--database", &url]).await.expect(0, "");
    }
}

/// Returns the file of a CA that has signed no server's certificate.
fn other_ca(directory: &Path) -> String {
    TestCertificate::generate(directory).unwrap().authority.display().to_string()
}

async fn expect_mysql_to_be_verified_or_the_url_rejected(kind: DatabaseKind) {
    let database = Box::pin(TlsDatabase::start(kind)).await;
    let directory = tempfile::tempdir().unwrap();
    let other = other_ca(directory.path());
    for query in ["tls=true", "ssl=true", "sslMode=VERIFY_IDENTITY", "sslaccept=strict"] {
        database.list(query, &[]).await.expect(1, UNTRUSTED);
        database.list(&format!("{query}&ssl-ca={}", database.ca), &[]).await.expect(0, "");
    }
    for query in ["ssl-mode=verify_ca&ssl-ca", "ssl-mode=required&ssl-ca", "ssl_ca", "ssl-crl", "tls"] {
        database.list(&format!("{query}={other}"), &[(SYSTEM_ROOTS, &database.ca)]).await.expect(1, REFUSAL);
    }
    database.list("tls=skip-verify&parseTime=true", &[]).await.expect(0, "");
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn mysql_is_verified_or_its_url_rejected() {
    Box::pin(expect_mysql_to_be_verified_or_the_url_rejected(DatabaseKind::MySql)).await;
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn postgres_url_is_rejected_when_its_ca_would_not_be_enforced() {
        let database = Box::pin(TlsDatabase::start(DatabaseKind::Postgres)).await;
        let directory = tempfile::tempdir().unwrap();
        let other = other_ca(directory.path());
        for query in ["sslmode=verify-ca&sslrootcert", "sslmode=require&sslrootcert", "sslrootcert", "sslcrl"] {
            database.list(&format!("{query}={other}"), &[(SYSTEM_ROOTS, &database.ca)]).await.expect(1, REFUSAL);
        }
        let home = directory.path().to_str().unwrap();
        std::fs::create_dir(format!("{home}/.postgresql")).unwrap();
        std::fs::copy(&other, format!("{home}/.postgresql/root.crt")).unwrap();
        for variable in [("PGSSLROOTCERT", other.as_str()), ("PGSSLCRL", other.as_str()), ("HOME", home)] {
            database.list("sslmode=require", &[variable]).await.expect(1, REFUSAL);
        }
        for mode in ["verify-ca", "verify-ful"] {
            database.list("", &[("PGSSLMODE", mode), (SYSTEM_ROOTS, &database.ca)]).await.expect(1, REFUSAL);
        }
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn postgres_is_verified_when_the_url_or_a_variable_asks_for_it() {
        let database = Box::pin(TlsDatabase::start(DatabaseKind::Postgres)).await;
        let ca = database.ca.as_str();
        for query in ["sslrootcert=system", "ssl=verify-full", "sslmode=verify-full"] {
            database.list(query, &[]).await.expect(1, UNTRUSTED);
            database.list(query, &[(SYSTEM_ROOTS, ca)]).await.expect(0, "");
        }
        database.list("", &[("PGSSLROOTCERT", "system")]).await.expect(1, UNTRUSTED);
        database.list("", &[("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", ca)]).await.expect(0, "");
        let verified = format!("sslmode=verify-full&sslrootcert={ca}&hostaddr=127.0.0.1");
        database.list(&format!("{verified}&host=localhost"), &[]).await.expect(0, "");
        database.list(&format!("{verified}&host=other.invalid"), &[]).await.expect(1, UNTRUSTED);
    }

    #[tokio::test]
    #[ignore = "needs MariaDB"]
    async fn mariadb_is_verified_or_its_url_rejected() {
        Box::pin(expect_mysql_to_be_verified_or_the_url_rejected(DatabaseKind::MariaDb)).await;
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL and MariaDB"]
    async fn password_option_keeps_its_plus() {
        for kind in [DatabaseKind::Postgres, DatabaseKind::MariaDb] {
            Box::pin(TlsDatabase::start(kind)).await.expect_login_with_a_password_option().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn tables_are_created_and_served_in_the_schema_of_the_url() {
        const SCHEMAS: &str =
            "SELECT DISTINCT schemaname::text FROM pg_tables WHERE tablename LIKE 'checkback%' ORDER BY 1";
        let cluster = start_cluster("").await;
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
        let admin = PgPool::connect_lazy(&server.url(None)).unwrap();
        let mut schemas = Vec::new();
        for (option, schema) in [
            ("schema=", "Billing"),
            ("search_path=", "b"),
            ("currentSchema=", "c"),
            ("options=-c%20search_path%3D", "d"),
        ] {
            execute(&admin, &format!("CREATE SCHEMA \"{schema}\"")).await;
            schemas.push(schema);
            let url = format!("{}&{option}{schema}", server.url(None));
            let relay =
                Relay::spawn(&cluster.name_servers(), &["--database", &url, "--create-tables", "--group", GROUP]);
            relay.wait_until_ready().await;
            let found: Vec<String> = sqlx::query_scalar(SCHEMAS).fetch_all(&admin).await.unwrap();
            assert_eq!(found, schemas);
            let service = format!("{}&options[search_path]=%22{schema}%22", server.url(None));
            insert_row(&PgPool::connect_lazy(&service).unwrap(), schema).await;
            expect_published(&cluster, &schemas).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn schema_flag_is_rejected_when_the_url_selects_other_schemas() {
        let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
        create_tables(&AnyPool::open(DatabaseKind::Postgres, &server.url(None))).await;
        for (path, status, text) in [("billing,public", 0, ""), ("billing", 1, "--schema")] {
            let url = format!("{}&options=-c%20search_path%3D{path}", server.url(None));
            run("outbox", &["list", "--database", &url, "--schema", "public"]).await.expect(status, text);
        }
    }
}
