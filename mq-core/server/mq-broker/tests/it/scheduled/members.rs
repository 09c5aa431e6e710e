//! Which member gets a message: old and new ones, those with other tags, and those that pull.

use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CloneGroupOffset, OffsetResponse};
use mq_test_support::TIMEOUT;

use super::*;
use crate::clients::{lock, locked, queue};
use crate::group::call_ok;
use crate::harness::{PullBuilder, commit_offset, query_offset};

#[tokio::test]
async fn member_that_does_not_ask_for_order_gets_one_message_of_a_key_at_a_time() {
    let (_env, broker, member, _client) = start().await;
    let mut old = Member::connect(&broker.node).await;
    old.request.orders_by_key = false;
    member.receive().await;
    member.send("a1 a2 b1").await;
    let firsts = old.expect(&["a1", "b1"]).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    old.ack(&firsts).await;
    old.expect(&["a2"]).await;
}

#[tokio::test]
async fn group_decides_about_order_by_its_attribute() {
    for (order, asks, expected) in [(None, false, 2), (Some("key"), false, 1), (Some("none"), true, 2)] {
        let (_env, _broker, mut member, _client) = start().await;
        (member.request.orders_by_key, member.request.max_messages) = (asks, 1);
        member
            .set_group(|group| group.attributes.extend(order.map(|order| ("+consume.order".into(), order.into()))))
            .await;
        member.send("a1 a2").await;
        assert_eq!(member.receive().await.len() + member.receive().await.len(), expected, "{order:?}");
    }
}

#[tokio::test]
async fn key_keeps_its_order_when_it_moves_to_an_added_queue() {
    let (_env, _broker, member, _client) = start().await;
    member.receive().await;
    member.send_to(1, &backlog('a', 0..100).join(" ")).await;
    member.set_queues(4).await;
    member.send_to(3, "a100").await;
    member.send_to(0, "a101").await;
    assert_eq!(member.finish(102).await, backlog('a', 0..102));
}

#[tokio::test]
async fn scheduler_waits_for_the_orderly_pop_that_precedes_it() {
    let (_env, broker, member, _client) = start().await;
    let mut orderly = Member::connect(&broker.node).await;
    (orderly.request.orders_by_key, orderly.request.is_orderly) = (false, true);
    member.send("a1").await;
    let first = orderly.expect(&["a1"]).await;
    member.send("a2 x1 x2").await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    orderly.ack(&first).await;
    orderly.expect(&["a2", "x1"]).await;
}

#[tokio::test]
async fn waiting_member_gets_the_next_message_once_its_key_is_free() {
    let (_env, broker, member, _client) = start().await;
    let mut waiting = Member::connect(&broker.node).await;
    waiting.request.wait = TIMEOUT;
    member.send("a1").await;
    let first = member.expect(&["a1"]).await;
    member.send("a2").await;
    let ack_once_it_waits = async {
        let held = async || member.service.waiting_pops(&member.connection, "g", "T", None).await.unwrap() == 1;
        eventually("the receive is held", held).await;
        member.ack(&first).await;
        assert!(!held().await);
    };
    assert_eq!(bodies(&tokio::join!(waiting.receive(), ack_once_it_waits).0), ["a2"]);
}

#[tokio::test]
async fn messages_of_a_tag_wait_five_minutes_for_its_only_member_also_after_a_restart() {
    let (env, broker, mut new, _client) = start().await;
    new.request.filter = "paid || refunded".into();
    new.receive().await;
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let (mut old, mut new) = (Member::connect(&broker.node).await, Member::connect(&broker.node).await);
    (old.request.filter, new.request.filter) = ("paid".into(), "paid || refunded".into());
    old.send("a1/refunded a2/paid x1/other b1/paid").await;
    old.ack(&old.expect(&["b1"]).await).await;
    new.ack(&new.expect(&["a1", "a2"]).await).await;

    new.service.disconnect(&new.connection);
    old.send("a3/refunded a4/paid").await;
    for _ in 0..15 {
        env.clock.advance(Duration::from_secs(20));
        assert_eq!(bodies(&old.receive().await), NOTHING);
    }
    env.clock.advance(Duration::from_secs(20));
    old.expect(&["a4"]).await;
}

#[tokio::test]
async fn key_stays_held_while_a_member_waits_for_one_that_pulls() {
    let (env, _broker, member, mut client) = start().await;
    member.send("a1 a2").await;
    member.give_up(&member.expect(&["a1", "a2"]).await[0]).await;
    client.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    for _ in 0..3 {
        env.clock.advance(Duration::from_secs(20));
        assert_eq!(bodies(&member.receive().await), NOTHING);
        // The broker looks ten times a second.
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    assert!(member.state(1).await.wait.is_some());
}

#[tokio::test]
async fn group_that_begins_to_pull_stops_its_pops_and_gets_their_unfinished_messages() {
    let (env, _broker, member, mut client) = start().await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    member.send(&backlog('a', 1..100).join(" ")).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    client.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    member.send("x1").await;
    assert_eq!(bodies(&member.receive().await), NOTHING);

    member.service.disconnect(&member.connection);
    assert_eq!(client.pull(PullBuilder::new("T", 0, 100).by("g")).await[0].message.body, "x1");
    env.clock.advance(Duration::from_secs(31));
    eventually("the messages are retries of pulls", async || equal(client.max_offset("%RETRY%g", 0).await, 100)).await;
    let mut retries = Vec::new();
    while retries.len() < 100 {
        let pulled = client.pull(PullBuilder::new("%RETRY%g", 0, i64::try_from(retries.len()).unwrap()).by("g")).await;
        retries.extend(pulled.iter().map(|stored| String::from_utf8_lossy(&stored.message.body).into_owned()));
    }
    assert_eq!(retries, backlog('a', 0..100));
}

#[tokio::test]
async fn topic_is_not_locked_before_the_handed_over_messages_are_finished_even_if_nobody_has_them() {
    let (_env, _broker, member, mut client) = start().await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    client.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    let (retries, topic) = ([queue("broker-a", "%RETRY%g", 0)], [queue("broker-a", "T", 0)]);
    assert_eq!(locked(&mut client, "puller", &retries).await, [0]);
    eventually("the message is handed over", async || equal(client.max_offset("%RETRY%g", 0).await, 1)).await;

    lock(&mut client, request::UNLOCK_BATCH_MQ, "puller", &retries).await;
    // The broker looks ten times a second.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(locked(&mut client, "puller", &topic).await.is_empty());

    call_ok(&mut client, commit_offset("g", "%RETRY%g", 0, 1)).await;
    eventually("the topic is locked", async || equal(locked(&mut client, "puller", &topic).await, [0])).await;
}

#[tokio::test]
async fn cloned_offsets_do_not_pass_a_message_that_is_handed_over() {
    let (_env, _broker, member, mut client) = start().await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    client.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    let retries = [queue("broker-a", "%RETRY%g", 0)];
    assert_eq!(locked(&mut client, "puller", &retries).await, [0]);
    eventually("the message is handed over", async || equal(client.max_offset("%RETRY%g", 0).await, 1)).await;
    call_ok(&mut client, commit_offset("g", "T", 0, 1)).await;

    let header = CloneGroupOffset { src_group: "g".into(), dest_group: "heirs".into(), topic: None, offline: None };
    call_ok(&mut client, Command::request_with(request::CLONE_GROUP_OFFSET, &header)).await;
    let response = client.call(query_offset("heirs", "T", 0, Some(false))).await;
    assert_eq!(response.header::<OffsetResponse>().unwrap().offset.0, 0);
}
