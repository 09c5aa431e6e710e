//! Tests of the user table: its requests, its file and its audit. Most run without authentication.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use mq_auth::{AuthenticationMode, Credentials, UserTable, UserType};
use mq_broker::{
    BrokerConfig, EditUsersError, Node, NodeOptions, bootstrap_group, edit_user_table, read_user_table, verify_store,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::ids::LogOffset;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record::{self, StoredMessage};
use mq_replica::group::StoreIdentity;
use mq_store::FileBackend;
use serde_json::{Value, json};

use crate::harness::{BrokerEnv, Client, SendBuilder};
use crate::retries::back;

const PASSWORD: &str = "correct-horse-battery";
const FILE: &str = "config/auth/users.json";

pub(crate) fn command(code: i32, fields: &[(&'static str, &str)]) -> Command {
    let mut command = Command::request(code);
    fields.iter().for_each(|(name, value)| command.ext.push(*name, (*value).to_owned()));
    command
}

pub(crate) fn create_user(name: &str) -> Command {
    command(request::AUTH_CREATE_USER, &[("username", name)]).with_body(json!({"password": PASSWORD}).to_string())
}

pub(crate) fn delete_user(name: &str) -> Command {
    command(request::AUTH_DELETE_USER, &[("username", name)])
}

pub(crate) fn view(at: LogOffset) -> Command {
    command(request::VIEW_MESSAGE_BY_ID, &[("offset", &at.0.to_string())])
}

pub(crate) fn add_offline(store_root: &Path, name: &str) {
    edit_user_table(store_root, |users| users.add_user(name, PASSWORD, UserType::Normal)).unwrap();
}

/// Returns the names in a store's file, with commas between them.
pub(crate) fn saved_names(store_root: &Path) -> String {
    read_user_table(store_root).unwrap().users().map(|user| &**user.name()).collect::<Vec<_>>().join(",")
}

/// Returns the signing key of a user as the file has it.
fn key_of(store_root: &Path, name: &str) -> String {
    let table: Value = serde_json::from_slice(&fs::read(store_root.join(FILE)).unwrap()).unwrap();
    table["users"][name]["key"].to_string().trim_matches('"').to_owned()
}

/// Returns the JSON of a successful response, and null if it has no body.
async fn call(client: &mut Client, request: Command) -> Value {
    let response = client.call(request).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    if response.body.is_empty() { Value::Null } else { serde_json::from_slice(&response.body).unwrap() }
}

fn allow_orders(name: &str) -> Command {
    let entry = json!({"resource": "Topic:orders", "actions": ["Pub"], "decision": "Allow"});
    command(request::AUTH_CREATE_ACL, &[("subject", &format!("User:{name}"))])
        .with_body(json!({"policies": [{"entries": [entry]}]}).to_string())
}

fn config_of(store_root: &Path) -> BrokerConfig {
    BrokerConfig { store_root: store_root.to_owned(), commit_log_segment_bytes: 32 << 20, ..BrokerConfig::default() }
}

#[tokio::test]
async fn users_and_access_lists_survive_a_restart_in_a_private_file() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let disable = command(request::AUTH_UPDATE_USER, &[("username", "bob")]).with_body(r#"{"userStatus":"disable"}"#);
    let limit = command(request::CHANGE_USER, &[]).with_body(r#"{"username":"alice","quotas":{"connections":3}}"#);
    for change in [create_user("alice"), create_user("bob"), create_user("carol"), delete_user("carol")] {
        call(&mut client, change).await;
    }
    for change in [disable, limit, allow_orders("alice")] {
        call(&mut client, change).await;
    }
    broker.stop().await.unwrap();
    let file = env.directory.path().join(FILE);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(!fs::read_to_string(&file).unwrap().contains(PASSWORD));

    let broker = env.start().await;
    let mut client = broker.connect().await;
    let user = |name, status| json!({"username": name, "userType": "Normal", "userStatus": status});
    let listed = call(&mut client, command(request::AUTH_LIST_USER, &[])).await;
    assert_eq!(listed, json!([user("alice", "enable"), user("bob", "disable")]));
    let details = call(&mut client, command(request::LIST_USER_DETAILS, &[("filter", "ali")])).await;
    assert_eq!(details[0]["quotas"], json!({"connections": 3}));
    let access = [("username", "alice"), ("resource", "Topic:orders"), ("actions", "Pub")];
    assert_eq!(call(&mut client, command(request::EXPLAIN_ACCESS, &access)).await["allowed"], true);
    call(&mut client, command(request::AUTH_DELETE_ACL, &[("subject", "User:alice")])).await;
    assert_eq!(call(&mut client, command(request::EXPLAIN_ACCESS, &access)).await["allowed"], false);
}

#[tokio::test]
async fn queries_that_find_nothing_succeed_without_a_body() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    call(&mut client, create_user("alice")).await;
    for query in [
        command(request::AUTH_GET_USER, &[("username", "nobody")]),
        command(request::AUTH_LIST_USER, &[("filter", "nobody")]),
        command(request::AUTH_GET_ACL, &[("subject", "User:alice")]),
        command(request::AUTH_LIST_ACL, &[]),
    ] {
        assert_eq!(call(&mut client, query).await, Value::Null);
    }
}

#[tokio::test]
async fn normal_user_reads_only_itself() {
    let env = BrokerEnv::new();
    ["ali", "alice"].into_iter().for_each(|name| add_offline(env.directory.path(), name));
    let broker = env.start_with(|config| config.security.authentication = AuthenticationMode::Enforcing).await;
    let mut client = broker.connect().await;
    let signed = |mut request: Command| {
        Credentials::new("ali", PASSWORD).sign(&mut request);
        request
    };
    let details = |name: &str| signed(command(request::LIST_USER_DETAILS, &[("filter", name)]));
    let explain = |name: &str| {
        signed(command(request::EXPLAIN_ACCESS, &[("username", name), ("resource", "Topic:T"), ("actions", "Pub")]))
    };
    let own = call(&mut client, details("ali")).await;
    assert_eq!((own[0]["username"].as_str(), own.get(1)), (Some("ali"), None));
    assert_eq!(call(&mut client, explain("ali")).await["allowed"], false);
    for denied in [details("alice"), details(""), explain("alice"), signed(command(request::GET_USER_TABLE, &[]))] {
        assert_eq!(client.call(denied).await.code, response::NO_PERMISSION);
    }
}

#[tokio::test]
async fn import_adds_only_new_users() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    call(&mut client, create_user("alice")).await;
    let mut table = UserTable::default();
    ["alice", "bob"].into_iter().for_each(|name| table.add_user(name, "another", UserType::Normal).unwrap());
    let imported = call(&mut client, command(request::IMPORT_USERS, &[]).with_body(table.to_json())).await;
    assert_eq!(imported, json!({"added": ["bob"], "skipped": ["alice"]}));
}

#[tokio::test]
async fn responses_and_audit_have_no_password_and_no_key() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let misplaced = json!({"gracePeriodMs": PASSWORD}).to_string();
    let mut seen = Vec::new();
    for (request, code) in [
        (create_user("alice"), response::SUCCESS),
        (create_user("alice").with_body(r#"{"password":"another"}"#), response::NO_PERMISSION),
        (create_user("no spaces"), response::INVALID_PARAMETER),
        (allow_orders("alice"), response::SUCCESS),
        (command(request::CHANGE_USER, &[]).with_body(misplaced.clone()), response::INVALID_PARAMETER),
        (command(request::IMPORT_USERS, &[]).with_body(misplaced), response::INVALID_PARAMETER),
        (command(request::AUTH_GET_USER, &[("username", "alice")]), response::SUCCESS),
        (command(request::LIST_USER_DETAILS, &[]), response::SUCCESS),
        (command(request::GET_BROKER_CONFIG, &[]), response::SUCCESS),
    ] {
        let response = client.call(request).await;
        assert_eq!(response.code, code, "{:?}", response.remark);
        seen.push(format!("{:?} {}", response.remark, String::from_utf8_lossy(&response.body)));
    }
    let audit = call(&mut client, command(request::LIST_AUDIT, &[])).await;
    let actions: Vec<&Value> = audit.as_array().unwrap().iter().map(|line| &line["action"]).collect();
    assert_eq!(actions, ["put acl User:alice", "create user alice"]);
    seen.push(fs::read_to_string(env.directory.path().join("checkback/audit.jsonl")).unwrap());
    let key = key_of(env.directory.path(), "alice");
    assert!(seen.iter().all(|text| !text.contains(PASSWORD) && !text.contains(&key)), "{seen:?}");
}

#[tokio::test]
async fn change_that_cannot_be_saved_is_not_visible() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    fs::create_dir_all(env.directory.path().join(FILE)).unwrap();
    let mut client = broker.connect().await;
    assert_eq!(client.call(create_user("alice")).await.code, response::SERVICE_NOT_AVAILABLE);
    assert_eq!(call(&mut client, command(request::AUTH_LIST_USER, &[])).await, Value::Null);
}

#[test]
fn damaged_user_file_stops_the_start_and_is_named_without_its_keys() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    ["alice", "bob"].into_iter().for_each(|name| add_offline(root, name));
    let key = key_of(root, "alice");
    let whole = fs::read_to_string(root.join(FILE)).unwrap();
    for damaged in ["", &whole[..whole.len() / 2], &whole.replace("Normal", "Super")] {
        fs::write(root.join(FILE), damaged).unwrap();
        let error = Node::open(NodeOptions::new(config_of(root))).err().unwrap().to_string();
        assert!(error.contains("users.json is damaged") && !error.contains(&key), "{error}");
        let report = format!("{:?}", verify_store(&config_of(root)).unwrap());
        assert!(report.contains("users.json is damaged") && !report.contains(&key), "{report}");
    }
}

#[tokio::test]
async fn offline_edit_is_rejected_while_a_broker_runs() {
    let directory = tempfile::tempdir().unwrap();
    let broker = BrokerEnv::on(Arc::new(FileBackend::new(directory.path()).unwrap())).start().await;
    assert!(matches!(edit_user_table(directory.path(), |_| Ok(())), Err(EditUsersError::InUse(_))));
    broker.stop().await.unwrap();
}

#[test]
fn offline_edit_is_rejected_on_a_replica_unless_it_is_to_bootstrap_a_group() {
    let [joining, first] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    StoreIdentity::joining("broker-a").write(&FileBackend::new(joining.path()).unwrap()).unwrap();
    let error = edit_user_table(joining.path(), |_| Ok(())).unwrap_err().to_string();
    assert!(error.contains("is a replica of broker-a"), "{error}");
    bootstrap_group(&config_of(first.path())).unwrap();
    add_offline(first.path(), "alice");
    assert_eq!(saved_names(first.path()), "alice");
}

#[tokio::test]
async fn initial_user_is_created_as_super_and_never_changed() {
    let env = BrokerEnv::new();
    let mut keys = Vec::new();
    for password in ["first", "second"] {
        let setting = format!("initAuthenticationUser={}", json!({"username": "admin", "password": password}));
        env.start_with(|config| _ = config.apply(&setting).unwrap()).await.stop().await.unwrap();
        keys.push(key_of(env.directory.path(), "admin"));
    }
    assert!(read_user_table(env.directory.path()).unwrap().get("admin").unwrap().is_super());
    assert_eq!(keys[0], keys[1]);
}

#[tokio::test]
async fn initial_user_is_not_created_beside_another_super_user() {
    let env = BrokerEnv::new();
    edit_user_table(env.directory.path(), |users| users.add_user("successor", PASSWORD, UserType::Super)).unwrap();
    let setting = format!("initAuthenticationUser={}", json!({"username": "admin", "password": PASSWORD}));
    env.start_with(|config| _ = config.apply(&setting).unwrap()).await.stop().await.unwrap();
    assert_eq!(saved_names(env.directory.path()), "successor");
}

#[tokio::test]
async fn store_is_private_before_its_first_user() {
    let env = BrokerEnv::new();
    let root = env.directory.path();
    fs::set_permissions(root, fs::Permissions::from_mode(0o755)).unwrap();
    let _broker = env.start().await;
    assert_eq!(fs::metadata(root).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn forged_record_in_a_body_is_no_message() {
    /// The place of the body in a record with IPv4 hosts.
    const BODY_AT: u64 = 88;
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &[], &[("g", "T", "*")]).await;
    let (_, at) = parse_offset_id(&client.send(SendBuilder::to("T")).await.msg_id).unwrap();
    let mut forged = client.call(view(at)).await.body.to_vec();
    let real = StoredMessage::decode(&forged.clone().into()).unwrap();
    let next = at.plus(u64::from(real.size));
    let inside = next.plus(BODY_AT);
    record::stamp(&mut forged, real.queue_offset, inside, real.store_timestamp);
    let carrier = client.send(SendBuilder::to("T").body(forged)).await;
    assert_eq!(parse_offset_id(&carrier.msg_id).unwrap().1, next);
    for request in [view(inside), back(inside, "g", -1, None)] {
        let remark = client.call(request).await.remark.unwrap_or_default();
        assert!(remark.contains("there is no message"), "{remark}");
    }
}
