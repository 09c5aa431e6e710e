//! `mq admin` against a running broker: every subcommand once, with JSON output.

use std::collections::BTreeSet;
use std::path::Path;

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, SendReceipt, TRACE_TOPIC};
use mq_test_support::{eventually_blocking, matching};
use serde_json::{Value, json};

use crate::process::{MqProcess, render_at_width, run_mq};

/// Runs `mq admin` against one cluster.
pub(crate) struct AdminCli {
    pub(crate) name_server: String,
}

impl AdminCli {
    pub(crate) fn json(&self, words: &str) -> Value {
        let (success, output, error) = self.run(words);
        assert!(success, "mq admin {words}: {error}");
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("mq admin {words}: {error}: {output}"))
    }

    pub(crate) fn expect_error(&self, words: &str) -> String {
        let (success, output, error) = self.run(words);
        assert!(!success, "mq admin {words}: {output}");
        error
    }

    pub(crate) fn run(&self, words: &str) -> (bool, String, String) {
        let mut arguments = vec!["admin", "--namesrv", &self.name_server, "--json"];
        arguments.extend(words.split(' '));
        run_mq(&arguments)
    }

    /// Repeats the command until it succeeds, because the index lags behind the log.
    pub(crate) fn wait_for_json(&self, words: &str) -> Value {
        eventually_blocking(format!("mq admin {words} finds something"), || self.run(words).0);
        self.json(words)
    }

    /// Repeats the command until its output is as expected.
    pub(crate) fn wait_until(&self, words: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        eventually_blocking(format!("mq admin {words}"), || matching(self.json(words), &is_expected))
    }
}

fn column(response: &Value, name: &str) -> Vec<Value> {
    response.as_array().expect("rows").iter().map(|row| row[name].clone()).collect()
}

#[test]
fn admin_shows_and_changes_topics_groups_offsets_messages_and_settings() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut mq = MqProcess::up(directory.path(), &[]);
    mq.wait_until_ready();
    let cli = AdminCli { name_server: mq.address("name server").to_string() };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");

    topics(&cli);
    let receipts = runtime.block_on(send(&cli.name_server));
    messages(&cli, &receipts);
    groups(&cli, &runtime);
    rate_and_pause(&cli);
    brokers(&cli);
    keys(&cli);
    manual_operations(&cli, directory.path());
    let unconfirmed = cli.expect_error("topic delete orders");
    assert!(unconfirmed.contains("orders was not typed"), "{unconfirmed}");
    assert_eq!(cli.json("topic delete orders --yes"), json!({"done": "topic orders is deleted"}));
    assert_eq!(cli.json("topic delete orders --yes"), json!({"done": "topic orders was not there"}));
    assert_eq!(cli.json("topic list"), json!([]));
    tail(&cli, directory.path());
    invalid_commands(&cli, &mq);
    assert!(mq.stop().success());
}

/// Every message is shown once, as it comes, also of a topic that did not exist yet; Ctrl-C ends it.
fn tail(cli: &AdminCli, directory: &Path) {
    let watch = ["admin", "--namesrv", &cli.name_server, "--json", "message", "read", "news", "--watch"];
    let mut all_watching = [&[][..], &["--from", "end"]].map(|from| {
        let errors = directory.join("watching");
        let watching = MqProcess::start_with_stderr(&[&watch[..], from].concat(), &errors);
        eventually_blocking("it watches", || {
            std::fs::read_to_string(&errors).expect("text").contains("news does not exist yet")
        });
        (watching, BTreeSet::new())
    });
    for count in [40, 1, 3] {
        cli.json(&format!("message send news item --count {count}"));
        for (watching, seen) in &mut all_watching {
            for _ in 0..count {
                let line = watching.line();
                assert!(seen.insert(unique_key(&line)), "{line} came twice");
            }
        }
    }
    let [(watching, mut seen), _] = all_watching;
    let mut again = MqProcess::start(&[&watch[..], &["--from", "start", "--count", "44"]].concat());
    assert_eq!((0..44).filter(|_| seen.remove(&unique_key(&again.line()))).count(), 44, "from a given start");
    watching.stop();
    let error = cli.expect_error("message read news --until 1h --watch");
    assert!(error.contains("--watch has no end"), "{error}");
    cli.json("topic delete news --yes");
}

fn unique_key(line: &str) -> String {
    serde_json::from_str::<Value>(line).expect("an object on a line")["unique_key"].to_string()
}

/// The overview commands fit a terminal, and hide the brokers' own groups by default.
fn overviews_fit_the_terminal(cli: &AdminCli) {
    for command in [
        "cluster list",
        "broker health",
        "group list",
        "group lag --all",
        "group progress packers",
        "group clients packers",
        "group dead",
        "group dead packers",
        "message dead packers",
        "message read orders",
        "message query orders no-3",
        "topic status orders",
        "topic route orders",
        "producer list",
        "txn list",
        "broker config",
    ] {
        for columns in [80, 120] {
            let words: Vec<&str> =
                ["admin", "--namesrv", &cli.name_server].into_iter().chain(command.split(' ')).collect();
            let shown = render_at_width(columns, &words);
            let widest = shown.lines().map(|line| line.chars().count()).max().unwrap_or_default();
            assert!(!shown.is_empty() && widest <= columns, "mq admin {command}, {columns} columns:\n{shown}");
        }
    }
    let groups = |words: &str| column(&cli.json(words), "group");
    for (own, all) in [("group list", "group list --all"), ("group lag", "group lag --all")] {
        assert!(groups(own).iter().all(|group| !group.to_string().contains("CID_")), "{own}");
        assert!(groups(all).len() > groups(own).len(), "{all}");
    }
}

/// A command that does nothing says why.
fn invalid_commands(cli: &AdminCli, mq: &MqProcess) {
    for command in [
        "topic create orders",
        "topic order orders --delete",
        "group delete packers --yes",
        "offset skip packers orders --apply",
        "message send orders x",
        "message resend packers --key x",
        "message dismiss packers --yes",
        "message redeliver packers x",
        "kv put shop colour red",
        "broker set fileReservedTime=1",
        "namesrv set orderMessageEnable=true",
        "txn resume 1",
    ] {
        let error = cli.expect_error(&format!("{command} --watch 1"));
        assert!(
            error.contains("cannot repeat a command that changes something: nothing was done"),
            "{command}: {error}"
        );
    }
    assert_eq!(cli.json("topic list"), json!([]));
    let broker = mq.broker().to_string();
    let (success, _, output) = run_mq(&["admin", "--namesrv", &broker, "topic", "list"]);
    assert!(!success && output.contains(&format!("{broker} is not a name server")), "{output}");
    let error = cli.expect_error("group progress strangers");
    assert!(error.contains("no broker knows group strangers"), "{error}");
    cli.json("group create newcomers");
    let (success, output, _) = run_mq(&["admin", "--namesrv", &cli.name_server, "group", "progress", "newcomers"]);
    assert!(success && output.contains("has committed nothing yet; 0 of its clients online"), "{output}");
}

fn topics(cli: &AdminCli) {
    cli.json("topic create orders --queues 2");
    let listed = cli.json("topic list");
    assert_eq!(column(&listed, "topic"), [json!("orders")]);
    assert_eq!(
        [&listed[0]["queues"], &listed[0]["perm"], &listed[0]["messages"]],
        [&json!(2), &json!("rw"), &json!(0)]
    );
    assert!(column(&cli.json("topic list --all"), "topic").contains(&"TBW102".into()));
    let route = cli.json("topic route orders");
    assert_eq!((column(&route, "perm"), column(&route, "read_queues")), (vec!["rw".into()], vec![2.into()]));
    cli.json("topic create orders --queues 2 --perm r");
    cli.wait_until("topic route orders", |route| column(route, "perm") == ["r"]);
    cli.json("topic create orders --attributes +message.type=NORMAL");
    let route = cli.json("topic route orders");
    assert_eq!((column(&route, "perm"), column(&route, "read_queues")), (vec!["r".into()], vec![2.into()]));
    let error = cli.expect_error("topic create orders --queues 1");
    assert!(error.contains("2 queues") && error.contains("--shrink"), "{error}");
    cli.json("topic create orders --perm rw");
    cli.wait_until("topic route orders", |route| column(route, "perm") == ["rw"]);
}

/// Imports, sends, reads, allocation and cleanup.
fn manual_operations(cli: &AdminCli, directory: &Path) {
    let topics = directory.join("topics.json");
    std::fs::write(&topics, r#"[{"topicName":"parcels","readQueueNums":2,"writeQueueNums":2}]"#).expect("written");
    cli.json(&format!("topic import {}", topics.display()));
    let groups = directory.join("groups.json");
    std::fs::write(&groups, r#"[{"groupName":"drivers","retryMaxTimes":5},{"groupName":"heirs"}]"#).expect("written");
    cli.json(&format!("group import {}", groups.display()));
    let value_of = |response: &Value, column: &str, key: &str| {
        let row = response.as_array().expect("rows").iter().find(|row| row[column] == key).cloned();
        row.unwrap_or_else(|| panic!("no {key} in {response}"))["value"].clone()
    };
    assert_eq!(value_of(&cli.json("group show drivers"), "key", "retryMaxTimes"), 5);
    assert!(cli.expect_error("group show nobody").contains("nobody"));
    cli.json("topic perm parcels r");
    cli.wait_until("topic route parcels", |route| column(route, "perm") == ["r"]);
    cli.json("topic perm parcels rw");
    let route = cli.wait_until("topic route parcels", |route| column(route, "perm") == ["rw"]);
    assert_eq!((&route[0]["read_queues"], &route[0]["cluster"]), (&json!(2), &json!("DefaultCluster")));
    let shared = cli.json("topic allocate parcels b a");
    assert_eq!(
        (column(&shared, "client"), column(&shared, "queue")),
        (vec!["a".into(), "b".into()], vec![0.into(), 1.into()])
    );

    let sent = cli.json("message send parcels one --queue 1 --key p-1 --key p-2 --tags heavy --count 3 --trace");
    assert_eq!(
        (column(&sent, "queue"), column(&sent, "offset")),
        (vec![json!(1); 3], vec![json!(0), json!(1), json!(2)])
    );
    assert_eq!(column(&sent, "outcome"), ["SEND_OK"; 3]);
    cli.json("message send parcels two --property colour=blue --queue 0");
    assert!(cli.expect_error("message send parcels lost --queue 7").contains("has no such queue"));
    assert_eq!(column(&cli.json("message read parcels"), "body"), ["one", "one", "one", "two"]);
    assert_eq!(column(&cli.json("message read parcels --property colour=blue --count 1"), "body"), ["two"]);
    assert_eq!(column(&cli.json("message read parcels --body wo"), "body"), ["two"]);
    let heavy = cli.json("message read parcels --tags heavy --queue 1 --offset 1");
    assert_eq!(
        (column(&heavy, "offset"), column(&heavy, "keys")),
        (vec![json!(1), json!(2)], vec![json!("p-1 p-2"); 2])
    );
    assert_eq!(column(&cli.json("message read parcels --from 1h --until 30m"), "body"), Vec::<Value>::new());
    assert_eq!(column(&cli.json("message read parcels --count 1"), "body"), ["one"]);
    for (count, is_cut) in [("1", true), ("32", false)] {
        let (_, table, _) =
            run_mq(&["admin", "--namesrv", &cli.name_server, "message", "read", "parcels", "--count", count]);
        assert_eq!(table.contains("raise --count"), is_cut, "{table}");
    }
    let id = heavy[0]["unique_key"].as_str().expect("text");
    assert_eq!(cli.wait_for_json(&format!("message trace --id {id}"))[0]["group"], "mq-admin");
    let entries = cli.json("topic entries parcels --queue 1 --from 1 --group drivers");
    assert_eq!(
        (column(&entries, "offset"), column(&entries, "passes")),
        (vec![json!(1), json!(2)], vec![json!(false); 2])
    );

    let lag = |group: &str| -> i64 {
        let progress = cli.json(&format!("group progress {group} --topic parcels"));
        column(&progress, "lag").iter().filter_map(Value::as_i64).sum()
    };
    cli.json("offset skip drivers parcels --apply");
    let plan = cli.json("offset clone drivers heirs");
    assert_eq!((column(&plan, "to"), column(&plan, "from")), (vec![json!(1), json!(3)], vec![Value::Null; 2]));
    assert_eq!((lag("drivers"), lag("heirs")), (0, 4), "a dry run changes nothing");
    cli.json("offset clone drivers heirs --apply");
    assert_eq!(lag("heirs"), 0);
    let rates = cli.wait_until("topic rates parcels", |rates| rates[0]["in_per_day"] == 4);
    assert_eq!(
        (column(&rates, "group"), column(&rates, "lag")),
        (vec![json!("drivers"), json!("heirs")], vec![json!(0); 2])
    );
    cli.json("group unsubscribe heirs parcels --yes");
    assert_eq!(column(&cli.json("topic rates parcels"), "group"), vec![json!("drivers")]);
    cli.json("group mode drivers parcels pop --share 1");
    assert!(cli.expect_error("group mode drivers nowhere pop").contains("nowhere"));

    assert!(cli.expect_error("topic order parcels --set nowhere:2").contains("choose from"));
    let order = format!("{}:2", entries[0]["broker"].as_str().expect("text"));
    cli.json(&format!("topic order parcels --set {order}"));
    assert_eq!(cli.json("topic order parcels"), json!([{"topic": "parcels", "order": order}]));
    cli.json("topic order parcels --delete");
    assert_eq!(cli.json("topic order parcels"), json!([]));
    for what in ["log", "queues", "topics"] {
        let done = cli.json(&format!("broker clean {what}"));
        assert!(done["done"].as_str().expect("text").contains(": cleaned."), "{done}");
    }
    let latency = cli.json("cluster latency --count 2");
    let broker = latency[0]["broker"].as_str().expect("text");
    assert_eq!(latency[0]["sends"], 2);
    cli.json(&format!("broker stop-writes {broker}"));
    assert_eq!(column(&cli.json("topic route parcels"), "perm"), ["r"]);
    cli.json(&format!("broker allow-writes {broker}"));
    assert_eq!(column(&cli.json("topic route parcels"), "perm"), ["rw"]);
    cli.json("namesrv set orderMessageEnable=true");
    assert_eq!(cli.json("namesrv config orderMessageEnable")[0]["value"], true);
    cli.json("topic delete parcels --yes");
    let mut watching =
        MqProcess::start(&["admin", "--namesrv", &cli.name_server, "--watch", "1", "kv", "list", "none"]);
    assert_eq!([watching.line(), watching.line()], ["nothing found"; 2]);
}

async fn send(name_server: &str) -> Vec<SendReceipt> {
    let producer = Producer::builder(name_server).group("shop");
    let producer = producer.options(|options| options.trace = Some(TRACE_TOPIC.into())).build().await.expect("valid");
    let mut receipts = Vec::new();
    for number in 0..10 {
        let message = Message::new("orders", format!("order {number}")).key(format!("no-{number}")).tags("t");
        receipts.push(producer.send(message).await.expect("stored"));
    }
    producer.close().await;
    receipts
}

fn messages(cli: &AdminCli, receipts: &[SendReceipt]) {
    let status = cli.json("topic status orders");
    assert_eq!(column(&status, "messages"), [5, 5]);
    let first = cli.json(&format!("message get {}", receipts[0].offset_message_id));
    assert_eq!(first["body"], "order 0");
    assert_eq!(first["properties"]["KEYS"], "no-0");
    let found = cli.wait_until("message query orders no-3", |found| !found.as_array().expect("rows").is_empty());
    assert_eq!(column(&found, "body"), ["order 3"]);
    let same = cli.json(&format!("message get {} --topic orders", receipts[3].message_id));
    assert_eq!(same["body"], "order 3");
    assert!(cli.expect_error("message query orders nothing").contains("has the key nothing"));
    let trace = cli.wait_for_json(&format!("message trace --id {}", receipts[0].message_id));
    assert_eq!(
        (&trace[0]["event"], &trace[0]["group"], &trace[0]["outcome"]),
        (&json!("sent"), &json!("shop"), &json!("success"))
    );
    assert!(cli.expect_error("message trace --id nobody").contains("has no trace of nobody"));
}

fn rate_and_pause(cli: &AdminCli) {
    cli.json("group create limited");
    for (words, rate, paused) in [
        ("group rate limited 200", json!(200), false),
        ("group pause limited --until 1d", json!(200), true),
        ("group create limited --retry-max-times 3", json!(200), true),
        ("group resume limited", json!(200), false),
        ("group rate limited --unlimited", Value::Null, false),
    ] {
        cli.json(words);
        let status = cli.json("group rate limited");
        assert_eq!((&status[0]["rate"], &status[0]["paused"]), (&rate, &json!(paused)), "{words}");
    }
    for (words, remedy) in [
        ("group rate limited 0", "mq admin group pause limited"),
        ("group rate limited -5", "mq admin group rate limited --unlimited"),
        ("group pause limited --until 1700000000000", "mq admin group resume limited"),
        ("group rate nobody 5", "mq admin group list"),
        ("group pause nobody", "mq admin group list"),
    ] {
        let error = cli.expect_error(words);
        assert!(error.contains(remedy), "{words}: {error}");
    }
    cli.json("group delete limited --yes");
}

fn groups(cli: &AdminCli, runtime: &tokio::runtime::Runtime) {
    cli.json("group create packers --from 1700000000123");
    let groups = cli.json("group list");
    let since = groups.as_array().expect("rows").iter().find(|row| row["group"] == "packers").expect("listed");
    assert!(since["starts_from"].as_str().is_some_and(|since| since.ends_with(":20.123+00:00")), "{since}");
    cli.json("group create packers --retry-max-times 3 --from start");
    let groups = cli.json("group list");
    let ours = groups.as_array().expect("rows").iter().find(|row| row["group"] == "packers").expect("listed");
    assert_eq!((&ours["retries"], &ours["starts_from"]), (&json!(3), &json!("first")));
    assert_eq!((&ours["members"], &ours["dead_letters"]), (&json!(0), &json!(0)));
    let consumer = runtime.block_on(async {
        let builder = PushConsumer::builder(&cli.name_server).group("packers");
        let builder = builder.subscribe("orders", Filter::all()).consume_from(ConsumeFrom::First);
        builder.concurrent(|_| std::future::ready(ConsumeAction::Ack)).start().await.expect("valid")
    });
    let progress = "group progress packers --topic orders";
    let done = cli.wait_until(progress, |response| total(response, "committed") == 10);
    assert_eq!(total(&done, "lag"), 0);
    let clients = cli.json("group clients packers");
    assert_eq!(column(&clients, "model"), ["CLUSTERING"]);
    assert_eq!(column(&clients, "protocol"), ["remoting"]);
    assert_eq!((&clients[0]["language"], &clients[0]["version"]), (&json!("RUST"), &json!("5.3.3")));
    assert!(clients[0]["subscriptions"].as_array().expect("a list").contains(&json!("orders:*")), "{clients}");
    let status = cli.json("group status packers");
    let row = status.as_array().expect("rows").iter().find(|row| row["topic"] == "orders").expect("listed");
    assert_eq!((&row["queues"], &row["failed_in_an_hour"]), (&json!(2), &json!(0)));
    assert_eq!(cli.json("group stuck packers"), json!([]));
    assert!(cli.expect_error("group status packers --client nobody").contains("nobody is not connected"));
    runtime.block_on(consumer.shut_down());
    for words in ["group clients packers", "group status packers", "group stuck packers"] {
        assert_eq!(cli.json(words), json!([]));
        let (_, _, remark) = cli.run(words);
        assert!(remark.contains("group packers is offline: none of its consumers is connected"), "{words}: {remark}");
    }
    let row =
        |response: &Value| response.as_array().expect("rows").iter().find(|row| row["group"] == "packers").cloned();
    assert_eq!(row(&cli.json("group lag")), None, "nothing is behind");
    assert!(row(&cli.json("group lag --all")).is_some());

    for words in ["offset reset nobody orders --to start", "offset clone nobody packers"] {
        let error = cli.expect_error(words);
        assert!(error.contains("no broker knows group nobody"), "{words}: {error}");
    }
    let dry = cli.json("offset reset packers orders --to start");
    assert_eq!((total(&dry, "from"), total(&dry, "to"), total(&dry, "messages")), (10, 0, -10));
    assert_eq!(total(&cli.json(progress), "committed"), 10, "a dry run changes nothing");
    cli.json("offset reset packers orders --to start --apply");
    cli.wait_until(progress, |response| total(response, "lag") == 10);
    let behind = row(&cli.json("group lag")).expect("listed");
    assert_eq!((&behind["topic"], &behind["lag"]), (&json!("orders"), &json!(10)));
    let health = cli.json("broker health");
    assert_eq!(
        (&health[0]["lag"], &health[0]["pending_half_messages"], &health[0]["timers"]),
        (&json!(10), &json!(0), &json!(0))
    );
    assert!(health[0]["disk_free"].as_u64().is_some_and(|free| free > 0), "{health}");
    overviews_fit_the_terminal(cli);
    skip_one(cli, progress);
    cli.json("offset skip packers orders --apply");
    cli.wait_until(progress, |response| total(response, "lag") == 0);
    assert_eq!(cli.json("group delete packers --yes"), json!({"done": "group packers is deleted"}));
    assert_eq!(cli.json("group delete packers --yes"), json!({"done": "group packers was not there"}));
}

fn total(response: &Value, name: &str) -> i64 {
    response.as_array().expect("rows").iter().filter_map(|row| row[name].as_i64()).sum()
}

fn skip_one(cli: &AdminCli, progress: &str) {
    let queues = cli.json(progress);
    let row = queues.as_array().expect("rows").iter().find(|row| row["lag"] != 0).expect("a queue with a lag");
    let broker = row["broker"].as_str().expect("a name");
    let skip = format!("offset skip-one packers orders --broker {broker} --queue {}", row["queue"]);
    assert!(cli.expect_error(&format!("{skip} --offset 1 --apply")).contains("packers is at offset 0"));
    for (option, lag) in [("", 10), (" --apply", 9)] {
        cli.json(&format!("{skip} --offset 0{option}"));
        assert_eq!(total(&cli.json(progress), "lag"), lag);
    }
}

fn brokers(cli: &AdminCli) {
    let list = cli.json("cluster list");
    assert_eq!(column(&list, "in_today").iter().filter_map(Value::as_i64).filter(|count| *count >= 10).count(), 1);
    let status = cli.json("broker status");
    assert!(column(&status, "stat").contains(&"msgPutTotalTodayNow".into()), "{status}");
    assert!(cli.expect_error("broker status --broker nobody").contains("there is no broker nobody; there are "));
    let key = |key: &str| cli.json(&format!("broker config {key}"))[0]["value"].clone();
    assert_eq!(key("fileReservedTime"), 72);
    cli.json("broker set fileReservedTime=48");
    assert_eq!(key("fileReservedTime"), 48);
}

fn keys(cli: &AdminCli) {
    cli.json("kv put shop colour blue");
    assert_eq!(cli.json("kv list shop"), json!([{"key": "colour", "value": "blue"}]));
    assert_eq!(cli.json("kv delete shop colour"), json!({"done": "colour of shop is deleted"}));
    assert_eq!(cli.json("kv delete shop colour"), json!({"done": "colour of shop was not there"}));
    assert_eq!(cli.json("kv list shop"), json!([]));
}
