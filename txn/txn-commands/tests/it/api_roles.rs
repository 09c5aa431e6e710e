//! PostgreSQL with the default privileges of Supabase and Neon, which grant each new table to the roles of their HTTP APIs.

use mq_test_support::workspace;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use sqlx::PgPool;
use txn_sdk::migrations::V1;

use crate::fixture::{Relay, execute, expect_published, insert_rows, run, start_cluster};

/// Neither the owner of the tables nor the service is a superuser.
const ROLES: &str = "CREATE ROLE anon LOGIN; CREATE ROLE anonymous LOGIN; CREATE ROLE authenticated LOGIN;
    CREATE ROLE service LOGIN; CREATE ROLE migrator LOGIN; GRANT CREATE ON SCHEMA public TO migrator;
    ALTER DEFAULT PRIVILEGES FOR ROLE migrator GRANT ALL ON TABLES TO anon, anonymous, authenticated, service;
    ALTER DEFAULT PRIVILEGES FOR ROLE migrator GRANT ALL ON SEQUENCES TO anon, anonymous, authenticated, service;
    ALTER DEFAULT PRIVILEGES FOR ROLE migrator GRANT ALL ON FUNCTIONS TO anon, anonymous, authenticated, service";

fn url(server: &DatabaseServer, role: &str) -> String {
    server.url(None).replace("root@", &format!("{role}@"))
}

fn connect(server: &DatabaseServer, role: &str) -> PgPool {
    PgPool::connect_lazy(&url(server, role)).unwrap()
}

/// The service has a table of its own, which the API may use.
async fn start_server() -> DatabaseServer {
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
    execute(&connect(&server, "root"), ROLES).await;
    execute(&connect(&server, "migrator"), "CREATE TABLE posts (title TEXT)").await;
    server
}

/// Returns the tables and sequences on which the role has any right.
async fn granted(server: &DatabaseServer, role: &str) -> Vec<String> {
    let select = "SELECT DISTINCT relname::text FROM pg_class, aclexplode(relacl) acl
        WHERE relnamespace = 'public'::regnamespace AND acl.grantee IN (0, $1::text::regrole::oid) ORDER BY 1";
    sqlx::query_scalar(select).bind(role).fetch_all(&connect(server, "root")).await.unwrap()
}

async fn expect_only_the_service_to_publish_after_a_relay_has_migrated(server: &DatabaseServer) {
    let cluster = start_cluster("").await;
    let relay = Relay::spawn(&cluster.name_servers(), &["--database", &url(server, "migrator"), "--create-tables"]);
    relay.wait_until_ready().await;
    for role in ["anon", "anonymous", "authenticated"] {
        assert_eq!(granted(server, role).await, ["posts"], "{role}");
    }
    insert_rows(&connect(server, "service"), "message_keys, order_key", "('paid', 'order-7')").await;
    expect_published(&cluster, &["paid"]).await;
}

mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn api_roles_get_no_right_on_new_tables() {
        let server = start_server().await;
        Box::pin(expect_only_the_service_to_publish_after_a_relay_has_migrated(&server)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn api_roles_lose_their_rights_on_tables_of_version_1() {
        let server = start_server().await;
        execute(&connect(&server, "migrator"), V1.postgres).await;
        assert!(granted(&server, "anon").await.iter().any(|table| table == "checkback_outbox"));
        Box::pin(expect_only_the_service_to_publish_after_a_relay_has_migrated(&server)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn only_signed_in_users_publish_through_the_function_of_the_docs() {
        let server = start_server().await;
        let owner = connect(&server, "migrator");
        execute(&owner, &run("outbox", &["schema", "postgres"]).await.stdout).await;
        let page = std::fs::read_to_string(workspace().join("docs/develop/migrations.md")).unwrap();
        execute(&owner, page.rsplit("```sql").next().unwrap().split("```").next().unwrap()).await;

        let call = "SELECT request_export(7)";
        let insert = "INSERT INTO checkback_outbox (topic, body) VALUES ('ORDER_PAID', 'forged')";
        execute(&connect(&server, "authenticated"), call).await;
        for (role, statement) in [("anon", call), ("anon", insert), ("authenticated", insert)] {
            let error = sqlx::query(statement).execute(&connect(&server, role)).await.unwrap_err();
            assert_eq!(error.as_database_error().unwrap().code().as_deref(), Some("42501"), "{role}: {statement}");
        }
        let listed = run("outbox", &["list", "--json", "--database", &url(&server, "migrator")]).await;
        assert_eq!(listed.fields(&["topic"]), ["EXPORT_REQUESTED"]);
    }
}
