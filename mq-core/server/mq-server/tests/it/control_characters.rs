//! Text from clients neither controls the terminal nor forges a line.

use mq_protocol::body::{self, ConsumerData, HeartbeatData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq};
use crate::wire::WireClient;

/// Clears the screen in two ways, and begins a line. It has no blank, so it is one key and one argument.
const FOREIGN: &str = "a\u{1b}[2J\u{9b}2J\r\nFORGED";

/// Returns a broker with one message whose key, tag, property and body are [`FOREIGN`], and the message's offset id.
fn with_foreign_message(store: &std::path::Path) -> (MqProcess, AdminCli, String) {
    let mq = MqProcess::up(store, &[]);
    let cli = AdminCli { name_server: mq.address("name server").to_string() };
    cli.json("topic create orders");
    let sent =
        cli.json(&format!("message send orders {FOREIGN} --key {FOREIGN} --tags {FOREIGN} --property p={FOREIGN}"));
    cli.wait_for_json(&format!("message query orders {FOREIGN}"));
    (mq, cli, sent[0]["offset_id"].as_str().unwrap().to_owned())
}

fn assert_shown_as_text(what: &str, output: &str) {
    assert!(output.contains("FORGED"), "{what} does not show the text: {output:?}");
    assert!(!output.contains(|character: char| character.is_control() && character != '\n'), "{what}: {output:?}");
    assert!(!output.lines().any(|line| line.starts_with("FORGED")), "{what}: {output:?}");
}

#[test]
fn commands_print_control_characters_as_text() {
    let directory = tempfile::tempdir().unwrap();
    let (mq, cli, id) = with_foreign_message(directory.path());
    let consumer = ConsumerData {
        group_name: "packers".into(),
        subscription_data_set: vec![Subscription::tags("orders", "*", 1)],
        ..ConsumerData::default()
    };
    let data =
        HeartbeatData { client_id: FOREIGN.into(), consumer_data_set: vec![consumer], ..HeartbeatData::default() };
    let mut client = WireClient::connect(mq.broker());
    let joined = client.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data)));
    assert_eq!(joined.code, response::SUCCESS);
    cli.wait_until("group clients packers", |rows| rows.as_array().is_some_and(|rows| !rows.is_empty()));
    for command in [
        "admin message read orders".to_owned(),
        "admin message read orders --from start --count 1 --watch".to_owned(),
        format!("admin message get {id}"),
        format!("admin message query orders {FOREIGN}"),
        "admin group clients packers".to_owned(),
        // A remark, and two errors.
        format!("admin kv put names {FOREIGN} value"),
        format!("admin message query orders unknown-{FOREIGN}"),
        format!("explain unknown-{FOREIGN}"),
    ] {
        let arguments: Vec<&str> = command.split(' ').chain(["--namesrv", cli.name_server.as_str()]).collect();
        let (_, output, error) = run_mq(&arguments);
        assert_shown_as_text(&command.escape_debug().to_string(), &format!("{output}{error}"));
    }
    assert!(mq.stop().success());
}

#[test]
fn json_keeps_control_characters() {
    let directory = tempfile::tempdir().unwrap();
    let (mq, cli, id) = with_foreign_message(directory.path());
    let message = cli.json(&format!("message get {id}"));
    for field in [&message["body"], &message["keys"], &message["tags"], &message["properties"]["p"]] {
        assert_eq!(field.as_str(), Some(FOREIGN));
    }
    assert!(mq.stop().success());
}

#[test]
fn text_log_has_control_characters_as_text() {
    let directory = tempfile::tempdir().unwrap();
    let [conf, store, log] = ["broker.conf", "store", "log"].map(|name| directory.path().join(name));
    // The broker warns of this unknown key.
    std::fs::write(&conf, r"a\u001b[2J\r\nFORGED=1").unwrap();
    let [conf, store] = [&conf, &store].map(|path| path.to_str().unwrap());
    let arguments = ["up", "-c", conf, "--store", store, "--port", "0", "--namesrv-port", "0"];
    assert!(MqProcess::ready_with_stderr(&arguments, &log).stop().success());
    assert_shown_as_text("the log", &std::fs::read_to_string(log).unwrap());
}
