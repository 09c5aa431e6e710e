//! Tests of delay levels: messages are invisible until due and delivered once, also across restarts.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::sys_flag;
use mq_store::Backend;
use mq_store::backend::CrashBackend;
use mq_test_support::{equal, eventually, matching};

use crate::harness::{BrokerEnv, ENDLESS_HOLD, PullBuilder, SendBuilder, end, pulled};

#[tokio::test]
async fn delayed_message_reaches_its_queue_when_due() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    let sent = client.send(SendBuilder::to("T").property("DELAY", "2").property("TAGS", "late").body("late")).await;
    assert_eq!(sent.queue_id.0, 0, "the response names the queue that was asked for");
    let opaque = client.post(PullBuilder::new("T", 0, 1).tags("late").waiting(ENDLESS_HOLD).command()).await;
    env.clock.advance(Duration::from_millis(4999));
    assert_eq!(client.max_offset("T", 0).await, 1);
    env.clock.advance(Duration::from_millis(1));
    assert_eq!(pulled(&client.response(opaque).await).4, ["late"]);
}

#[tokio::test]
async fn levels_follow_the_configuration_and_a_level_too_high_is_the_last() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.delay_levels = "1s 2s".parse().unwrap()).await;
    let mut client = broker.connect().await;
    for (level, body) in [("99", "second"), ("1", "first")] {
        client.send(SendBuilder::to("T").property("DELAY", level).body(body)).await;
    }
    for (offset, body) in [(0, "first"), (1, "second")] {
        env.clock.advance(Duration::from_secs(1));
        let response = client.call(PullBuilder::new("T", 0, offset).waiting(ENDLESS_HOLD).command()).await;
        assert_eq!(pulled(&response).4, [body]);
    }
}

#[tokio::test]
async fn delayed_message_is_not_redelivered_after_a_stop_or_a_crash() {
    for crash in [false, true] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let progress = env.directory.path().join("config/delayOffset.json");
        let at_start = std::fs::read(&progress).unwrap();
        let mut client = broker.connect().await;
        for n in 0..40 {
            client
                .send(SendBuilder::to("T").property("DELAY", if n < 30 { "1" } else { "18" }).body(n.to_string()))
                .await;
        }
        env.clock.advance(Duration::from_secs(1));
        eventually("the first level is delivered", async || client.max_offset("T", 0).await >= 30).await;
        if crash {
            // Like after kill -9, the progress file is old.
            broker.abandon().await;
            env.wait_unlocked().await;
            std::fs::write(&progress, &at_start).unwrap();
        } else {
            broker.stop().await.unwrap();
        }
        let broker = env.start().await;
        let mut client = broker.connect().await;
        client.send(SendBuilder::to("T").property("DELAY", "1").body("marker")).await;
        env.clock.advance(Duration::from_secs(1));
        let response = client.call(PullBuilder::new("T", 0, 30).waiting(ENDLESS_HOLD).command()).await;
        let (code, next, .., bodies) = pulled(&response);
        assert_eq!((code, next), (response::SUCCESS, 31), "crash: {crash}");
        assert_eq!(bodies, ["marker"], "crash: {crash}");
        env.clock.advance(Duration::from_secs(7200));
        let mut late = Vec::new();
        eventually("the last level is delivered", async || {
            let from = 31 + late.len() as i64;
            late.extend(pulled(&client.call(PullBuilder::new("T", 0, from).waiting(ENDLESS_HOLD).command()).await).4);
            matching(late.len(), |found| *found >= 10)
        })
        .await;
        assert_eq!(late, (30..40).map(|n| n.to_string()).collect::<Vec<_>>(), "crash: {crash}");
    }
}

#[tokio::test]
async fn damaged_delayed_message_is_skipped_and_blocks_no_other() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for (level, body) in [("1", "damaged"), ("1", "behind it"), ("2", "another level")] {
        client.send(SendBuilder::to("T").property("DELAY", level).body(body)).await;
    }
    env.damage_log(b"damaged");
    // Levels that become due together have no order.
    env.clock.advance(Duration::from_secs(1));
    eventually("the first level is delivered", async || equal(client.max_offset("T", 0).await, 1)).await;
    env.clock.advance(Duration::from_secs(4));
    let mut delivered = Vec::new();
    eventually("both intact messages are delivered", async || {
        let from = delivered.len() as i64;
        delivered.extend(pulled(&client.call(PullBuilder::new("T", 0, from).waiting(ENDLESS_HOLD).command()).await).4);
        matching(delivered.len(), |found| *found >= 2)
    })
    .await;
    assert_eq!(delivered, ["behind it", "another level"]);
}

#[tokio::test]
async fn stored_messages_are_delivered_and_committed_under_a_lower_limit_of_bodies() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let long = vec![b'x'; 200 << 10];
    client.send(SendBuilder::to("T").property("DELAY", "1").body(long.clone())).await;
    client.send(SendBuilder::to("T").property("DELAY", "1").body("behind it")).await;
    let half = client.send(SendBuilder::to("T").half("key").body(long.clone())).await;
    broker.stop().await.expect("a clean end");
    let broker = env.start_with(|config| config.max_message_bytes = 1000).await;
    let mut client = broker.connect().await;
    let rejected = client.call(SendBuilder::to("T").body(long.clone()).command()).await;
    assert_eq!(rejected.code, response::MESSAGE_ILLEGAL, "{:?}", rejected.remark);
    let ended = client.call(end(&half, "producers", sys_flag::TRANSACTION_COMMIT)).await;
    assert_eq!(ended.code, response::SUCCESS, "{:?}", ended.remark);
    env.clock.advance(Duration::from_secs(1));
    for (offset, body) in [(0, &long[..]), (1, &long[..]), (2, &b"behind it"[..])] {
        let response = client.call(PullBuilder::new("T", 0, offset).waiting(ENDLESS_HOLD).command()).await;
        assert_eq!(pulled(&response).4[0], body, "offset {offset}");
    }
}

#[tokio::test]
async fn message_of_a_removed_delay_level_is_delivered_on_time() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").property("DELAY", "18")).await;
    let fewer = Command::request(request::UPDATE_BROKER_CONFIG).with_body("messageDelayLevel=1s 2s");
    assert_eq!(client.call(fewer).await.code, response::SUCCESS);
    broker.stop().await.unwrap();

    let broker = env.start().await;
    let mut client = broker.connect().await;
    for delivered in [1, 2] {
        client.send(SendBuilder::to("other").property("DELAY", "18")).await;
        env.clock.advance(Duration::from_secs(2));
        eventually("the due messages are delivered", async || client.max_offset("other", 0).await == delivered).await;
    }
    assert_eq!(client.max_offset("T", 0).await, 0, "between the two, the schedule looked at all levels");
    env.clock.advance(Duration::from_secs(7200));
    eventually("the message is delivered", async || equal(client.max_offset("T", 0).await, 1)).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn large_messages_that_are_due_together_are_delivered_a_few_at_a_time() {
    const SEGMENT: u64 = 16 << 20;
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(|config| config.commit_log_segment_bytes = SEGMENT).await;
    let mut client = broker.connect().await;
    for _ in 0..12 {
        client.send(SendBuilder::to("T").property("DELAY", "1").body(vec![b'x'; 3 << 20])).await;
    }
    // There is space for some of the messages, but never for all at once.
    disk.set_capacity(disk.usage().unwrap().used_bytes + SEGMENT + SEGMENT / 2);
    env.clock.advance(Duration::from_secs(1));
    eventually("the delivery begins", async || client.max_offset("T", 0).await > 0).await;
}

#[tokio::test]
async fn a_crash_does_not_confuse_messages_with_one_id_at_different_levels() {
    // The second level is delivered, or passed to the timers, while the first one waits.
    for (levels, copied_to) in [("1h 1s", "T"), ("1h 3h", "rmq_sys_wheel_timer")] {
        let env = BrokerEnv::new();
        let start = async || env.start_with(|config| config.delay_levels = levels.parse().unwrap()).await;
        let broker = start().await;
        let progress = env.directory.path().join("config/delayOffset.json");
        let at_start = std::fs::read(&progress).unwrap();
        let mut client = broker.connect().await;
        for level in ["1", "2"] {
            client.send(SendBuilder::to("T").property("UNIQ_KEY", "reused").property("DELAY", level)).await;
        }
        env.clock.advance(Duration::from_secs(1));
        eventually("the second level is copied", async || equal(client.max_offset(copied_to, 0).await, 1)).await;
        broker.stop().await.unwrap();
        // Like after kill -9, the progress file is old.
        std::fs::write(&progress, &at_start).unwrap();

        let broker = start().await;
        let mut client = broker.connect().await;
        env.clock.advance(Duration::from_secs(3 * 3600));
        eventually("both levels are delivered", async || client.max_offset("T", 0).await >= 2).await;
        let delivered = client.pull(PullBuilder::new("T", 0, 0)).await;
        let of_first_level = delivered.iter().filter(|stored| stored.message.property("DELAY") == Some("1"));
        assert_eq!((delivered.len(), of_first_level.count()), (2, 1), "{levels}");
    }
}
