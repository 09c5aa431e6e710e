//! What an operator sees of an outbox and does with it, on SQLite.

use jiff::Timestamp;
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::process::mq_binary;
use serde_json::json;
use tokio::process::Command;

use crate::fixture::{
    ConfigFile, ProgramOutput, Relay, ServiceDatabase, execute, expect_published, insert_row, insert_rows, run,
    start_cluster,
};

async fn run_with(command: &str, flag: &str, value: &str) -> ProgramOutput {
    run("outbox", &Vec::from_iter(command.split_whitespace().chain([flag, value]))).await
}

impl ServiceDatabase {
    async fn run(&self, command: &str) -> ProgramOutput {
        run_with(command, "--database", &self.url).await
    }

    async fn list(&self, flags: &str, fields: &[&str]) -> Vec<String> {
        let output = self.run(&format!("list --json {flags}")).await;
        output.expect(0, "");
        output.fields(fields)
    }

    async fn wait_for_states(&self, rows: &[&str]) {
        eventually("the rows are listed", async || equal(self.list("", &["seq", "state"]).await, rows)).await;
    }
}

#[tokio::test]
async fn list_prints_each_field_of_a_row() {
    let database = ServiceDatabase::new().await;
    let columns = "created_ms, order_key, message_keys, state, last_error";
    insert_rows(&database.pool, columns, "(1500, 'user-7', 'one two', 'rejected', 'too late')").await;
    let output = database.run("list --json").await;
    let expected = json!({
        "database": "default",
        "seq": 1,
        "state": "rejected",
        "created": "1970-01-01T00:00:01.500Z",
        "group": "default",
        "topic": "ORDER_PAID",
        "order_key": "user-7",
        "keys": "one two",
        "message_id": output.fields(&["message_id"]).concat(),
        "last_error": "too late",
    });
    let mut rows = output.rows();
    // RFC 3339 allows any number of decimals.
    let created: Timestamp = rows[0]["created"].as_str().unwrap().parse().unwrap();
    rows[0]["created"] = json!(format!("{created:.3}"));
    assert_eq!(rows, [expected]);
}

#[tokio::test]
async fn keys_cannot_add_a_line_to_the_table() {
    let database = ServiceDatabase::new().await;
    insert_rows(&database.pool, "message_keys", "('first\nsecond')").await;
    let output = database.run("list").await;
    assert!(output.stdout.lines().any(|line| line.contains("first") && line.contains("second")), "{output:?}");
}

#[tokio::test]
async fn list_selects_rows_by_its_flags() {
    let database = ServiceDatabase::new().await;
    let insert = "INSERT INTO checkback_outbox (body, producer_group, topic, message_keys, order_key, state) VALUES
        ('{}', 'orders', 'PAID', 'order-1 user-7', NULL, 'ready'),
        ('{}', 'orders', 'PAID', 'payment-5', 'order-1', 'rejected'),
        ('{}', 'billing', 'PAID', 'order-10', NULL, 'ready'),
        ('{}', 'orders', 'REFUNDED', 'order-1', NULL, 'rejected')";
    execute(&database.pool, insert).await;
    let by_message_id = format!("--key {}", database.list("", &["message_id"]).await[2]);
    for (flags, expected) in [
        ("", "1 2 3 4"),
        ("--key order-1", "1 2 4"),
        ("--key user-7", "1"),
        ("--key order", ""),
        (by_message_id.as_str(), "3"),
        ("--rejected", "2 4"),
        ("--group billing", "3"),
        ("--topic REFUNDED", "4"),
        ("--limit 2", "1 2"),
        ("--rejected --limit 1", "2"),
    ] {
        assert_eq!(database.list(flags, &["seq"]).await.join(" "), expected, "{flags}");
    }
    database.run("list --limit 3").await.expect(0, "raise --limit");
    assert!(!database.run("list --limit 4").await.stderr.contains("raise --limit"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_that_explain_suggests_finds_a_waiting_row() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::new().await;
    insert_rows(&database.pool, "message_keys", "('order;7'), ('order-8')").await;
    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let fix = admin.explain("order;7", None).await.unwrap().missing.remove(0).fix;
    let command = fix.split('`').find_map(|part| part.strip_prefix("mq outbox ")).expect(&fix);
    // A shell removes the quotes around the key.
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!(r#""$MQ" outbox {} --json"#, command.replace("URL", r#""$URL""#)));
    let output = ProgramOutput::of(shell.env("MQ", mq_binary().unwrap()).env("URL", &database.url)).await;
    assert_eq!(output.fields(&["keys"]), ["order;7"], "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_rows_are_published_after_a_retry() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::new().await;
    insert_rows(&database.pool, "message_keys", "('first'), ('second'), ('third')").await;
    execute(&database.pool, "UPDATE checkback_outbox SET delay_ms = 31 * 24 * 3600 * 1000").await;
    let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    database.wait_for_states(&["1 rejected", "2 rejected", "3 rejected"]).await;
    database.run("list --rejected").await.expect(0, "transactionMaxDelaySec");
    let listed_ids = database.list("", &["message_id"]).await;

    execute(&database.pool, "UPDATE checkback_outbox SET delay_ms = NULL").await;
    database.run("retry 2").await.expect(0, "tries row 2 again");
    let published = expect_published(&cluster, &["second"]).await;
    assert_eq!(published[0].message_id.to_string(), listed_ids[1]);
    database.run("retry --all").await.expect(0, "tries 2 rows");
    expect_published(&cluster, &["first", "second", "third"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discard_releases_the_order_key_of_a_rejected_row() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::new().await;
    let rows = r#"('invalid', 'user-7', '{"TAGS": "paid"}'), ('held', 'user-7', NULL), ('other', 'user-8', NULL)"#;
    insert_rows(&database.pool, "message_keys, order_key, properties", rows).await;
    let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    expect_published(&cluster, &["other"]).await;
    database.wait_for_states(&["1 rejected", "2 waiting"]).await;

    database.run("discard 1").await.expect(0, "Row 1 is deleted");
    expect_published(&cluster, &["other", "held"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_wait_while_the_broker_takes_no_transactions() {
    let cluster = start_cluster("rejectTransactionMessage=true\n").await;
    let database = ServiceDatabase::new().await;
    insert_rows(&database.pool, "message_keys, order_key", "('plain', NULL), ('ordered', 'user-7')").await;
    let _relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    let has_reason = |errors: &Vec<String>| errors[0].contains("rejectTransactionMessage");
    eventually("a row has the reason", async || matching(database.list("", &["last_error"]).await, has_reason)).await;
    assert_eq!(database.list("", &["state"]).await, ["waiting", "waiting"]);

    let admin = Admin::new(ClientOptions::new(cluster.name_servers())).unwrap();
    let masters = admin.masters().await.unwrap();
    let settings = [("rejectTransactionMessage".to_owned(), "false".to_owned())];
    Box::pin(admin.change_settings(&masters[0], &settings)).await.unwrap();
    expect_published(&cluster, &["plain", "ordered"]).await;
}

#[tokio::test]
async fn switch_topic_decides_whether_the_outbox_takes_order_keys() {
    const INSERT: &str =
        "INSERT INTO checkback_outbox (producer_group, topic, body, order_key) VALUES ('orders', 'PAID', '{}', 'a')";
    let database = ServiceDatabase::new().await;
    database.run("switch-topic --group orders --topic PAID --to half-messages").await.expect(0, "with half messages");
    let error = sqlx::query(INSERT).execute(&database.pool).await.unwrap_err().to_string();
    assert!(error.contains("checkback_topic_is_not_direct"), "{error}");
    database.run("switch-topic --group orders --topic PAID --to outbox").await.expect(0, "through the outbox");
    execute(&database.pool, INSERT).await;
}

#[tokio::test]
async fn command_that_cannot_apply_changes_nothing() {
    let database = ServiceDatabase::new().await;
    insert_rows(&database.pool, "order_key", "('user-7')").await;
    for (command, status, error) in [
        ("retry 1", 1, "no rejected row 1"),
        ("retry 2", 1, "no rejected row 2"),
        ("retry", 2, "required"),
        ("retry 1 --all", 2, "cannot be used with"),
        ("discard 2", 1, "no row 2"),
        ("switch-topic --topic ORDER_PAID --to outbox", 2, "--group"),
        ("switch-topic --group default --topic ORDER_PAID --to half-messages", 1, "ordered rows of this topic wait"),
    ] {
        database.run(command).await.expect(status, error);
    }
    insert_rows(&database.pool, "order_key", "('user-7')").await;
    assert_eq!(database.list("", &["seq", "state"]).await, ["1 waiting", "2 waiting"]);
    ServiceDatabase::without_tables().run("list").await.expect(1, "cannot be read");
}

#[tokio::test]
async fn command_changes_only_the_databases_that_it_names() {
    let first = ServiceDatabase::new().await;
    let second = ServiceDatabase::new().await;
    insert_row(&first.pool, "kept").await;
    insert_row(&second.pool, "discarded").await;
    let config = ConfigFile::new(&[&first.url, &second.url]);
    let list = async || run_with("list --json", "--config", &config.path).await.fields(&["database", "seq", "keys"]);
    assert_eq!(list().await, ["database-1 1 kept", "database-2 1 discarded"]);
    for (command, status, text) in [
        ("discard 1", 1, "choose one with --name"),
        ("retry 1", 1, "choose one with --name"),
        ("discard 1 --name database-3", 1, "check --name"),
        ("switch-topic --group unrelated --topic PAID --to half-messages", 1, "check --group"),
        ("discard 1 --name database-2", 0, "Row 1 is deleted"),
    ] {
        run_with(command, "--config", &config.path).await.expect(status, text);
    }
    assert_eq!(list().await, ["database-1 1 kept"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_show_the_backlog_of_every_group() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::new().await;
    let rows = "('default', 'user-7', 'rejected'), ('default', 'user-7', 'ready'), ('default', NULL, 'ready'), ('misspelt', NULL, 'ready')";
    insert_rows(&database.pool, "producer_group, order_key, state", rows).await;
    execute(&database.pool, "UPDATE checkback_outbox SET created_ms = created_ms - 90 * 60 * 1000 WHERE seq = 1").await;
    let relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    let expected = [
        r#"outbox_relayed_total{group="default"} 1"#,
        r#"outbox_waiting_rows{database="default",group="default"} 2"#,
        r#"outbox_rejected_rows{database="default",group="default"} 1"#,
        r#"outbox_has_relay{database="default",group="default"} 1"#,
        r#"outbox_waiting_rows{database="default",group="misspelt"} 1"#,
        r#"outbox_rejected_rows{database="default",group="misspelt"} 0"#,
        r#"outbox_has_relay{database="default",group="misspelt"} 0"#,
    ];
    let metrics = relay.wait_for_metrics(&expected).await;
    for (group, hours) in [("default", 1), ("misspelt", 0)] {
        let series = format!(r#"outbox_oldest_row_seconds{{database="default",group="{group}"}} "#);
        let seconds: u64 = metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap();
        assert_eq!(seconds / 3600, hours, "{metrics}");
    }
}
