//! Copies and retries reach a group whatever kind of consumer it has now, and a skipped message is kept.

use std::time::Duration;

use mq_protocol::codes::response;
use mq_protocol::dead_letter::{RedeliveryRequest, SKIPPED_ERROR, SkipRequest};
use mq_protocol::ids::LogOffset;
use mq_test_support::{equal, eventually};

use super::*;
use crate::harness::commit_offset;
use crate::pop::{self, pop, popped, waiting};
use crate::retries::{back, next};

fn redeliver(group: &str, log_offset: LogOffset) -> Command {
    let redelivery = RedeliveryRequest { group: group.to_owned(), log_offset };
    Command::request(request::REDELIVER_MESSAGE).with_body(to_json(&redelivery))
}

fn skip(offset: u64) -> Command {
    let skip = SkipRequest { group: "g".into(), topic: "T".into(), queue: QueueId(0), offset: QueueOffset(offset) };
    Command::request(request::SKIP_MESSAGE).with_body(to_json(&skip))
}

/// Pops and acknowledges until `count` messages have come. Returns their bodies with their used attempts, sorted.
async fn handle_by_pops(client: &mut Client, count: usize) -> Vec<String> {
    let mut handled = Vec::new();
    eventually("the messages are popped", async || {
        for message in popped(client, &pop("g", "T")).await {
            handled.push(format!("{} {}", message.body(), message.message.message.reconsume_times));
            call_ok(client, message.ack()).await;
        }
        handled.len() >= count
    })
    .await;
    handled.sort_unstable();
    handled
}

#[tokio::test]
async fn group_that_begins_to_pop_gets_the_retries_and_dead_letters_of_its_pulls() {
    let (env, broker, mut client) = start().await;
    let mut puller = broker.connect().await;
    puller.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    // The levels are 1 s, 1 s, 10 s, and none.
    for (offset, (body, level)) in (0..).zip([("a", 1), ("b", 1), ("late", 3), ("dead", -1)]) {
        client.send(SendBuilder::to("T").body(body)).await;
        let failed = next(&mut puller, "T", offset).await;
        call_ok(&mut puller, back(failed.log_offset, "g", level, None)).await;
    }
    call_ok(&mut puller, commit_offset("g", "T", 0, 4)).await;
    env.clock.advance(Duration::from_secs(1));
    assert_eq!(resend(&mut client, all_open()).await, 1);
    drop(puller);

    assert_eq!(handle_by_pops(&mut client, 3).await, ["a 1", "b 1", "dead 0"]);
    env.clock.advance(Duration::from_secs(9));
    assert_eq!(handle_by_pops(&mut client, 1).await, ["late 1"]);
    eventually("no retry is left", async || equal(client.offset("g", RETRIES, 0, Some(false)).await, Ok(4))).await;
}

#[tokio::test]
async fn group_that_begins_to_pull_gets_the_retries_of_its_pops() {
    let (env, broker, mut client) = start().await;
    client.send(SendBuilder::to("T").body("failed")).await;
    client.send(SendBuilder::to("T").body("pulled")).await;
    let mut popper = broker.connect().await;
    let mut one = pop("g", "T");
    one.max_msg_nums = 1;
    assert_eq!(popped(&mut popper, &one).await.len(), 1);
    drop(popper);
    env.clock.advance(Duration::from_secs(60));

    let mut puller = broker.connect().await;
    puller.heartbeat("puller", &[], &[("g", "T", "*")]).await;
    puller.pull(PullBuilder::new("T", 0, 1).by("g")).await;
    let retry = next(&mut puller, RETRIES, 0).await.message;
    assert_eq!((&retry.body[..], retry.reconsume_times), (&b"failed"[..], 1));
    assert_eq!(retry.property(name::RETRY_TOPIC), Some("T"));
}

#[tokio::test]
async fn stored_message_is_delivered_again_to_one_group_that_pops() {
    let (_env, broker, mut client) = start().await;
    call_ok(&mut client, group("other", MAX_RETRIES)).await;
    client.send(SendBuilder::to("T").body("paid")).await;
    let stored = next(&mut client, "T", 0).await;
    let rejection = client.call(redeliver("other", stored.log_offset)).await;
    assert_eq!(rejection.code, response::ILLEGAL_OPERATION, "that group does not read the topic");

    let mut consumer = broker.connect().await;
    assert_eq!(handle_by_pops(&mut consumer, 1).await, ["paid 0"]);
    let request = waiting(pop("g", "T"));
    let held = consumer.post(pop::command(&request)).await;
    call_ok(&mut client, redeliver("g", stored.log_offset)).await;
    let again = pop::messages(&request, &consumer.response(held).await).remove(0);
    assert_eq!(again.message.message.property(name::UNIQ_KEY), stored.message.property(name::UNIQ_KEY));
    assert_eq!(client.max_offset("T", 0).await, 1);
}

#[tokio::test]
async fn half_message_is_not_delivered_on_request() {
    let (_env, _broker, mut client) = start().await;
    call_ok(&mut client, commit_offset("g", "T", 0, 0)).await;
    let half = client.send(SendBuilder::to("T").half("key")).await;
    let (_, at) = mq_protocol::message_id::parse_offset_id(&half.msg_id).unwrap();
    assert_eq!(client.call(redeliver("g", at)).await.code, response::ILLEGAL_OPERATION);
}

#[tokio::test]
async fn redelivered_dead_letter_counts_as_resent() {
    let (_env, _broker, mut client) = start().await;
    add_letters(&mut client, 2).await;
    let rows = list(&mut client, all_open(), 10).await;
    call_ok(&mut client, redeliver("g", rows[1].log_offset)).await;
    assert_eq!(states(&mut client).await, [Open, Resent]);
    assert_eq!(client.call(redeliver("g", rows[1].log_offset)).await.code, response::ILLEGAL_OPERATION);
    assert_eq!(retried_bodies(&mut client).await, ["m1"]);
}

#[tokio::test]
async fn skipped_message_becomes_a_dead_letter_that_holds_nothing_back() {
    let (_env, _broker, mut client) = start().await;
    for body in ["stuck", "next"] {
        client.send(SendBuilder::to("T").body(body)).await;
    }
    let mut one_in_order = pop("g", "T");
    one_in_order.order = Some(true);
    one_in_order.max_msg_nums = 1;
    assert_eq!(popped(&mut client, &one_in_order).await[0].body(), "stuck");
    assert_eq!(client.call(skip(1)).await.code, response::ILLEGAL_OPERATION, "an earlier message is unconsumed");
    call_ok(&mut client, skip(0)).await;
    assert_eq!(client.call(skip(0)).await.code, response::ILLEGAL_OPERATION, "it is skipped already");
    let following = popped(&mut client, &one_in_order).await.remove(0);
    assert_eq!(following.body(), "next");
    call_ok(&mut client, following.ack()).await;

    let rows = list(&mut client, all_open(), 10).await;
    let found: Vec<_> = rows.iter().map(|row| (row.topic.as_deref(), row.error.as_deref())).collect();
    assert_eq!(found, [(Some("T"), Some(SKIPPED_ERROR))]);
    resend(&mut client, all_open()).await;
    assert_eq!(popped(&mut client, &waiting(one_in_order)).await[0].body(), "stuck");
}
