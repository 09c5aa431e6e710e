//! What operators see of a scheduled group, and how they move it.

use mq_protocol::body::{DeliveryWait, KeyHolderState, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::dead_letter::SkipRequest;
use mq_protocol::header::ResetOffset;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};

use super::*;
use crate::group::call_ok;
use crate::harness::PullBuilder;
use crate::needed::{outlive_files, start_on};
use crate::retention::summary;
use crate::topics_and_groups::delete;

/// Leaves `a0` waiting for its retry, and so many messages behind it.
async fn hold_key(member: &Member, waiting: usize) {
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    member.send(&backlog('a', 1..waiting + 1).join(" ")).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
}

async fn skip(client: &mut Client, offset: u64) {
    let skip = SkipRequest { group: "g".into(), topic: "T".into(), queue: QueueId(0), offset: QueueOffset(offset) };
    call_ok(client, Command::request(request::SKIP_MESSAGE).with_body(to_json(&skip))).await;
}

/// `None`: to the end of all queues.
async fn reset(client: &mut Client, offset: Option<i64>) {
    let queue_id = offset.and(Some(0));
    let header = ResetOffset {
        topic: "T".into(),
        group: "g".into(),
        timestamp: UnixMillis(-1),
        is_force: Some(true),
        queue_id,
        offset,
    };
    call_ok(client, Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &header)).await;
}

#[tokio::test]
async fn waiting_messages_are_lag_and_name_the_message_that_holds_their_key() {
    let (_env, _broker, member, mut client) = start().await;
    hold_key(&member, 99).await;
    eventually("the waiting copies are visible", async || {
        let summary = summary(&mut client, "g").await;
        equal((summary.lag, summary.in_flight), (100, 0))
    })
    .await;
    for offset in [1, 99] {
        let Some(DeliveryWait::Key { message_id, state, error }) = member.state(offset).await.wait else {
            panic!("{offset} does not wait")
        };
        assert_eq!((message_id.as_deref(), error.as_deref()), (Some("a0"), Some("the partner is down")));
        assert!(matches!(state, KeyHolderState::Retry { .. }));
    }
}

#[tokio::test]
async fn replay_keeps_the_unfinished_messages_and_their_order() {
    let (env, _broker, member, mut client) = start().await;
    member.send("b1").await;
    member.finish(1).await;
    hold_key(&member, 2).await;
    reset(&mut client, Some(0)).await;
    assert_eq!(member.finish(1).await, ["b1"]);
    env.clock.advance(FIRST_RETRY);
    assert_eq!(member.finish(3).await, ["a0", "a1", "a2"]);
}

#[tokio::test]
async fn reset_to_a_later_message_keeps_those_that_wait() {
    let (env, _broker, member, mut client) = start().await;
    hold_key(&member, 2).await;
    member.send("x1 x2").await;
    for offset in [4, 3] {
        reset(&mut client, Some(offset)).await;
        member.finish(5 - usize::try_from(offset).unwrap()).await;
    }
    env.clock.advance(FIRST_RETRY);
    assert_eq!(member.finish(3).await, ["a0", "a1", "a2"]);
}

#[tokio::test]
async fn skipped_message_whose_original_has_expired_is_a_dead_letter() {
    let env = BrokerEnv::new();
    let (broker, mut client) = start_on(&env).await;
    let mut member = Member::set_up(&broker.node).await;
    hold_key(&member, 64).await;
    env.clock.advance(FIRST_RETRY);
    member.request.max_messages = 1;
    for body in backlog('a', 0..64) {
        member.ack(&member.expect(&[&body]).await).await;
    }
    member.fail(&member.expect(&["a64"]).await[0]).await;
    outlive_files(&mut client, &env.clock).await;
    skip(&mut client, 64).await;
    assert_eq!(client.pull(PullBuilder::new("%DLQ%g", 0, 0)).await[0].message.body, "a64");
}

#[tokio::test]
async fn skipping_the_backlog_releases_all_keys() {
    let (_env, _broker, member, mut client) = start().await;
    hold_key(&member, 99).await;
    reset(&mut client, None).await;
    member.send("a100").await;
    member.ack(&member.expect(&["a100"]).await).await;
    assert_eq!(summary(&mut client, "g").await.lag, 0);
}

#[tokio::test]
async fn skipped_message_is_a_dead_letter_that_holds_no_key() {
    let (_env, _broker, member, mut client) = start().await;
    hold_key(&member, 1).await;
    skip(&mut client, 0).await;
    member.expect(&["a1"]).await;
    assert_eq!(summary(&mut client, "g").await.open_dead_letters, 1);
}

#[tokio::test]
async fn deleted_topic_holds_no_key_of_its_successor_also_after_a_restart() {
    let (env, broker, member, mut client) = start().await;
    hold_key(&member, 99).await;
    call_ok(&mut client, delete("T")).await;
    broker.stop().await.unwrap();
    let broker = env.start().await;
    let member = Member::set_up(&broker.node).await;
    member.send("a100").await;
    member.expect(&["a100"]).await;
}

#[tokio::test]
async fn keys_that_wait_for_a_retry_or_a_dead_letter_are_listed_with_their_errors() {
    let (_env, _broker, member, _client) = start().await;
    member.send("a0 b0 c0 x0").await;
    let firsts = member.expect(&["a0", "b0", "c0", "x0"]).await;
    member.give_up(&firsts[0]).await;
    member.fail(&firsts[1]).await;
    member.fail(&firsts[3]).await;

    let stuck = member.service.stuck_keys(&member.connection, "g".into()).await.unwrap();
    let rows: Vec<_> = stuck.iter().map(|key| (&*key.key, key.offset.0, key.attempts, &*key.error)).collect();
    assert_eq!(rows, [("a", 0, 1, "a dead letter: the order is invalid"), ("b", 1, 1, "the partner is down")]);
}

#[tokio::test]
async fn damaged_message_holds_only_its_key_until_it_is_skipped() {
    let (env, _broker, member, mut client) = start().await;
    member.send("a-damaged").await;
    member.fail(&member.expect(&["a-damaged"]).await[0]).await;
    member.send("a1 b0").await;
    env.clock.advance(FIRST_RETRY);
    eventually("the retry is due", async || equal(member.state(0).await.wait, Some(DeliveryWait::Consumer))).await;
    env.damage_log(b"a-damaged");
    member.ack(&member.expect(&["b0"]).await).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);

    skip(&mut client, 0).await;
    member.expect(&["a1"]).await;
}
