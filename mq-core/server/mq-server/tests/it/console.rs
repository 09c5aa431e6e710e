//! The console as a part of `mq up` and as `mq console`: its port, its address, and the command lines of its tables.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use mq_client::{Message, Producer};
use mq_test_support::{eventually_blocking, matching};
use serde_json::{Value, json};

use crate::process::{MqProcess, TIMEOUT, run_mq_for_stderr};
use crate::wire::WireClient;

pub(crate) struct ConsoleClient(SocketAddr);

impl ConsoleClient {
    /// Finds the address in what the process has printed.
    pub(crate) fn from_process(mq: &MqProcess) -> Self {
        let url =
            mq.stdout_lines.iter().find_map(|line| line.strip_prefix("console      http://")).expect("it says where");
        Self(url.split('/').next().unwrap().parse().unwrap())
    }

    fn request(&self, request: &str, body: &str) -> (bool, Value) {
        let mut stream = TcpStream::connect(self.0).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json");
        stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        (
            response.starts_with("HTTP/1.1 200"),
            serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap(),
        )
    }

    /// Waits until a page is served and shows what is expected, and returns it.
    pub(crate) fn wait_until(&self, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        eventually_blocking(path, || {
            let (is_served, page) = self.request(&format!("GET {path}"), "");
            matching(page, |page| is_served && is_expected(page))
        })
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let (is_done, response) = self.request(&format!("POST {path}"), &body.to_string());
        assert!(is_done, "{path}: {response}");
        response
    }
}

fn up(directory: &Path, more: &[&str]) -> MqProcess {
    let conf = directory.join("broker.conf");
    std::fs::write(&conf, "brokerName=broker-a\nmappedFileSizeCommitLog=16777216\ntraceTopicEnable=true").unwrap();
    MqProcess::up(&directory.join("store"), &[&["-c", conf.to_str().unwrap()], more].concat())
}

#[test]
fn standalone_console_works_when_up_cannot_bind_its_console_port() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let mq = up(directory.path(), &["--console-port", &port]);
    assert!(
        mq.stdout_lines.iter().any(|line| line.starts_with("no console") && line.contains("--console-port")),
        "{:?}",
        mq.stdout_lines
    );
    assert_eq!(WireClient::connect(mq.broker()).send("orders", "one").queue_offset.0, 0);

    let namesrv = mq.address("name server").to_string();
    let (started, error) = run_mq_for_stderr(&["console", "-n", &namesrv, "--port", "0", "--bind", "0.0.0.0"]);
    assert!(!started && error.contains("without --insecure"), "{error}");
    let mut alone = MqProcess::start(&["console", "-n", &namesrv, "--port", "0", "--read-only"]);
    alone.wait_until_ready();
    let console = ConsoleClient::from_process(&alone);
    assert_eq!(console.wait_until("/api/topics", |_| true)["rows"][0]["name"], "orders");
    assert_eq!(console.wait_until("/api/session", |_| true)["mayChange"], false);
    assert!(alone.stop().success());
    assert!(mq.stop().success());
}

#[test]
fn the_lists_add_up_two_brokers_and_show_a_slave_with_its_master() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--console-port", "0"]);
    let namesrv = first.address("name server").to_string();
    let start = |folder: &str, role: &str| {
        let [conf, store] = [format!("{folder}.conf"), folder.into()].map(|name| directory.path().join(name));
        std::fs::write(&conf, format!("brokerName=broker-b\nmappedFileSizeCommitLog=16777216\n{role}")).unwrap();
        let [conf, store] = [&conf, &store].map(|path| path.to_str().unwrap());
        let mut mq = MqProcess::start(&["broker", "-n", &namesrv, "-c", conf, "--store", store, "--port", "0"]);
        mq.wait_until_ready();
        mq
    };
    let second = start("master", "haListenPort=0");
    let _slave = start("slave", "brokerRole=SLAVE\nbrokerId=1");
    for (mq, own) in [(&first, "a-only"), (&second, "b-only")] {
        let mut client = WireClient::connect(mq.broker());
        client.send(own, "one");
        client.send("shared", "one");
    }
    let console = ConsoleClient::from_process(&first);
    let cells = |table: &Value, columns: [&str; 2]| -> Value {
        table["rows"].as_array().unwrap().iter().map(|row| json!(columns.map(|column| &row[column]))).collect()
    };
    let nodes = json!([["broker-a", null], ["broker-b", null], ["broker-b", true]]);
    console.wait_until("/api/brokers", |brokers| cells(brokers, ["name", "inSync"]) == nodes);
    let page = console.wait_until("/api/topics?from=1", |page| page["total"] == 3);
    assert_eq!(cells(&page, ["name", "messages"]), json!([["b-only", 1], ["shared", 2]]));
    let local = json!({"key": "deleteWhen", "value": "05", "confirm": "broker-b"});
    let done = console.post("/api/brokers/broker-b/settings", &local);
    assert_eq!(done["done"].as_str().unwrap().matches("deleteWhen is 05").count(), 2, "{done}");
    let restriction = json!({"key": "brokerPermission", "value": "4", "confirm": "broker-b"});
    let done = console.post("/api/brokers/broker-b/settings", &restriction);
    assert_eq!(done["isPartial"], false, "the slave copies a restriction: {done}");
}

fn collect_commands(response: &Value, commands: &mut BTreeSet<String>) {
    match response {
        Value::Array(items) => items.iter().for_each(|item| collect_commands(item, commands)),
        Value::Object(fields) => {
            assert!(
                !fields.contains_key("rows") || fields["command"].is_string(),
                "a table has no command: {response}"
            );
            commands.extend(fields.get("command").and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|field| collect_commands(field, commands));
        }
        _ => {}
    }
}

/// Runs a line as an operator would paste it, and returns whether it succeeded and its stderr.
fn run_in_shell(line: &str) -> (bool, String) {
    let script = format!("mq() {{ \"$0\" \"$@\"; }}; {line}");
    let output =
        Command::new("sh").args(["-c", &script, env!("CARGO_BIN_EXE_mq")]).stdin(Stdio::null()).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Gives every page something to show, under names that a shell or the argument parser could misread. Returns the paths.
fn fill(console: &ConsoleClient, namesrv: &str) -> Vec<String> {
    console.post("/api/topics", &json!({"name": "-a|b", "queues": 1}));
    console.post("/api/topics", &json!({"name": "%DLQ%-g", "queues": 1}));
    console.post("/api/groups", &json!({"name": "-g"}));
    for topic in ["-a%7Cb", "%25DLQ%25-g"] {
        console.wait_until(&format!("/api/topics/{topic}"), |topic| topic["route"]["rows"][0].is_object());
    }
    console.post("/api/groups/-g/reset", &json!({"topic": "-a|b", "to": "start", "confirm": "-g"}));
    console.post("/api/topics/%25DLQ%25-g/send", &json!({"body": "dead"}));
    console.post("/api/topics/-a%7Cb/send", &json!({"body": "later", "delaySeconds": 3600}));
    let sent = console.post("/api/topics/-a%7Cb/send", &json!({"body": "now", "keys": ["it's;$x"], "trace": true}));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let producer = Producer::builder(namesrv).group("shop").send_timeout(TIMEOUT).build().await.unwrap();
        producer.send_half(Message::new("-a|b", "half").check_after(Duration::from_secs(3600))).await.unwrap();
    });
    let [id, offset_id] = ["id", "offsetId"].map(|name| sent[name].as_str().unwrap());
    let [since, until] = [-3_600_000, 3_600_000].map(|from_now_ms| mq_client::now().0 + from_now_ms);
    let paths = format!(
        "overview?threshold=0 brokers/broker-a topics topics?kind=retry topics/-a%7Cb groups groups?sort=name&system=true groups/-g \
         groups/-g/reset?topic=-a%7Cb&to={since} messages?topic=-a%7Cb messages?topic=-a%7Cb&since={since}&until={until} \
         messages?topic=-a%7Cb&broker=broker-a&queue=0&offset=0 messages?topic=-a%7Cb&key=it%27s%3B%24x \
         messages?topic=-a%7Cb&id={id} messages/{offset_id} dead-letters dead-letters/-g dead-letters/-g/errors?error=-e%20%23 \
         traces?key=it%27s%3B%24x explain?key=it%27s%3B%24x transactions?group=shop&topic=-a%7Cb&from=0 \
         transactions?state=parked transactions/broker-a/0 \
         topics/-a%7Cb/search?tags=a%7C%7Cb&property=-p%3D1&body=it%27s&since={since} audit timers producers producers?search=shop"
    );
    paths.split_whitespace().map(|path| format!("/api/{path}")).collect()
}

#[test]
fn commands_shown_by_the_console_work_in_a_shell() {
    let directory = tempfile::tempdir().unwrap();
    let mq = up(directory.path(), &["--console-port", "0"]);
    let console = ConsoleClient::from_process(&mq);
    let mut commands = BTreeSet::new();
    for path in fill(&console, &mq.address("name server").to_string()) {
        collect_commands(&console.wait_until(&path, |_| true), &mut commands);
    }
    assert!(commands.len() > 25, "{commands:#?}");
    for command in &commands {
        // The index and the traces of a new message come a moment later.
        eventually_blocking(command, || {
            let (success, error) = run_in_shell(command);
            assert!(success || !error.contains("Usage:"), "{command}: {error}");
            if success { Ok(()) } else { Err(error) }
        });
    }

    let settings = console.wait_until("/api/brokers/broker-a", |broker| broker["settings"]["rows"][0].is_object());
    let retention =
        settings["settings"]["rows"].as_array().unwrap().iter().find(|row| row["key"] == "fileReservedTime").unwrap();
    assert!(retention["meaning"].as_str().unwrap().starts_with("The broker keeps messages for this time."));
    assert_eq!(retention["change"], "atOnce");
    let id = console.wait_until("/api/transactions/broker-a/0", |_| true)["half"]["transactionId"].clone();
    for (path, body) in [
        ("brokers/broker-a/settings", json!({"key": "deleteWhen", "value": "03;04", "confirm": "broker-a"})),
        ("brokers/broker-a/clean", json!({"what": "queues", "confirm": "broker-a"})),
        ("topics", json!({"name": "-a|b", "queues": 2, "kind": "fifo", "perm": "rw"})),
        ("groups", json!({"name": "-g", "retries": 2})),
        ("groups/-g/reset", json!({"topic": "-a|b", "to": "end", "confirm": "-g"})),
        ("dead-letters/-g/resend", json!({"key": "-k", "error": "-it's #", "confirm": "-g"})),
        ("transactions/broker-a/0/resolve", json!({"verdict": "rollback", "confirm": id})),
        ("transactions/resume", json!({"broker": "broker-a", "group": "-s", "confirm": "-s"})),
        ("groups/-g/delete", json!({"confirm": "-g"})),
        ("topics/-a%7Cb/delete", json!({"confirm": "-a|b"})),
    ] {
        let done = console.post(&format!("/api/{path}"), &body);
        // The command may fail because the change is done or needs a confirmation, but its arguments must parse.
        let (_, error) = run_in_shell(done["command"].as_str().unwrap());
        assert!(!error.contains("--help") && !error.contains("not found"), "{done}: {error}");
    }
    assert!(mq.stop().success());
}
