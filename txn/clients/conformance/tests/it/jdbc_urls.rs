//! One relay with the JDBC URLs and schemas of services on different engines.

use std::process::Output;

use mq_testkit::database::DatabaseKind;
use mq_testkit::process::mq_binary;
use mq_testkit::relay::RelayProcess;
use tokio::process::Command;
use url::Url;

use super::database::ServiceDatabase;
use super::deployment::Deployment;

async fn new_identity(arguments: &[&str]) -> Output {
    Command::new(mq_binary().unwrap()).args(["outbox", "new-identity"]).args(arguments).output().await.unwrap()
}

fn jdbc_url(database: &ServiceDatabase, scheme: &str, name: &str) -> String {
    let url = Url::parse(&database.proxy().url).unwrap();
    format!("jdbc:{scheme}://127.0.0.1:{}/{name}?user={}&tcpKeepAlive=true", url.port().unwrap(), url.username())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn relay_finds_the_schemas_of_jdbc_urls() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, "").await;
    let postgres = &deployment.database;
    let mysql = ServiceDatabase::create(DatabaseKind::MySql).await;
    postgres.execute(r#"CREATE SCHEMA "Billing"; CREATE SCHEMA stock"#).await;
    let postgres_url = jdbc_url(postgres, "postgresql", &postgres.name);
    let mysql_url = jdbc_url(&mysql, "mysql", "") + "&sslMode=DISABLED";
    let config = format!(
        "[[database]]\nurl = '{postgres_url}'\nschema = 'Billing'\n\
         [[database]]\nurl = '{postgres_url}&currentSchema=stock'\n\
         [[database]]\nurl_env = 'ORDERS_URL'\nschema = '{}'\n",
        mysql.name
    );
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("relay.toml");
    std::fs::write(&file, config).unwrap();
    let arguments = ["--config", file.to_str().unwrap(), "--create-tables", "--namesrv", &deployment.name_server];
    let relay = RelayProcess::new(directory.path(), &arguments);
    relay.unwrap().with_environment(&[("ORDERS_URL", mysql_url.clone())]).start().unwrap();
    let schemas = "SELECT schemaname::text FROM pg_tables WHERE tablename = 'checkback_marker' ORDER BY 1";
    assert_eq!(postgres.texts(schemas).await, ["Billing", "stock"]);

    for (database, url, schema, query) in [
        (postgres, postgres_url.as_str(), "stock", "SELECT encode(id, 'hex') FROM stock.checkback_database"),
        (&mysql, mysql_url.as_str(), mysql.name.as_str(), "SELECT lower(hex(id)) FROM checkback_database"),
    ] {
        let output = new_identity(&["--json", "--database", url, "--schema", schema]).await;
        let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(database.texts(query).await, [printed["id"].as_str().unwrap()]);
    }

    // Neither server has a trusted certificate.
    let mysql_url = jdbc_url(&mysql, "mysql", &mysql.name);
    for url in [
        format!("{postgres_url}&currentSchema=stock&ssl=TRUE"),
        format!("{mysql_url}&verifyServerCertificate=yes"),
        format!("{mysql_url}&sslmode=verify-full"),
    ] {
        let output = new_identity(&["--database", &url]).await;
        assert_eq!(output.status.code(), Some(1), "{url}");
    }
}
