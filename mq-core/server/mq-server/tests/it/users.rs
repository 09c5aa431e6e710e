//! `mq user` and `mq acl`: in a store's file, through its running server, and in a cluster.

use std::fs;

use serde_json::{Value, json};

use crate::process::run_mq_with_input;
use crate::security::{Operator, SAVED_CREDENTIALS, USERS_FILE};

/// Runs every command at `target`, and checks that each says `place`.
fn manages_a_user(operator: &Operator, target: &str, place: &str) {
    let change = |line: &str| {
        let (success, _, error) = operator.run(&format!("{line} {target}"));
        assert!(success && error.contains(place) && !error.contains("restart"), "{line}: {error}");
    };
    let shop = || {
        let users = operator.json(&format!("user list {target}"));
        users.as_array().unwrap().iter().find(|user| user["user"] == "shop").cloned().unwrap_or(Value::Null)
    };
    let decision = |query: &str| operator.json(&format!("acl explain shop {query} {target}"))[0]["decision"].clone();
    change("user add shop");
    assert!(operator.fail(&format!("user add shop {target}")).contains("exists already"));
    change("acl allow shop Pub,Sub Topic:orders* Group:shop");
    change("acl deny shop All Topic:orders-audit");
    change("acl allow shop Get Cluster:* --source-ip 10.0.0.0/8");
    for (query, expected) in [
        ("Pub Topic:orders-eu", "allowed"),
        ("Pub Topic:orders-audit", "denied"),
        ("Delete Topic:orders", "denied"),
        ("Get Cluster:any --source-ip 10.1.2.3", "allowed"),
        ("Get Cluster:any", "denied"),
    ] {
        assert_eq!(decision(query), expected, "{query}");
    }
    assert!(operator.fail(&format!("acl remove shop Topic:order-audit {target}")).contains("has no Custom entry"));
    change("acl remove shop Topic:orders-audit");
    assert_eq!(operator.json(&format!("acl list shop {target}")).as_array().unwrap().len(), 3);

    change("user quota shop --messages-per-second 100 --connections 5");
    change("user quota shop --connections 0");
    change("user rotate shop --keep 1h");
    let listed = shop();
    assert_eq!([&listed["messages/s"], &listed["connections"]], [&json!(100), &Value::Null]);
    assert!(listed["old_secret_until"].is_string(), "{listed}");
    change("user disable shop");
    assert_eq!(decision("Pub Topic:orders"), "denied");
    change("user enable shop");
    assert_eq!(decision("Pub Topic:orders"), "allowed");
    change("user remove shop --yes");
    assert_eq!(shop(), Value::Null);
    assert!(operator.fail(&format!("user remove shop --yes {target}")).contains("there is no user shop"));
    assert!(operator.fail(&format!("user disable admin {target}")).contains("no enabled Super user"));
}

#[test]
fn commands_do_the_same_in_a_file_through_its_server_and_in_a_cluster() {
    let operator = Operator::new();
    operator.add_admin();
    manages_a_user(&operator, "--store @store", "on which no server runs");
    let mq = operator.up("");
    manages_a_user(&operator, "--store @store", "through the running server");
    let cluster = format!("-n {}", mq.address("name server"));
    operator.eventually_succeed(&format!("user list {cluster}"));
    manages_a_user(&operator, &cluster, "in the cluster at");
}

#[test]
fn an_unreachable_cluster_never_leads_to_a_local_file() {
    let operator = Operator::new();
    for (line, variables) in [
        ("user add shop -n 127.0.0.1:1", &[][..]),
        ("user add shop", &[("NAMESRV_ADDR", "127.0.0.1:1")][..]),
        ("user add shop -n 127.0.0.1:1 --store @store", &[][..]),
        ("user add shop --broker broker-a", &[][..]),
        ("user add shop --tls-ca @ca.pem", &[][..]),
    ] {
        let (success, output, error) = operator.run_with(line, variables);
        assert!(!success && output.is_empty(), "{line}: {error}");
        assert!(!operator.path("home").exists() && !operator.path("store").exists(), "{line}");
    }
}

#[test]
fn the_first_user_of_an_open_server_asks_for_a_restart() {
    let operator = Operator::new();
    let mq = operator.up("");
    let namesrv = mq.address("name server").to_string();
    for line in ["user add shop", "user add billing --store @store"] {
        let (success, _, error) = operator.run_with(line, &[("NAMESRV_ADDR", namesrv.as_str())]);
        assert!(success && error.contains("only after a restart"), "{line}: {error}");
    }
}

#[test]
fn a_secret_from_stdin_is_used_and_not_printed() {
    let operator = Operator::new();
    let store = operator.path("store");
    let add = ["user", "add", "shop", "--secret-file", "-", "--store", store.to_str().unwrap()];
    assert!(!run_mq_with_input(&add, "").0, "an empty secret");
    let (success, output, error) = run_mq_with_input(&add, "chosen by hand");
    assert!(success && output.is_empty() && !error.contains("by hand"), "{error}");
    operator.succeed("acl allow shop All * --store @store");
    let mq = operator.up("");
    fs::write(operator.path("secret"), "chosen by hand\n").unwrap();
    let namesrv = mq.address("name server");
    operator.eventually_succeed(&format!("admin topic list -n {namesrv} --access-key shop --secret-key-file @secret"));
}

#[test]
fn saved_credentials_follow_their_user() {
    let operator = Operator::new();
    let saved = || fs::read_to_string(operator.path(SAVED_CREDENTIALS)).unwrap();
    let first = operator.add_admin();
    operator.succeed("user add colleague --super --store @store");
    assert!(saved().contains(&first) && !saved().contains("colleague"));
    let mq = operator.up("");
    let cluster = format!("-n {}", mq.address("name server"));
    operator.eventually_succeed(&format!("user list {cluster}"));
    let second = operator.succeed(&format!("user rotate admin {cluster}"));
    assert!(saved().contains(second.trim_end()));
    operator.succeed("user remove admin --yes --store @store");
    assert!(!saved().contains("admin"));
}

#[test]
fn import_adds_the_accounts_that_are_missing() {
    let operator = Operator::new();
    operator.add_admin();
    let accounts = "globalWhiteRemoteAddresses: [10.0.0.1]\naccounts:\n\
        - {accessKey: admin, secretKey: old-admin-secret, admin: true}\n\
        - {accessKey: legacy, secretKey: old-legacy-secret, topicPerms: ['orders=PUB']}\n";
    fs::write(operator.path("plain_acl.yml"), accounts).unwrap();
    let (success, output, error) = operator.run("acl import @plain_acl.yml --store @store --json");
    assert!(success && error.contains("warning: "), "{error}");
    let rows: Value = serde_json::from_str(&output).unwrap();
    assert_eq!([&rows[0]["user"], &rows[0]["result"], &rows[1]["user"]], ["legacy", "added", "admin"]);
    assert_eq!(operator.json("acl explain legacy Pub Topic:orders --store @store")[0]["decision"], "allowed");
    assert!(!fs::read_to_string(operator.path(USERS_FILE)).unwrap().contains("old-legacy-secret"));
}

/// Writes the file `users.json`, which declares the user `shop` with these fields.
fn declare_shop(operator: &Operator, secret: &str, mut fields: Value) {
    fs::write(operator.path("shop.secret"), secret).unwrap();
    fields["secretFile"] = "shop.secret".into();
    fs::write(operator.path("users.json"), json!({"users": {"shop": fields}}).to_string()).unwrap();
}

#[test]
fn apply_makes_a_changed_user_equal_to_a_new_one() {
    let [changed, new] = [Operator::new(), Operator::new()];
    let before = json!({
        "disabled": true,
        "quotas": {"connections": 5},
        "acl": [{"actions": ["Sub"], "resources": ["Topic:orders", "Group:shop"]}],
    });
    // A user keeps the key of its replaced secret, so both begin with the same one.
    for (operator, fields) in [(&changed, before), (&new, json!({}))] {
        declare_shop(operator, "first", fields);
        operator.succeed("user apply @users.json --store @store");
    }
    changed.succeed("acl allow shop Get Cluster:* --default --store @store");
    let after = json!({"quotas": {"bytesPerSecond": 9}, "acl": [{"actions": ["Pub"], "resources": ["Topic:orders"]}]});
    for operator in [&changed, &new] {
        declare_shop(operator, "second", after.clone());
        operator.succeed("user apply @users.json --store @store");
    }
    let table = |operator: &Operator| fs::read_to_string(operator.path(USERS_FILE)).unwrap();
    assert_eq!(table(&changed), table(&new));
    assert_eq!(changed.json("acl explain shop Pub Topic:orders --store @store")[0]["decision"], "allowed");
}

#[test]
fn apply_says_when_it_has_created_a_user() {
    let operator = Operator::new();
    declare_shop(&operator, "secret", json!({}));
    for is_new in [true, false] {
        let result = operator.json("user apply @users.json --store @store");
        assert_eq!(result["changes"][0]["action"] == "create", is_new, "{result}");
    }
}

#[test]
fn repeated_apply_changes_nothing() {
    let operator = Operator::new();
    operator.add_admin();
    let apply = |secret: &str| {
        declare_shop(&operator, secret, json!({"acl": [{"actions": ["Sub", "Pub"], "resources": ["Topic:orders"]}]}));
        operator.succeed("user apply @users.json --keep 1h --store @store");
        fs::read_to_string(operator.path(USERS_FILE)).unwrap()
    };
    apply("first");
    let rotated = apply("second");
    assert!(rotated.contains("previousKey") && rotated.contains("admin"), "{rotated}");
    assert_eq!(apply("second"), rotated);
}

#[test]
fn apply_does_nothing_when_the_file_is_invalid() {
    let operator = Operator::new();
    let entry = |action: &str| json!({"actions": [action], "resources": ["Topic:orders"]});
    for (fields, expected) in [
        (json!({"acls": []}), "unknown field"),
        (json!({"acl": [entry("Publish")]}), "user shop is invalid"),
        (json!({"acl": [entry("Pub"), entry("Sub")]}), "names a resource twice"),
    ] {
        declare_shop(&operator, "secret", fields);
        let error = operator.fail("user apply @users.json --store @store");
        assert!(error.contains(expected) && !operator.path("store").exists(), "{error}");
    }
}

#[test]
fn user_who_is_denied_pub_on_a_topic_still_reads_it() {
    let operator = Operator::new();
    operator.add_admin();
    fs::write(operator.path("secret"), operator.succeed("user add shop --store @store")).unwrap();
    operator.succeed("acl allow shop Pub,Sub Topic:* Group:* --store @store");
    operator.succeed("acl deny shop Pub Topic:orders --store @store");
    let mq = operator.up("");
    let namesrv = mq.address("name server");
    operator.eventually_succeed(&format!("admin topic create orders -n {namesrv}"));
    operator.succeed(&format!("admin message send orders hello -n {namesrv}"));
    let read = format!("admin message read orders -n {namesrv} --access-key shop --secret-key-file @secret");
    assert!(operator.succeed(&read).contains("hello"));
}

#[test]
fn new_entry_drops_nothing_of_the_old_one() {
    let operator = Operator::new();
    operator.succeed("user add shop --store @store");
    for (number, (old, new, is_accepted)) in [
        ("deny shop Pub", "allow shop Get", false),
        ("deny shop Pub", "allow shop All", false),
        ("deny shop Pub", "deny shop Sub", false),
        ("allow shop Pub,Sub", "allow shop Get", false),
        ("allow --source-ip 10.0.0.1 shop Pub", "allow shop Pub", false),
        ("allow shop Pub,Sub", "allow shop pub,sub,get", true),
        ("allow shop Pub,Sub", "deny shop All", true),
    ]
    .into_iter()
    .enumerate()
    {
        operator.succeed(&format!("acl {old} Topic:t{number} --store @store"));
        let (success, _, error) = operator.run(&format!("acl {new} topic:t{number} --store @store"));
        assert_eq!((success, error.contains("would replace")), (is_accepted, !is_accepted), "{old}, {new}: {error}");
    }
}
