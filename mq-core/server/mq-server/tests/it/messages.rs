//! `mq admin message`: where a body comes from, and how long an offset id is valid.

use serde_json::{Value, json};

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq_with_input};

fn cli_of(mq: &MqProcess) -> AdminCli {
    AdminCli { name_server: mq.address("name server").to_string() }
}

/// Fetches the message whose receipt is the first row of `sent`.
fn body_of(cli: &AdminCli, sent: &Value) -> Value {
    cli.json(&format!("message get {}", sent[0]["offset_id"].as_str().unwrap()))["body"].clone()
}

#[test]
fn body_is_read_unchanged_from_a_file_or_standard_input() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(&directory.path().join("store"), &[]);
    let cli = cli_of(&mq);
    cli.json("topic create orders");
    let file = directory.path().join("body");
    std::fs::write(&file, "from a\nfile").unwrap();
    let sent = cli.json(&format!("message send orders --body-file {}", file.display()));
    assert_eq!(body_of(&cli, &sent), json!("from a\nfile"));
    let send = ["admin", "-n", &cli.name_server, "--json", "message", "send", "orders", "-"];
    let (success, sent, error) = run_mq_with_input(&send, "piped");
    assert!(success, "{error}");
    assert_eq!(body_of(&cli, &serde_json::from_str(&sent).unwrap()), json!("piped\n"));
    assert!(cli.expect_error("message send orders --body-file /dev/zero").contains("it has more than"));
    assert!(mq.stop().success());
}

#[test]
fn offset_id_finds_its_message_after_the_broker_has_changed_its_address() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &["--bind", "127.0.0.2"]);
    cli_of(&mq).json("topic create orders");
    let sent = cli_of(&mq).json("message send orders before");
    assert!(mq.stop().success());
    let mq = MqProcess::up(directory.path(), &[]);
    assert_eq!(body_of(&cli_of(&mq), &sent), json!("before"));
    assert!(mq.stop().success());
}
