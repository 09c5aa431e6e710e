//! `mq apply`, `mq export`, and the imports of `mqadmin`'s files.

use std::fs;

use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::eventually_blocking;
use serde_json::{Value, json};

use crate::process::{MqProcess, run_mq_for_status};
use crate::security::Operator;
use crate::wire::WireClient;

struct Cluster {
    servers: Vec<MqProcess>,
    namesrv: String,
    operator: Operator,
}

impl Cluster {
    fn start() -> Self {
        Self::of(Operator::new())
    }

    fn of(operator: Operator) -> Self {
        let mq = operator.up("");
        let namesrv = mq.address("name server").to_string();
        operator.eventually_succeed(&format!("admin topic list -n {namesrv}"));
        Self { servers: vec![mq], namesrv, operator }
    }

    /// The servers are the name server, broker `a` and broker `b`.
    fn with_two_brokers() -> Self {
        let operator = Operator::new();
        let mut servers = vec![operator.start("namesrv --port 0", "namesrv.log")];
        let namesrv = servers[0].address("name server ").to_string();
        for name in ["a", "b"] {
            let line = format!("broker -c @broker.conf --store @{name} --port 0 -n {namesrv} --set brokerName={name}");
            servers.push(operator.start(&line, &format!("{name}.log")));
        }
        let mut client = WireClient::connect(servers[1].broker());
        eventually_blocking("a knows b", || {
            let reply = client.call(Command::request(request::GET_CLUSTER_VIEW));
            serde_json::from_slice::<ClusterView>(&reply.body).is_ok_and(|view| view.masters.len() == 2)
        });
        Self { servers, namesrv, operator }
    }

    fn write(&self, file: &Value) {
        fs::write(self.operator.path("file"), file.to_string()).unwrap();
    }

    fn json(&self, line: &str) -> Value {
        self.operator.json(&format!("{line} -n {}", self.namesrv))
    }

    fn fail(&self, line: &str) -> String {
        self.operator.fail(&format!("{line} -n {}", self.namesrv))
    }

    fn apply(&self, file: &Value) -> Value {
        self.write(file);
        self.json("apply @file")
    }

    fn export(&self) -> Value {
        serde_json::from_str(&self.operator.succeed(&format!("export -n {}", self.namesrv))).unwrap()
    }

    /// Returns the exit status and the plan.
    fn dry_run(&self, file: &Value) -> (i32, Value) {
        self.write(file);
        let path = self.operator.path("file");
        let (status, output) =
            run_mq_for_status(&["apply", path.to_str().unwrap(), "--dry-run", "--json", "-n", &self.namesrv]);
        (status, serde_json::from_str(&output).unwrap_or_default())
    }
}

fn shop() -> Value {
    json!({
        "topics": {
            "orders": {"queues": 4, "type": "TRANSACTION", "retention": "2d"},
            "chat": {"queues": 2, "writeQueues": 1, "perm": "r", "type": "LITE", "attributes": {"lite.topic.expiration": "60"}},
        },
        "groups": {
            "billing": {"retryMaxTimes": 5, "retryIntervals": "10s,1m", "order": "key", "from": "end", "rate": 100},
            "board": {"keepUnfinished": false, "orderly": true, "consumeTimeoutMinute": 300, "from": "2026-01-01T00:00:00Z"},
        },
        "users": {},
    })
}

fn orders(queues: u32) -> Value {
    json!({"topics": {"orders": {"queues": queues}}})
}

#[test]
fn export_prints_the_file_that_was_applied() {
    let cluster = Cluster::start();
    cluster.apply(&shop());
    assert_eq!(cluster.export(), shop());
    assert_eq!(cluster.apply(&shop())["changes"], json!([]));
}

#[test]
fn dry_run_reports_differences_by_its_status_and_changes_nothing() {
    let cluster = Cluster::start();
    cluster.apply(&orders(4));
    let (status, plan) = cluster.dry_run(&orders(8));
    assert_eq!((status, &plan["changes"][0]["settings"]), (3, &json!([{"setting": "queues", "from": 4, "to": 8}])));
    assert_eq!(cluster.dry_run(&orders(2)).0, 1);
    assert_eq!(cluster.dry_run(&orders(4)).0, 0);
}

#[test]
fn change_that_can_lose_messages_needs_the_flag() {
    let cluster = Cluster::start();
    cluster.apply(&shop());
    for (kind, name, field, value) in [
        ("topics", "orders", "queues", json!(2)),
        ("topics", "orders", "writeQueues", json!(8)),
        ("topics", "orders", "retention", json!("1d")),
        ("topics", "orders", "retention", Value::Null),
        ("topics", "chat", "retention", json!("1d")),
        ("topics", "chat", "type", json!("NORMAL")),
        ("topics", "chat", "attributes", json!({"lite.topic.expiration": "30"})),
        ("groups", "billing", "keepUnfinished", json!(false)),
        ("groups", "billing", "attributes", json!({"lite.bind.topic": "chat"})),
        ("groups", "board", "from", json!("end")),
    ] {
        let mut file = shop();
        file[kind][name][field] = value;
        let (status, plan) = cluster.dry_run(&file);
        assert!(status == 1 && plan["changes"][0]["losses"][0].is_string(), "{name} {field}: {plan}");
    }
    cluster.write(&json!({"topics": {"orders": {"queues": 2}}, "groups": {"new": {}}}));
    cluster.fail("apply @file");
    assert_eq!(cluster.export(), shop());
    cluster.json("apply @file --accept-loss");
    assert_eq!(cluster.export()["topics"]["orders"], json!({"queues": 2}));
}

#[test]
fn mistake_is_located_before_the_first_change() {
    let cluster = Cluster::start();
    let empty = cluster.export();
    for (rest, place) in [
        (r#""topics": {"orders": {"queues": 1, "retension": "1d"}}"#, "topics.orders"),
        (r#""topics": {"orders": {"queues": 1}, "orders": {"queues": 2}}"#, "orders"),
        (r#""topics": {"orders": {"queues": 0}}"#, "orders"),
        (r#""topics": {"orders": {"queues": 1, "type": "FIFA"}}"#, "FIFA"),
        (r#""topics": {"orders": {"queues": 1, "retention": "90d"}}"#, "fileReservedTime"),
        (r#""topics": {"or ders": {"queues": 1}}"#, "or ders"),
        (r#""users": {"nobody": {}}"#, "secretFile"),
        (r#""topic": {}"#, "line 2"),
    ] {
        fs::write(cluster.operator.path("file"), format!("{{\"groups\": {{\"billing\": {{}}}},\n{rest}}}")).unwrap();
        let error = cluster.fail("apply @file");
        assert!(error.contains(place), "{rest}: {error}");
    }
    assert_eq!(cluster.export(), empty);
}

#[test]
fn what_the_file_does_not_name_is_listed_and_stays() {
    let cluster = Cluster::start();
    cluster.apply(&shop());
    let result = cluster.apply(&json!({"topics": {"refunds": {"queues": 1}}}));
    assert_eq!(result["unlisted"], json!({"topic": ["chat", "orders"]}));
    assert_eq!(cluster.export()["topics"]["orders"], shop()["topics"]["orders"]);
}

#[test]
fn omitted_field_gets_its_default_but_a_pause_stays() {
    let cluster = Cluster::start();
    cluster.apply(&json!({"groups": {"billing": {"rate": 5, "retryIntervals": "1s"}}}));
    cluster.json("admin group pause billing");
    cluster.apply(&json!({"groups": {"billing": {}}}));
    assert_eq!(cluster.export()["groups"]["billing"], json!({}));
    assert_eq!(cluster.json("admin group rate billing")[0]["paused"], true);
}

#[test]
fn exported_users_have_no_secrets_and_keep_theirs() {
    let operator = Operator::new();
    operator.add_admin();
    let cluster = Cluster::of(operator);
    fs::write(cluster.operator.path("shop.secret"), "secret-of-shop").unwrap();
    let acl = json!([
        {"actions": ["Pub"], "resources": ["Topic:a", "Topic:b"]},
        {"actions": ["All"], "resources": ["*"], "decision": "Deny", "default": true},
    ]);
    cluster.apply(&json!({"users": {"shop": {"secretFile": "shop.secret", "acl": acl}}}));
    let mut file = cluster.export();
    assert_eq!(file["users"], json!({"admin": {"super": true}, "shop": {"acl": acl}}));
    assert_eq!(cluster.apply(&file)["changes"], json!([]));
    file["users"]["shop"]["disabled"] = true.into();
    cluster.apply(&file);
    assert_eq!(cluster.export(), file);
}

#[test]
fn topic_that_the_caller_may_not_see_is_not_taken_for_a_new_one() {
    let operator = Operator::new();
    operator.add_admin();
    for (user, actions) in [("blind", "Create"), ("owner", "Create,Get")] {
        fs::write(operator.path(user), operator.succeed(&format!("user add {user} --store @store"))).unwrap();
        operator.succeed(&format!("acl allow {user} {actions} Topic:* --store @store"));
    }
    let cluster = Cluster::of(operator);
    cluster.write(&orders(4));
    cluster.json("apply @file --access-key owner --secret-key-file @owner");
    cluster.write(&orders(1));
    cluster.fail("apply @file --access-key blind --secret-key-file @blind");
    assert_eq!(cluster.export()["topics"], orders(4)["topics"]);
}

#[test]
fn brokers_that_differ_are_made_equal() {
    let cluster = Cluster::with_two_brokers();
    WireClient::connect(cluster.servers[1].broker()).send("orders", "creates the topic on a");
    let (status, output) = run_mq_for_status(&["export", "-n", &cluster.namesrv]);
    assert_eq!(status, 3);
    let file: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(cluster.apply(&file)["changes"][0]["brokers"], json!(["b"]));
    assert_eq!(cluster.export(), file);
}

#[test]
fn no_topic_changes_while_a_broker_is_down() {
    let mut cluster = Cluster::with_two_brokers();
    cluster.servers.remove(2).kill();
    assert_eq!(cluster.dry_run(&orders(1)).0, 1);
    cluster.fail("apply @file");
    cluster.fail("admin topic route orders");
}

#[test]
fn more_topics_than_fit_into_one_request_are_applied() {
    let cluster = Cluster::start();
    let topics: serde_json::Map<String, Value> = (0..600).map(|n| (format!("t{n}"), json!({"queues": 1}))).collect();
    let file = json!({"topics": topics});
    cluster.apply(&file);
    assert_eq!(cluster.export()["topics"], file["topics"]);
}

#[test]
fn import_rejects_a_misspelled_field() {
    let cluster = Cluster::start();
    let policy = json!({"type": "CUSTOMIZED", "customisedRetryPolicy": {"next": [1]}});
    for (noun, file, place) in [
        ("topic", json!([{"topicName": "a"}, {"topicName": "b", "readQueueNum": 2}]), "[1].readQueueNum"),
        ("group", json!([{"groupName": "a", "retryMaxTime": 2}]), "[0].retryMaxTime"),
        ("group", json!([{"groupName": "a", "groupRetryPolicy": policy}]), "customisedRetryPolicy"),
    ] {
        cluster.write(&file);
        let error = cluster.fail(&format!("admin {noun} import @file"));
        assert!(error.contains(place), "{error}");
    }
}

#[test]
fn import_that_can_lose_messages_needs_the_flag() {
    let cluster = Cluster::start();
    cluster.apply(&shop());
    for (noun, entry) in [
        ("topic", json!({"topicName": "orders", "readQueueNums": "2", "writeQueueNums": 2})),
        ("group", json!({"groupName": "billing", "attributes": {"+keep.unfinished": "false"}})),
    ] {
        let before = cluster.export();
        cluster.write(&json!([entry]));
        cluster.fail(&format!("admin {noun} import @file"));
        assert_eq!(cluster.export(), before);
        cluster.json(&format!("admin {noun} import @file --accept-loss"));
        assert_ne!(cluster.export(), before);
    }
    assert_eq!(cluster.export()["topics"]["orders"], json!({"queues": 2, "type": "TRANSACTION", "retention": "2d"}));
}
