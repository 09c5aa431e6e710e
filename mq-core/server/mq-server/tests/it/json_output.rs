//! `--json`: each command prints one document, in which numbers are numbers and times follow RFC 3339.

use mq_client::{Message, Producer, TransactionCheck, Verdict};
use serde_json::{Number, Value};

use crate::process::run_mq;
use crate::security::Operator;

/// Commands that ask the running broker.
const ONLINE_COMMANDS: &[&str] = &[
    "admin broker config",
    "admin broker health",
    "admin broker status",
    "admin broker timers",
    "admin cluster list",
    "admin cluster status",
    "admin group clients packers",
    "admin group dead",
    "admin group dead packers",
    "admin group lag --all",
    "admin group list",
    "admin group progress packers",
    "admin group rate sleepers",
    "admin group show packers",
    "admin kv list shop",
    "admin lite list",
    "admin message dead packers",
    "admin message query orders order-1",
    "admin message read orders",
    "admin namesrv config",
    "admin offset reset packers orders --to start",
    "admin producer list",
    "admin topic entries orders --queue 0",
    "admin topic list --all",
    "admin topic rates",
    "admin topic route orders",
    "admin topic status orders",
    "admin txn audit",
    "admin txn list",
    "admin txn show 0",
    "explain order-1",
    "tier status",
];

/// Commands that work on files.
const OFFLINE_COMMANDS: &[&str] = &[
    "store verify --store @store",
    "store rebuild --store @store",
    "user add shop --store @store",
    "user quota shop --connections 5 --store @store",
    "user list --store @store",
    "acl allow shop Pub,Sub Topic:orders --store @store",
    "acl list --store @store",
    "acl explain shop Pub Topic:orders --store @store",
    "cert ca --dir @certs",
    "cert node one 127.0.0.1 --dir @certs",
];

fn is_time_field(name: &str) -> bool {
    let names = ["at", "due", "until", "stored", "last_stored", "last_consumed", "last_seen", "oldest", "newest"];
    names.contains(&name) || ["At", "_until", "_since"].iter().any(|suffix| name.ends_with(suffix))
}

fn assert_is_typed(command: &str, field: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Array(elements) => elements.iter().for_each(|element| assert_is_typed(command, field, element)),
        Value::Object(fields) => fields.iter().for_each(|(name, value)| assert_is_typed(command, name, value)),
        _ if is_time_field(field) => {
            // The parser also accepts a blank instead of the T.
            let is_time = |text: &str| text.contains('T') && text.parse::<jiff::Timestamp>().is_ok();
            assert!(value.as_str().is_some_and(is_time), "mq {command}: {field} is no time of RFC 3339: {value}");
        }
        Value::String(text) => {
            let is_number = serde_json::from_str::<Number>(text).is_ok();
            assert!(!is_number && text != "true" && text != "false", "mq {command}: {field} is the string {value}");
        }
        _ => {}
    }
}

fn assert_is_typed_document(command: &str, stdout: &str) {
    let document: Value =
        serde_json::from_str(stdout).unwrap_or_else(|error| panic!("mq {command}: {error}: {stdout}"));
    assert_is_typed(command, "", &document);
}

#[test]
fn each_command_prints_one_typed_document() {
    let operator = Operator::new();
    let mq = operator.up("--set brokerName=broker-a");
    let namesrv = mq.address("name server").to_string();
    for command in [
        "topic create orders --queues 1",
        "group create packers",
        "group create sleepers",
        "group pause sleepers --until 1h",
        "message send orders now --key order-1",
        "message send orders later --key order-1 --delay 1h",
    ] {
        operator.eventually_succeed(&format!("admin {command} -n {namesrv}"));
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let producer = runtime.block_on(async {
        let builder = Producer::builder(&namesrv).group("shop").checker(async |_: TransactionCheck| Verdict::Unknown);
        let producer = builder.build().await.unwrap();
        producer.send_half(Message::new("orders", "open").key("order-1")).await.unwrap();
        producer
    });

    for command in ONLINE_COMMANDS {
        assert_is_typed_document(command, &operator.eventually_succeed(&format!("{command} -n {namesrv} --json")));
    }
    runtime.block_on(producer.close());
    assert!(mq.stop().success());
    for command in OFFLINE_COMMANDS {
        assert_is_typed_document(command, &operator.succeed(&format!("--json {command}")));
    }
}

#[test]
fn command_without_data_rejects_json() {
    for (arguments, expected) in [
        (&["up", "--json"][..], "--log-format json"),
        (&["completions", "bash", "--json"][..], "prints no data"),
        (&["--json", "probe", "live"][..], "prints no data"),
    ] {
        let (success, output, error) = run_mq(arguments);
        assert!(!success && output.is_empty() && error.contains(expected), "{arguments:?}: {error}");
    }
}
