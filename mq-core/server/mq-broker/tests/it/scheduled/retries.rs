//! What follows a failure, and what it holds back.

use mq_broker::{ErrorKind, VisibilityChange};
use mq_protocol::body::DeliveryWait;
use mq_protocol::dead_letter::DeadLetterFilter;
use serde_json::json;

use super::*;
use crate::dead_letters::{dismiss_all, resend};
use crate::harness::PullBuilder;

/// Fails the first message of queue 0 so many times, and returns the interval after each, in seconds.
async fn intervals(env: &BrokerEnv, member: &Member, failures: i32) -> Vec<f64> {
    let mut intervals = Vec::new();
    for failed in 0..failures {
        let message = member.expect(&["x1"]).await.remove(0);
        assert_eq!(message.failed_attempts, failed);
        member.fail(&message).await;
        let Some(DeliveryWait::Retry { at, .. }) = member.state(0).await.wait else { panic!("no retry is scheduled") };
        let interval = Duration::from_millis((at - member.service.now().0).cast_unsigned());
        assert_eq!(bodies(&member.receive().await), NOTHING);
        env.clock.advance(interval);
        intervals.push(interval.as_secs_f64());
    }
    intervals
}

fn assert_jittered(found: &[f64], expected: &[f64]) {
    let is_jittered = |(found, expected): (&f64, &f64)| (*expected..=expected * 1.1).contains(found);
    assert!(found.iter().zip(expected).all(is_jittered) && found != expected, "{found:?}");
}

#[tokio::test]
async fn retries_grow_from_ten_seconds_to_two_hours_and_end_in_a_dead_letter() {
    let (env, _broker, member, mut client) = start().await;
    member.send("x1").await;
    let minutes = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30, 60, 120].map(|minutes| f64::from(minutes * 60));
    assert_jittered(&intervals(&env, &member, 16).await, &[&[10.0, 30.0], &minutes[..]].concat());
    member.fail(&member.expect(&["x1"]).await[0]).await;
    eventually("it is a dead letter", async || equal(client.max_offset("%DLQ%g", 0).await, 1)).await;
    let letter = client.pull(PullBuilder::new("%DLQ%g", 0, 0)).await.remove(0).message;
    assert_eq!((letter.reconsume_times, letter.property(name::HANDLER_ERROR)), (17, Some("the partner is down")));
}

#[tokio::test]
async fn exponential_policy_of_the_group_applies() {
    let (env, _broker, member, _client) = start().await;
    let policy =
        json!({"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 100_000, "max": 500_000, "multiplier": 3}});
    member.set_group(|group| group.group_retry_policy = policy).await;
    member.send("x1").await;
    assert_jittered(&intervals(&env, &member, 3).await, &[100.0, 300.0, 500.0]);
}

#[tokio::test]
async fn retry_after_a_time_uses_no_attempt_and_holds_the_key() {
    let (env, _broker, member, _client) = start().await;
    member.set_group(|group| group.retry_max_times = 0).await;
    member.send("a1 a2").await;
    let change = VisibilityChange { invisible_time: Duration::from_hours(1), is_suspended: true };
    let first = member.expect(&["a1", "a2"]).await.remove(0);
    member.try_settle(&first, Settlement::Failure { change, error: String::new() }).await.unwrap();
    member.send("b1").await;
    member.ack(&member.expect(&["b1"]).await).await;
    env.clock.advance(Duration::from_hours(1));
    assert_eq!(member.expect(&["a1", "a2"]).await[0].failed_attempts, 0);
}

#[tokio::test]
async fn long_backlog_of_a_failing_key_is_not_in_flight_and_holds_no_other_key() {
    let (env, broker, member, _client) = start().await;
    member.send("a0").await;
    member.fail(&member.expect(&["a0"]).await[0]).await;
    member.send(&backlog('a', 1..500).join(" ")).await;
    member.send("b1 x1").await;
    member.ack(&member.expect(&["b1", "x1"]).await).await;
    assert_eq!(crate::retention::metric(&broker, "checkback_popped_messages"), 0);
    member.send("a500").await;
    env.clock.advance(FIRST_RETRY);
    assert_eq!(member.finish(501).await, backlog('a', 0..501));
}

#[tokio::test]
async fn resent_dead_letter_takes_its_old_place_and_a_dismissed_one_releases_its_key() {
    let (_env, _broker, member, mut client) = start().await;
    member.send("a1 a2").await;
    member.give_up(&member.expect(&["a1", "a2"]).await[0]).await;
    member.send("a3 b1").await;
    member.ack(&member.expect(&["b1"]).await).await;

    resend(&mut client, DeadLetterFilter::default()).await;
    let run = member.expect(&["a1", "a2", "a3"]).await;
    member.ack(&run[..1]).await;
    member.give_up(&run[1]).await;
    assert_eq!(bodies(&member.receive().await), NOTHING);
    dismiss_all(&mut client).await;
    member.expect(&["a3"]).await;
}

#[tokio::test]
async fn receipt_of_an_expired_delivery_does_not_finish_the_next_one() {
    let (env, _broker, member, _client) = start().await;
    member.send("a1 a2").await;
    let expired = member.expect(&["a1", "a2"]).await;
    env.clock.advance(INVISIBLE);
    let again = member.expect(&["a1"]).await;
    assert_eq!(member.try_settle(&expired[0], Settlement::Ack).await.unwrap_err().kind(), ErrorKind::MessageNotFound);
    assert_eq!(bodies(&member.receive().await), NOTHING);
    member.ack(&again).await;
    assert_eq!((again[0].failed_attempts, member.expect(&["a2"]).await[0].failed_attempts), (1, 0));
}

#[tokio::test]
async fn permanent_error_of_an_unscheduled_group_is_a_dead_letter_too() {
    let (_env, _broker, mut member, mut client) = start().await;
    (member.request.orders_by_key, member.request.is_orderly) = (false, true);
    member.send("a1").await;
    member.give_up(&member.expect(&["a1"]).await[0]).await;
    let letter = client.pull(PullBuilder::new("%DLQ%g", 0, 0)).await.remove(0).message;
    assert_eq!(letter.property(name::HANDLER_ERROR), Some("the order is invalid"));
}

#[tokio::test]
async fn topic_with_priorities_is_read_from_its_highest_queue_and_retries_by_the_policy() {
    let (env, _broker, member, _client) = start().await;
    let mut topic = TopicConfig::new("T", 2, perm::READ_WRITE);
    topic.attributes.insert("+message.type".into(), "PRIORITY".into());
    admitted(async || member.service.put_topics(&member.connection, vec![topic.clone()]).await).await.unwrap();
    member.send_to(0, "x1 x2").await;
    member.send_to(1, "x3").await;
    let messages = member.expect(&["x3", "x1", "x2"]).await;

    member.fail(&messages[0]).await;
    env.clock.advance(FIRST_RETRY);
    member.expect(&["x3"]).await;
}
