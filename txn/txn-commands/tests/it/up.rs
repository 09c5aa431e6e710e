//! `mq up --database`, as a new user runs it.

use std::ops::ControlFlow;
use std::path::Path;

use anyhow::Result;
use mq_admin::Admin;
use mq_client::{ClientOptions, Filter, QueueOffset, ReceivedMessage};
use mq_test_support::{equal, eventually};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::process::{MqProcess, SMALL_FILES};
use sqlx::{PgPool, SqlitePool};

use crate::fixture::{TOPIC, execute};

fn mq_up(directory: &Path, url: &str) -> MqProcess {
    let mut mq = MqProcess::new(directory, SMALL_FILES).unwrap();
    mq.arguments = vec!["--database".to_owned(), url.to_owned()];
    mq
}

/// Returns the statement in the banner's line `try`.
fn printed_insert(mq: &MqProcess) -> String {
    let log = mq.log();
    let line = log.lines().find(|line| line.starts_with("try")).expect(&log);
    let start = line.find("INSERT INTO checkback_outbox").expect(line);
    let end = line.rfind(';').expect(line);
    line[start..=end].to_owned()
}

async fn published_keys(admin: &Admin) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for queue in admin.readable_queues(TOPIC).await? {
        let collect = |message: ReceivedMessage| {
            keys.extend(message.keys().map(str::to_owned));
            ControlFlow::Continue(())
        };
        Box::pin(admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, collect)).await?;
    }
    Ok(keys)
}

async fn expect_message(mq: &MqProcess) {
    let admin = Admin::new(ClientOptions::new(mq.name_server.to_string())).unwrap();
    eventually("the row is published", async || {
        let keys = Box::pin(published_keys(&admin)).await.map_err(|error| error.to_string())?;
        equal(keys, ["order-7"])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_insert_is_published_from_a_new_sqlite_file() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}", directory.path().join("shop.db").display());
    let mut mq = mq_up(directory.path(), &url);
    mq.start().unwrap();
    let insert = printed_insert(&mq);
    for readme in [
        include_str!("../../../../README.md"),
        include_str!("../../../../README.zh-CN.md"),
        include_str!("../../../../docs/README.md"),
    ] {
        assert!(readme.contains(&insert), "a README lacks {insert}");
    }
    execute(&SqlitePool::connect(&url).await.unwrap(), &insert).await;
    expect_message(&mq).await;
    assert_eq!(mq.stop().unwrap().code(), Some(0), "{}", mq.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn printed_insert_is_published_from_postgres() {
    let server = DatabaseServer::start(DatabaseKind::Postgres, &[]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let url = server.url(None);
    let mut mq = mq_up(directory.path(), &url);
    mq.start().unwrap();
    execute(&PgPool::connect(&url).await.unwrap(), &printed_insert(&mq)).await;
    expect_message(&mq).await;
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rejected_login_ends_it_without_showing_the_password() {
    const PASSWORD: &str = "never-in-the-log";
    let server = DatabaseServer::start_with_tcp(DatabaseKind::Postgres, &[]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut mq = mq_up(directory.path(), &server.tcp_url(&format!("root:{PASSWORD}"), "postgres"));
    // The error has the exit status and all output.
    let error = mq.start().unwrap_err().to_string();
    assert!(error.contains("exit status: 1") && error.contains("password authentication failed"), "{error}");
    assert!(!error.contains(PASSWORD), "{error}");
}
