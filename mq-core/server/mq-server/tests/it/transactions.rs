//! `mq admin txn` against a running broker: listing, checking, resolving and resuming, and the audit log of these actions.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientError, ClientOptions, HalfReceipt, Message, Producer, TransactionCheck, Verdict};
use mq_protocol::body::{TxnResumeAllRequest, TxnResumeAllResult};
use mq_protocol::transaction::{TxnActor, TxnEventKind};
use mq_test_support::{eventually_blocking, matching};
use serde_json::{Value, json};

use crate::process::{MqProcess, TIMEOUT, run_mq, run_mq_with_input};

const GROUP: &str = "order-service";
/// Longer than any test takes.
const ONE_HOUR: Duration = Duration::from_secs(3600);

struct TxnFixture {
    mq: MqProcess,
    namesrv: String,
    http: SocketAddr,
    runtime: tokio::runtime::Runtime,
    producer: Option<Producer>,
}

impl TxnFixture {
    /// Starts a broker that parks after two checks, and a producer whose checker always returns `Unknown`.
    fn start(directory: &Path, check_interval: Duration) -> Self {
        let conf = directory.join("broker.conf");
        let settings = format!(
            "metricsExporterType=PROM\nmetricsPromExporterPort=0\ntransactionTimeOut=100\n\
             transactionCheckInterval={}\ntransactionCheckMax=2\n",
            check_interval.as_millis()
        );
        std::fs::write(&conf, settings).expect("written");
        let mq = MqProcess::up(&directory.join("store"), &["-c", conf.to_str().expect("plain")]);
        let namesrv = mq.address("name server").to_string();
        let url =
            mq.stdout_lines.iter().find_map(|line| line.strip_prefix("metrics      http://")).expect("it says where");
        let http = url.trim_end_matches("/metrics").parse().expect("an address");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let producer = runtime.block_on(async {
            let producer =
                Producer::builder(&namesrv).group(GROUP).checker(async |_: TransactionCheck| Verdict::Unknown);
            producer.build().await.expect("valid")
        });
        Self { mq, namesrv, http, runtime, producer: Some(producer) }
    }

    /// Sends a half message. With `delays_check`, it is not checked until an operator requests that.
    fn half(&self, key: &str, delays_check: bool) -> HalfReceipt {
        let message = Message::new("ORDER_PAID", "{}").key(key);
        let message = if delays_check { message.check_after(ONE_HOUR) } else { message };
        self.runtime.block_on(self.producer.as_ref().expect("there").send_half(message)).expect("stored")
    }

    fn run(&self, words: &str) -> (bool, String, String) {
        run_mq(&self.arguments(words))
    }

    /// Runs the command and types `line` at its prompt.
    fn run_and_type(&self, words: &str, line: &str) -> (bool, String, String) {
        run_mq_with_input(&self.arguments(words), line)
    }

    fn arguments<'a>(&'a self, words: &'a str) -> Vec<&'a str> {
        let mut arguments = vec!["admin", "--namesrv", &self.namesrv, "--json", "txn"];
        arguments.extend(words.split(' '));
        arguments
    }

    fn json(&self, words: &str) -> Value {
        let (success, output, error) = self.run(words);
        assert!(success, "mq admin txn {words}: {error}");
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("mq admin txn {words}: {error}: {output}"))
    }

    /// Returns the rows of the only broker.
    fn rows(&self, words: &str) -> Value {
        self.json(words)[0]["rows"].clone()
    }

    fn expect_error(&self, words: &str) -> String {
        let (success, output, error) = self.run(words);
        assert!(!success, "mq admin txn {words}: {output}");
        error
    }

    fn wait_until(&self, words: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        eventually_blocking(format!("mq admin txn {words}"), || matching(self.json(words), &is_expected))
    }

    /// Sends a request to the metrics port.
    fn http_status(&self, request: &str, body: &str) -> u16 {
        let mut stream = TcpStream::connect(self.http).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        let headers = format!("Host: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        // One write, because a server that ignores the body may respond and close before a second write.
        stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
    }

    /// Sends request 7007.
    fn resume_page(&self, confirm: &str, limit: usize) -> Result<TxnResumeAllResult, ClientError> {
        self.runtime.block_on(async {
            let admin = Admin::new(ClientOptions::new(self.namesrv.clone())).expect("valid");
            let master = admin.masters().await?.remove(0);
            let action = TxnResumeAllRequest {
                confirm: confirm.into(),
                limit,
                by: "alice".into(),
                ..TxnResumeAllRequest::default()
            };
            admin.resume_transactions(&master, &action).await
        })
    }
}

fn history_text(shown: &Value) -> String {
    let line = |event: &Value| {
        let by: TxnActor = serde_json::from_value(event["by"].clone()).expect("an actor");
        let kind: TxnEventKind = serde_json::from_value(event["kind"].clone()).expect("a kind");
        format!("{by}: {kind}")
    };
    shown["history"].as_array().expect("events").iter().map(line).collect::<Vec<_>>().join("\n")
}

fn audit(directory: &Path) -> Vec<(String, String, String)> {
    let text = std::fs::read_to_string(directory.join("store/checkback/audit.jsonl")).expect("it is there");
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let text = |line: &Value, field: &str| line[field].as_str().expect("text").to_owned();
    lines.map(|line| (text(&line, "action"), text(&line, "transaction"), text(&line, "outcome"))).collect()
}

#[test]
fn manual_check_and_resolve_are_audited() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut fixture = TxnFixture::start(directory.path(), ONE_HOUR);
    let half = fixture.half("order-1", true);
    let id = half.message_id.to_string();
    let number = half.half_offset.0;
    let list = fixture.rows("list");
    let row = &list[0];
    assert_eq!((&row["half"], &row["state"], &row["transactionId"]), (&json!(number), &json!("open"), &json!(id)));
    assert_eq!((&row["group"], &row["topic"], &row["keys"]), (&json!(GROUP), &json!("ORDER_PAID"), &json!("order-1")));
    assert_eq!((&row["checks"], &row["maxChecks"]), (&json!(0), &json!(2)));
    assert!(row["client"].is_string() && row["nextCheckAt"].is_string() && row["storedAt"].is_string(), "{row}");
    assert_eq!(fixture.rows("list --group others"), json!([]));
    assert_eq!(fixture.rows("list --topic ORDER_PAID --group order-service --limit 1")[0]["half"], json!(number));

    let output = fixture.json(&format!("check {number}"));
    assert!(output["done"].as_str().is_some_and(|output| output.contains("is checked now")), "{output}");
    let shown =
        fixture.wait_until(&format!("show {number}"), |shown| history_text(shown).contains("sent verdict unknown"));
    assert_eq!((&shown["half"]["checks"], &shown["members"]), (&json!(1), &json!([number])));
    let history = history_text(&shown);
    assert!(history.contains("requested a check") && history.contains("was sent check 1"), "{history}");

    let output = fixture.expect_error(&format!("resume {number}"));
    assert!(
        output.contains("half message 0 is open, and only parked half messages can be resumed")
            && !output.contains("to continue"),
        "{output}"
    );
    assert!(
        fixture
            .expect_error(&format!("resolve {number} commit"))
            .contains("was not typed (--confirm skips the question)")
    );
    let mismatch = fixture.expect_error(&format!("resolve {number} commit --confirm another"));
    assert!(mismatch.contains(&id) && mismatch.contains("nothing was done"), "{mismatch}");
    let done = fixture.json(&format!("resolve {number} commit --confirm {id}"));
    assert_eq!(done, json!({"done": format!("transaction {id} is committed")}));
    let again = fixture.json(&format!("resolve {number} commit --confirm {id}"));
    assert!(again["done"].as_str().is_some_and(|output| output.contains("before; nothing changed")), "{again}");
    assert!(fixture.expect_error(&format!("resolve {number} rollback --confirm {id}")).contains("already committed"));
    for action in ["resolve 0 rollback", "resolve 0 commit", "resume 0"] {
        let output = fixture.expect_error(action);
        assert!(
            output.contains("half message 0 is already committed") && !output.contains("to continue"),
            "{action}: {output}"
        );
    }
    let shown = fixture.json(&format!("show {number}"));
    assert_eq!((&shown["half"]["state"], &shown["half"]["checks"]), (&json!("committed"), &json!(1)));
    assert!(shown["half"]["client"].is_null() && shown["half"]["bornHost"].is_string(), "{shown}");
    assert!(history_text(&shown).contains("operator "), "{shown}");
    assert!(fixture.expect_error("show 99").contains("no half message 99"));
    assert_eq!(fixture.rows("list"), json!([]));

    let lines = audit(directory.path());
    let actions: Vec<&str> = lines.iter().map(|(action, ..)| action.as_str()).collect();
    assert_eq!(
        actions,
        [
            "check",
            "check",
            "resolve commit",
            "resolve commit",
            "resolve commit",
            "resolve commit",
            "resolve commit",
            "resolve commit",
            "resolve rollback",
            "resolve rollback"
        ]
    );
    assert!(lines.iter().all(|(_, transaction, _)| *transaction == id), "{lines:?}");
    assert!(
        lines[3].2.starts_with("rejected: that half message belongs to transaction"),
        "a confirmation that failed: {lines:?}"
    );
    assert!(lines[4].2 == "requested" && lines[5].2.ends_with("is committed"), "{lines:?}");
    assert!(lines[9].2.starts_with("rejected: "), "{lines:?}");
    let number = fixture.half("order-5", true).half_offset.0;
    let producer = fixture.producer.take().expect("there");
    fixture.runtime.block_on(producer.close());
    let output = fixture.expect_error(&format!("check {number} --by alice"));
    assert!(output.contains("no client of producer group order-service is connected"), "{output}");
    let text = std::fs::read_to_string(directory.path().join("store/checkback/audit.jsonl")).expect("it is there");
    assert!(text.lines().last().is_some_and(|line| line.contains(r#""by":"alice (127.0.0.1:"#)), "{text}");
    assert!(fixture.mq.stop().success());
}

#[test]
fn resolve_succeeds_only_when_the_prompt_gets_the_right_id() {
    let directory = tempfile::tempdir().expect("a directory");
    let fixture = TxnFixture::start(directory.path(), ONE_HOUR);
    let half = fixture.half("order-6", true);
    let (id, action) = (half.message_id.to_string(), format!("resolve {} rollback", half.half_offset.0));
    let (done, _, output) = fixture.run_and_type(&action, "");
    assert!(!done && output.contains("was not typed"), "{output}");
    assert!(!directory.path().join("store/checkback/audit.jsonl").exists(), "nothing was tried");
    let (done, _, output) = fixture.run_and_type(&action, "wrong");
    assert!(!done && output.contains(&id) && output.contains("nothing was done"), "{output}");
    let lines = audit(directory.path());
    assert!(lines.len() == 2 && lines[1].2.contains(r#"not to "wrong""#), "{lines:?}");
    assert_eq!(fixture.rows("list")[0]["state"], "open");
    let (done, output, error) = fixture.run_and_type(&action, &id);
    assert!(done && output.contains("is rolled back"), "{output} {error}");
    assert!(fixture.mq.stop().success());
}

#[test]
fn parked_half_message_is_checked_again_when_resumed() {
    let directory = tempfile::tempdir().expect("a directory");
    let fixture = TxnFixture::start(directory.path(), Duration::from_millis(200));
    let id = fixture.half("order-2", false).message_id.to_string();
    let parked = fixture.wait_until("list --parked", |list| !list[0]["rows"][0].is_null());
    let row = &parked[0]["rows"][0];
    assert_eq!((&row["transactionId"], &row["state"], &row["half"]), (&json!(id), &json!("parked"), &json!(0)));
    assert_eq!((&row["parked"], &row["checks"], &row["maxChecks"]), (&json!(0), &json!(2), &json!(2)));
    assert!(row["group"] == GROUP && row["client"].as_str().is_some_and(|client| client.contains('@')), "{row}");
    for number in ["0", "p0"] {
        let shown = fixture.json(&format!("show {number}"));
        assert_eq!((&shown["half"]["parked"], &shown["half"]["state"]), (&json!(0), &json!("parked")));
        let history = history_text(&shown);
        assert!(history.contains("was sent check 2") && history.contains("sent verdict unknown"), "{history}");
    }
    assert!(fixture.expect_error("resume p0 --confirm another").contains("nothing was done"));
    assert!(fixture.expect_error("resume p7 --confirm x").contains("no half message p7"));
    assert!(fixture.expect_error("check p0").contains("resume it"));
    let output = fixture.json(&format!("resume p0 --confirm {id}"));
    assert!(
        output["done"].as_str().is_some_and(|output| output.contains("is checked again, as half message 1")),
        "{output}"
    );
    // It is parked again, as another copy, because the producer still does not know.
    let parked =
        fixture.wait_until("list --parked", |list| list[0]["rows"].as_array().is_some_and(|rows| rows.len() == 2));
    let parked = &parked[0]["rows"];
    assert_eq!((&parked[0]["state"], &parked[1]["parked"]), (&json!("resumed"), &json!(1)));
    let again = fixture.expect_error(&format!("resume p0 --confirm {id}"));
    assert!(again.contains("p0 was resumed before"), "{again}");
    for action in ["resume p0", "resolve p0 commit"] {
        let output = fixture.expect_error(action);
        assert!(
            output.contains("half message p0 is already resumed") && !output.contains("to continue"),
            "{action}: {output}"
        );
    }
    // The half message's own number stands for its copy.
    let done = fixture.json(&format!("resolve 1 commit --confirm {id}"));
    assert_eq!(done, json!({"done": format!("transaction {id} is committed")}));
    let again = fixture.expect_error(&format!("resolve p1 commit --confirm {id}"));
    assert!(again.contains("p1 is committed by now"), "{again}");
    let lines = audit(directory.path());
    let actions: Vec<&str> = lines.iter().map(|(action, ..)| action.as_str()).collect();
    let (resume, commit) = ("resume", "resolve commit");
    assert_eq!(actions, [resume, resume, resume, resume, resume, resume, commit, commit, commit, commit]);
    assert!(lines.iter().all(|(_, transaction, _)| *transaction == id), "{lines:?}");
    let namesrv = fixture.namesrv.clone();
    let found = fixture.runtime.block_on(async {
        let admin = Admin::new(ClientOptions::new(namesrv)).expect("valid");
        admin.messages_by_key("ORDER_PAID", "order-2", false).await.expect("a response").len()
    });
    assert_eq!(found, 1, "it is visible once");
    assert!(fixture.mq.stop().success());
}

#[test]
fn resume_all_takes_one_confirmation_and_audits_each_half_message() {
    let directory = tempfile::tempdir().expect("a directory");
    let fixture = TxnFixture::start(directory.path(), Duration::from_millis(200));
    let waiting = |wanted: usize| {
        let waits = |row: &Value| row["state"] == "parked" && row["group"] == GROUP;
        let count =
            |list: &Value| list[0]["rows"].as_array().map_or(0, |rows| rows.iter().filter(|row| waits(row)).count());
        fixture.wait_until("list --parked", |list| count(list) == wanted);
    };
    for number in 0..5 {
        fixture.half(&format!("order-{number}"), false);
    }
    waiting(5);
    assert!(fixture.expect_error("resume --all").contains("5 was not typed"));
    assert!(fixture.expect_error("resume --all --confirm 4").contains("5 half messages are parked"));
    assert!(fixture.expect_error("resume p0 --all --confirm 5").contains("cannot be used with"));
    assert_eq!(fixture.json("resume --all --group others"), json!({"done": "no half message is parked"}));
    assert_eq!(fixture.json("resume --all --topic OTHERS"), json!({"done": "no half message is parked"}));
    for (confirm, limit, why) in [
        ("4", 100, "5 parked half messages wait there, not \"4\""),
        ("5", 2, "2 parked half messages wait there, not \"5\""),
    ] {
        let error = fixture.resume_page(confirm, limit).expect_err("a wrong number").to_string();
        assert!(error.contains(why), "{error}");
    }
    waiting(5);
    // A page of one, as a console does it, or somebody who was interrupted; then the rest.
    let page = fixture.resume_page("1", 1).expect("resumed");
    assert_eq!((page.resumed, page.next, &*page.done), (1, Some(1), "1 half message is checked again"));
    let resumed = |text: &str| {
        let actions = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        let mut copies: Vec<u64> = actions
            .filter(|line| {
                line["action"] == "resume" && line["outcome"].as_str().is_some_and(|it| it.contains("as half"))
            })
            .map(|line| line["parked"].as_u64().expect("a copy"))
            .collect();
        copies.sort_unstable();
        copies
    };
    let path = directory.path().join("store/checkback/audit.jsonl");
    let text = std::fs::read_to_string(&path).expect("it is there");
    assert_eq!(resumed(&text), [0]);
    assert!(text.contains(r#""action":"resume all""#) && text.contains("wait there, not"), "the rejections: {text}");
    // The first one is parked again.
    waiting(5);
    assert_eq!(
        fixture.json("resume --all --confirm 5 --group order-service"),
        json!({"done": "5 half messages are checked again"})
    );
    assert_eq!(resumed(&std::fs::read_to_string(path).expect("it is there")), [0, 1, 2, 3, 4, 5]);
    assert!(fixture.mq.stop().success());
}

#[test]
fn the_metrics_port_has_no_transaction_api() {
    let directory = tempfile::tempdir().expect("a directory");
    let fixture = TxnFixture::start(directory.path(), ONE_HOUR);
    let half = fixture.half("order-3", true);
    let action = json!({"half": half.half_offset.0, "confirm": half.message_id.to_string(), "verdict": "commit"});
    assert_eq!(fixture.http_status("GET /api/txn", ""), 404);
    assert_eq!(fixture.http_status("POST /api/txn/resolve", &action.to_string()), 404);
    assert_eq!(fixture.rows("list")[0]["state"], "open");
    assert!(fixture.mq.stop().success());
}

#[test]
fn list_finds_a_match_behind_more_half_messages_than_one_request_scans() {
    const SENDERS: usize = 100;
    const OTHERS: usize = 20_100;
    let directory = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(directory.path(), &[]);
    let namesrv = mq.address("name server").to_string();
    let send = async |group: &str, topic: &'static str, count: usize| {
        let producer = Producer::builder(&namesrv).group(group).send_timeout(TIMEOUT);
        let producer = producer.checker(async |_: TransactionCheck| Verdict::Unknown).build().await.expect("valid");
        let mut senders = tokio::task::JoinSet::new();
        for sender in 0..SENDERS {
            let producer = producer.clone();
            senders.spawn(async move {
                for _ in (sender..count).step_by(SENDERS) {
                    producer.send_half(Message::new(topic, "{}").check_after(ONE_HOUR)).await.expect("stored");
                }
            });
        }
        senders.join_all().await;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(send("others", "OTHER", OTHERS));
    runtime.block_on(send(GROUP, "ORDER_PAID", 3));

    let list = ["admin", "--namesrv", &namesrv, "--json", "txn", "list", "--group", GROUP, "--limit", "2"];
    let (success, output, error) = run_mq(&list);
    assert!(success, "{error}");
    let pages: Value = serde_json::from_str(&output).expect("JSON");
    let rows = pages[0]["rows"].as_array().expect("rows");
    assert_eq!(rows.iter().map(|row| &row["group"]).collect::<Vec<_>>(), [GROUP; 2], "{pages}");
    assert_eq!(pages[0]["next"], rows[1]["half"].as_u64().expect("a number") + 1, "{pages}");
}
