//! Users travel through the log of a group, and no client can read them there.

use std::os::unix::fs::PermissionsExt;

use mq_protocol::ids::LogOffset;
use mq_protocol::message_id::offset_id;
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::topic;

use super::*;
use crate::harness::SendBuilder;
use crate::pop;
use crate::retries::back;
use crate::topics_and_groups::create;
use crate::users::{add_offline, command, create_user, delete_user, saved_names, view};

async fn all_have(group: &Group, names: &str) {
    let has_them = |machine: &ReplicaMachine| saved_names(machine.env.directory.path()) == names;
    eventually("every replica has the users", async || group.machines.iter().all(has_them)).await;
}

#[tokio::test]
async fn acknowledged_changes_of_users_survive_an_immediate_failover() {
    let mut group = Group::start("").await;
    for (change, names) in [(create_user("alice"), "alice"), (delete_user("alice"), "")] {
        let master = group.in_sync(3).await;
        let response = call_with_retry(&mut group.connect(master).await, change).await;
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        group.kill(master).await;
        let successor = group.master_where(|machine| machine != master).await;
        assert_eq!(saved_names(group.machines[successor].env.directory.path()), names);
        group.power_on(master);
    }
}

#[tokio::test]
async fn users_of_the_first_master_replace_those_of_joining_replicas() {
    let mut group = Group::prepare(1, "").await;
    add_offline(group.machines[0].env.directory.path(), "alice");
    add_offline(group.machines[1].env.directory.path(), "stale");
    group.bootstrap().await;
    all_have(&group, "alice").await;
}

#[tokio::test]
async fn deposed_master_loses_a_user_that_it_could_not_commit() {
    let mut group = Group::start("").await;
    let master = group.in_sync(3).await;
    group.kill(master).await;
    // The file is written before the control record, so a crash can leave this state.
    add_offline(group.machines[master].env.directory.path(), "uncommitted");
    group.power_on(master);
    all_have(&group, "").await;
}

#[tokio::test]
async fn initial_user_reaches_all_replicas() {
    let group = Group::start(r#"initAuthenticationUser={"username":"admin","password":"secret"}"#).await;
    all_have(&group, "admin").await;
}

/// Creates a user, and returns the control record with its key. It reads the log as a repair does.
async fn record_with_key(group: &Group, master: usize, client: &mut Client) -> StoredMessage {
    call_ok(client, create_user("alice")).await;
    let range = group::LogRange { from: LogOffset::ZERO, to: group.status(master).unwrap().committed };
    let log = call_ok(client, Command::request(request::GET_LOG_BYTES).with_body(to_json(&range))).await.body;
    let has_key = |stored: &StoredMessage| String::from_utf8_lossy(&stored.message.body).contains("\"key\"");
    record::decode_all(&log).unwrap().into_iter().find(has_key).unwrap()
}

#[tokio::test]
async fn no_read_by_offset_returns_or_quotes_a_control_record() {
    let group = Group::start_stable("").await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    call_ok(&mut client, SendBuilder::to("T").command()).await;
    let stored = record_with_key(&group, master, &mut client).await;
    client.heartbeat("c", &[], &[("g", "T", "*")]).await;
    for at in (0..u64::from(stored.size)).step_by(7).map(|inside| stored.log_offset.plus(inside)) {
        let id = offset_id(group.address(master), at);
        let offset = at.0.to_string();
        for request in [
            view(at),
            command(request::VIEW_MESSAGE_BY_ID, &[("offset", &*offset), ("checkbackAsSlave", "true")]),
            back(at, "g", 0, None),
            back(at, "g", -1, None),
            command(request::CONSUME_MESSAGE_DIRECTLY, &[("consumerGroup", "g"), ("clientId", "c"), ("msgId", &*id)]),
            command(request::RESUME_CHECK_HALF_MESSAGE, &[("msgId", &*id)]),
        ] {
            let code = request.code;
            let response = client.call(request).await;
            let expected = format!("there is no message at commit-log offset {at}, or no longer");
            assert_eq!((response.remark.as_deref(), response.body.len()), (Some(&*expected), 0), "request {code}");
        }
    }
}

#[tokio::test]
async fn no_request_can_name_the_control_topic() {
    let group = Group::start_stable("").await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    let stored = record_with_key(&group, master, &mut client).await;
    let offset = stored.queue_offset.0.to_string();
    let of_queue = |code, more: &[(&'static str, &str)]| {
        let mut fields = vec![("consumerGroup", topic::TOOLS_GROUP), ("topic", topic::CONTROL), ("queueId", "0")];
        fields.extend_from_slice(more);
        command(code, &fields)
    };
    for request in [
        create(topic::CONTROL, 1, 6, ""),
        SendBuilder::to(topic::CONTROL).command(),
        PullBuilder::new(topic::CONTROL, 0, stored.queue_offset.0.cast_signed()).command(),
        pop::command(&pop::pop(topic::TOOLS_GROUP, topic::CONTROL)),
        of_queue(request::PEEK_MESSAGE, &[("maxMsgNums", "32")]),
        of_queue(request::QUERY_CONSUME_QUEUE, &[("index", "0"), ("count", "32")]),
        // It would have the record copied to a retry topic.
        of_queue(
            request::CHANGE_MESSAGE_INVISIBLETIME,
            &[("offset", &*offset), ("invisibleTime", "1"), ("extraInfo", "0 0 1 0 0 broker-a 0")],
        ),
    ] {
        let code = request.code;
        let response = client.call(request).await;
        let remark = response.remark.unwrap_or_default();
        assert!(response.code != response::SUCCESS && remark.contains(topic::CONTROL), "request {code}: {remark}");
    }
    let response = client.call(Command::request(request::GET_USER_TABLE)).await;
    assert_eq!((response.code, response.body.len()), (response::NO_PERMISSION, 0));
}

#[tokio::test]
async fn only_its_owner_can_enter_the_log_of_a_replica() {
    let group = Group::start("").await;
    let log = group.machines[group.in_sync(3).await].config.store_root.join("commitlog");
    assert_eq!(std::fs::metadata(log).unwrap().permissions().mode() & 0o777, 0o700);
}
