//! Tests of a clock that was ahead and is corrected. A broker that takes over from one with a faster clock sees the same.

use std::time::Duration;

use mq_protocol::header::PopMessage;
use mq_protocol::ids::UnixMillis;
use mq_store::Clock;
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, Client, PullBuilder, START, SendBuilder, TestBroker};
use crate::pop;

const DELAY: Duration = Duration::from_secs(1800);
const SECOND: Duration = Duration::from_secs(1);
const YEAR: Duration = Duration::from_secs(365 * 86_400);

async fn start(env: &BrokerEnv) -> (TestBroker, Client) {
    let broker = env.start_with(|config| config.delay_levels = "30m 0s 0s".parse().unwrap()).await;
    let client = broker.connect().await;
    (broker, client)
}

/// Returns how many messages `T` has after the schedule has made a whole pass over its levels.
async fn delivered(client: &mut Client) -> u64 {
    // A pass visits the levels in ascending order, and stays at one while messages arrive there. So only a marker of
    // a lower level than the one before proves that a new pass has begun.
    for level in ["3", "2"] {
        let before = client.max_offset("marker", 0).await;
        client.send(SendBuilder::to("marker").property("DELAY", level)).await;
        eventually("the marker is delivered", async || client.max_offset("marker", 0).await > before).await;
    }
    client.max_offset("T", 0).await
}

#[tokio::test]
async fn a_delayed_message_of_a_clock_that_was_ahead_waits_for_its_delay() {
    for (ahead, restarts) in [(SECOND * 10, false), (SECOND * 10, true), (YEAR, false), (YEAR, true)] {
        let env = BrokerEnv::new();
        env.clock.set(START.plus(ahead));
        let (mut broker, mut client) = start(&env).await;
        client.send(SendBuilder::to("T").property("DELAY", "1")).await;
        env.clock.set(START);
        if restarts {
            broker.stop().await.unwrap();
            (broker, client) = start(&env).await;
        }
        for (advance, expected) in [(Duration::ZERO, 0), (DELAY - SECOND, 0), (SECOND, 1)] {
            env.clock.advance(advance);
            assert_eq!(delivered(&mut client).await, expected, "{ahead:?} ahead, restart: {restarts}");
        }
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_delayed_message_that_is_sent_after_the_correction_is_on_time_also_after_a_restart() {
    let env = BrokerEnv::new();
    let (broker, mut client) = start(&env).await;
    for (now, body) in [(START.plus(YEAR), "ahead"), (START, "corrected")] {
        env.clock.set(now);
        client.send(SendBuilder::to("T").property("DELAY", "1").body(body)).await;
    }
    env.clock.advance(DELAY / 2);
    client.send(SendBuilder::to("T").property("DELAY", "1").body("later")).await;
    broker.stop().await.unwrap();
    let (_broker, mut client) = start(&env).await;
    for (advance, expected) in [(Duration::ZERO, 0), (DELAY / 2 - SECOND, 0), (SECOND, 2), (DELAY / 2, 3)] {
        env.clock.advance(advance);
        assert_eq!(delivered(&mut client).await, expected);
    }
}

#[tokio::test]
async fn a_clock_that_is_behind_for_a_while_makes_no_earlier_message_due() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = start(&env).await;
    for now in [START, UnixMillis(START.0 - 86_400_000)] {
        env.clock.set(now);
        client.send(SendBuilder::to("T").property("DELAY", "1")).await;
        assert_eq!(delivered(&mut client).await, 0);
    }
    env.clock.set(START);
    assert_eq!(delivered(&mut client).await, 0);
    env.clock.advance(DELAY);
    assert_eq!(delivered(&mut client).await, 2);
}

#[tokio::test]
async fn a_message_that_was_popped_while_the_clock_was_ahead_comes_again_after_the_correction() {
    for order in [false, true] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = pop::member(&broker).await;
        client.send(SendBuilder::to("T")).await;
        env.clock.set(START.plus(YEAR));
        let pop_request = PopMessage { order: Some(order), ..pop::pop("g", "T") };
        assert_eq!(pop::popped(&mut client, &pop_request).await.len(), 1);
        env.clock.set(START);
        eventually("the popped message comes back", async || {
            let is_back = !pop::popped(&mut client, &pop_request).await.is_empty();
            let passed = env.clock.now().since(START);
            assert!(!is_back || passed.as_millis() as i64 >= pop_request.invisible_time, "in order: {order}");
            env.clock.advance(SECOND * 10);
            is_back
        })
        .await;
    }
}

#[tokio::test]
async fn a_timer_that_is_sent_after_the_correction_is_on_time() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = start(&env).await;
    env.clock.set(START.plus(YEAR));
    client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "1").body("fired")).await;
    client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "60").body("waits")).await;
    env.clock.advance(SECOND);
    eventually("the message is delivered", async || equal(client.max_offset("T", 0).await, 1)).await;
    env.clock.set(START);
    client.send(SendBuilder::to("T").property("TIMER_DELAY_SEC", "5").body("corrected")).await;
    env.clock.advance(SECOND * 5);
    let pulled = client.pull(PullBuilder::new("T", 0, 1).waiting(pop::LONG_TIMEOUT)).await;
    assert_eq!(pulled.iter().map(|stored| &stored.message.body[..]).collect::<Vec<_>>(), [b"corrected"]);
}
