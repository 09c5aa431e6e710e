//! Tests of which groups keep their messages, and of what a group gets when it returns.

use mq_protocol::body::{ConsumerData, HeartbeatData, MessageModel, Subscription};
use mq_protocol::topic::TOOLS_GROUP;

use super::*;
use crate::group::{Group, distinct_bodies};
use crate::retention::summary;

#[tokio::test]
async fn stopped_groups_get_every_message_in_order_after_30_days_of_restarts_and_failovers() {
    let mut replicas = Group::start_stable(SETTINGS).await;
    let clock = replicas.machines[0].clock.clone();
    let mut client = replicas.connect(replicas.in_sync(3).await).await;
    for topic in ["Pulled", "Popped"] {
        create_topic(&mut client, topic).await;
    }
    subscribe(&mut client, "pullers", "Pulled").await;
    call_ok(&mut client, group("poppers", 16)).await;
    assert!(popped(&mut client, &pop("poppers", "Popped")).await.is_empty());

    let mut sent_until = LogOffset::ZERO;
    for round in 0..10 {
        let master = replicas.in_sync(3).await;
        client = replicas.connect(master).await;
        for topic in ["Pulled", "Popped"] {
            send_numbers(&mut client, topic, 3 * round..3 * (round + 1)).await;
        }
        sent_until = status(&mut client).await.committed_end;
        outlive_files(&mut client, &clock).await;
        if round % 4 == 1 {
            replicas.kill(master).await;
            replicas.master_where(|successor| successor != master).await;
            replicas.power_on(master);
        }
    }
    client = replicas.connect(replicas.in_sync(3).await).await;
    delete_files_below(&mut client, sent_until).await;
    client.close();
    let empty = (replicas.in_sync(3).await + 1) % 3;
    replicas.kill(empty).await;
    replicas.wipe(empty);
    replicas.power_on(empty);
    replicas.in_sync(3).await;
    replicas.transfer(empty).await;

    let mut client = replicas.connect(empty).await;
    assert_eq!(pull_all(&mut client, "pullers", "Pulled").await, numbers(0..30));
    assert_eq!(pop_all(&mut client, "poppers", "Popped", 30).await, numbers(0..30));
    assert!(status(&mut client).await.local_start >= sent_until, "the new master has only the copies");
}

#[tokio::test]
async fn group_that_returns_after_weeks_gets_a_message_again_that_it_fails() {
    for is_carried in [false, true] {
        let (env, _broker, mut client) = start().await;
        send_numbers(&mut client, "T", 0..1).await;
        subscribe(&mut client, "g", "T").await;
        if is_carried {
            outlive_files(&mut client, &env.clock).await;
        }
        let end = close_files(&mut client).await;
        env.clock.advance(21 * DAY);
        assert_eq!(popped(&mut client, &pop("g", "T")).await.len(), 1, "carried: {is_carried}");
        delete_files_below(&mut client, end).await;

        env.clock.advance(Duration::from_secs(60));
        eventually("the retry is stored", async || equal(client.max_offset("%RETRY%g+T", 0).await, 1)).await;
        // The group has no offset in its retry topic yet.
        outlive_files(&mut client, &env.clock).await;
        assert_eq!(pop_all(&mut client, "g", "T", 1).await, ["0"], "carried: {is_carried}");
    }
}

#[tokio::test]
async fn dense_backlog_keeps_its_files_and_is_not_copied() {
    let (env, _broker, mut client) = start().await;
    fill_files(&mut client, 4).await;
    subscribe(&mut client, "g", "Fill").await;
    let end = status(&mut client).await.committed_end;
    env.clock.advance(RETENTION);
    assert_eq!(clean(&mut client).await, 0);
    assert_eq!(status(&mut client).await.committed_end, end);
    let held = summary(&mut client, "g").await.held.remove(0);

    let count = client.max_offset("Fill", 0).await;
    call_ok(&mut client, commit_offset("g", "Fill", 0, count.cast_signed())).await;
    assert_eq!(clean(&mut client).await, 4);
    assert!(summary(&mut client, "g").await.held.is_empty());
    let (_, _, deleted, ..) = pulled(&client.call(PullBuilder::new("Fill", 0, 0).command()).await);
    assert_eq!((&*held.topic, held.messages), ("Fill", deleted));
    assert!((3 * FILE_BYTES..=4 * FILE_BYTES).contains(&held.bytes), "{held:?}");
}

/// Lets a broadcast consumer read a topic. It stores its offsets itself.
async fn read_by_broadcast(client: &mut Client, topic: &str) {
    let consumer = ConsumerData {
        group_name: "listeners".into(),
        message_model: MessageModel::Broadcasting,
        subscription_data_set: vec![Subscription::tags(topic, "*", 1)],
        ..ConsumerData::default()
    };
    let data = HeartbeatData { client_id: "c".into(), consumer_data_set: vec![consumer], ..HeartbeatData::default() };
    call_ok(client, Command::request(request::HEART_BEAT).with_body(to_json(&data))).await;
    client.pull(PullBuilder::new(topic, 0, 0).by("listeners")).await;
}

#[tokio::test]
async fn unread_messages_expire_only_where_a_user_has_chosen_that() {
    let (env, _broker, mut client) = start().await;
    call_ok(&mut client, create("OwnRetention", 1, 6, "+reserve.time=72")).await;
    let topics = ["Default", "OwnRetention", "Declined", "Anonymous", "AnonymousThatKeeps", "Tools", "Broadcast"];
    for topic in topics {
        send_numbers(&mut client, topic, 0..2).await;
    }
    for (name, topic) in [
        ("g", "Default"),
        ("g", "OwnRetention"),
        ("declines", "Declined"),
        ("anonymous_Anonymous", "Anonymous"),
        ("anonymous_keeps", "AnonymousThatKeeps"),
    ] {
        subscribe(&mut client, name, topic).await;
    }
    for request in [
        keep_unfinished("declines", false),
        keep_unfinished("anonymous_keeps", true),
        commit_offset(TOOLS_GROUP, "Tools", 0, 0),
    ] {
        call_ok(&mut client, request).await;
    }
    read_by_broadcast(&mut client, "Broadcast").await;

    outlive_files(&mut client, &env.clock).await;
    let mut kept = Vec::new();
    for topic in topics {
        if !distinct_bodies(&mut client, topic).await.is_empty() {
            kept.push(topic);
        }
    }
    assert_eq!(kept, ["Default", "AnonymousThatKeeps"]);
}
