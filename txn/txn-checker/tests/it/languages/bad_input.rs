//! Mistakes of an operator: each gives an error that names its cause, and no message is published or dropped wrongly.
//! One service goes through all of them, because it has to recover without a restart.

use mq_test_support::{equal, eventually, matching};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::service::{ServiceProcess, Variant};

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{Deployment, FREQUENT_CHECKS, TOPIC};
use super::in_each_language;

in_each_language!(error_names_its_cause_without_a_wrong_verdict);

async fn error_names_its_cause_without_a_wrong_verdict(variant: Variant, kind: DatabaseKind) {
    // The test changes settings of the server, so it cannot share one.
    let server = DatabaseServer::start(kind, &[]).unwrap();
    let database = ServiceDatabase::create_at(kind, |name| server.url(name)).await;
    let other_database = ServiceDatabase::create_at(kind, |name| server.url(name)).await;
    let deployment = Deployment::start(database, FREQUENT_CHECKS).await;
    let mut service = deployment.driver(variant).await;

    assert_fails(&mut service, "missing-table", "txn-checker").await;
    // The checker runs only to create the tables.
    deployment.start_checker().kill().unwrap();
    reject_send(&deployment, &mut service).await;
    weaken_durability(&deployment, &mut service).await;
    check_with_wrong_database(&deployment, &other_database, &mut service).await;

    let _checker = deployment.start_checker();
    let mut expected = Outcomes::from([("wrong-database".to_owned(), BOTH)]);
    if kind != DatabaseKind::Postgres {
        expected.insert("not-durable".into(), BOTH);
    }
    assert_settles(&deployment, &expected).await;
}

async fn assert_fails(service: &mut ServiceProcess, key: &str, cause: &str) {
    let response = service.run("commit", key).await;
    assert!(response.starts_with("error") && response.contains(cause), "{key}: expected {cause}, got {response}");
}

async fn reject_send(deployment: &Deployment, service: &mut ServiceProcess) {
    const SETTING: &str = "rejectTransactionMessage";
    let master = deployment.admin.masters().await.unwrap().remove(0);
    deployment.admin.change_settings(&master, &[(SETTING.into(), "true".into())]).await.unwrap();
    assert_fails(service, "rejected-send", SETTING).await;
    deployment.admin.change_settings(&master, &[(SETTING.into(), "false".into())]).await.unwrap();
}

/// On PostgreSQL the marker's insert fails. On MySQL only the checker looks at the setting, so the message waits.
async fn weaken_durability(deployment: &Deployment, service: &mut ServiceProcess) {
    let database = &deployment.database;
    set_durable(database, false).await;
    let setting = if database.kind == DatabaseKind::Postgres {
        assert_fails(service, "not-durable", "durable").await;
        "fsync"
    } else {
        assert_eq!(service.run("commit", "not-durable").await, "done");
        "innodb_flush_log_at_trx_commit"
    };
    let error = format!("{:#}", deployment.checker_of(database).start().unwrap_err());
    assert!(error.contains(setting), "{error}");
    assert_eq!(deployment.messages(TOPIC).await.unwrap(), []);
    set_durable(database, true).await;
}

async fn set_durable(database: &ServiceDatabase, is_durable: bool) {
    if database.kind == DatabaseKind::Postgres {
        let value = if is_durable { "on" } else { "off" };
        database.execute(&format!("ALTER SYSTEM SET fsync = {value}")).await;
        database.execute("SELECT pg_reload_conf()").await;
        let current = async || equal(database.texts("SELECT current_setting('fsync')").await, [value]);
        eventually("the server has reloaded its settings", current).await;
    } else {
        let value = if is_durable { 1 } else { 2 };
        database.execute(&format!("SET GLOBAL innodb_flush_log_at_trx_commit = {value}")).await;
    }
}

/// The other database has no marker of the committed transaction, and that must not count as a rollback.
async fn check_with_wrong_database(deployment: &Deployment, other: &ServiceDatabase, service: &mut ServiceProcess) {
    assert_eq!(service.run("commit", "wrong-database").await, "done");
    let mut checker = deployment.checker_of(other);
    checker.start().unwrap();
    let reports = async || matching(checker.log(), |log| log.contains("another database"));
    eventually("the checker reports the wrong database", reports).await;
    deployment.wait_for_many_checks("wrong-database").await;
    assert_eq!(deployment.messages(TOPIC).await.unwrap(), []);
    checker.kill().unwrap();
}
