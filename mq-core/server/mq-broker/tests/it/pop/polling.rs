//! Tests of pops that wait, and of requests that take no messages: notifications, peeks.

use mq_test_support::{equal, eventually};

use super::*;

#[tokio::test]
async fn held_pop_ends_with_a_message_a_timeout_or_the_poll_limit() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.pop.polling_size = 1).await;
    let mut client = member(&broker).await;
    send(&mut client, &["before"]).await;
    popped(&mut client, &pop("g", "T")).await;
    let wait = waiting(PopMessage { exp: Some("wanted".into()), ..pop("g", "T") });
    let opaque = client.post(command(&wait)).await;
    let mut other = broker.connect().await;
    let info = PollingInfo { consumer_group: "g".into(), topic: "T".into(), queue_id: -1, bname: None };
    eventually("the pop is held", async || {
        let response = call_ok(&mut other, Command::request_with(request::POLLING_INFO, &info)).await;
        equal(response.header::<PollingInfoResponse>().unwrap().polling_num, 1)
    })
    .await;
    let rejected = other.call(command(&wait)).await;
    assert_eq!(rejected.code, response::POLLING_FULL);
    assert!(rejected.remark.unwrap().contains("popPollingSize"));
    other.send(SendBuilder::to("T").property("TAGS", "other").body("passed over")).await;
    let ended = other.call(command(&PopMessage { queue_id: 0, poll_time: 50, ..wait.clone() })).await;
    assert_eq!((ended.code, ended.remark.as_deref()), (response::POLLING_TIMEOUT, Some("NO_MESSAGE_IN_QUEUE")));
    other.send(SendBuilder::to("T").property("TAGS", "wanted").body("after")).await;
    let response = client.response(opaque).await;
    assert_eq!(bodies(&messages(&wait, &response)), ["after"]);
}

#[tokio::test]
async fn abandoned_pop_takes_nothing_and_pop_with_clock_skew_is_served() {
    let broker = BrokerEnv::new().start().await;
    let mut client = member(&broker).await;
    client.send(SendBuilder::to("T")).await;
    let born = |ago: i64| PopMessage { born_time: Some(START.0 - ago), poll_time: 100, ..pop("g", "T") };
    for (ago, code) in [(601, response::POLLING_TIMEOUT), (3_600_000, response::SUCCESS)] {
        assert_eq!(client.call(command(&born(ago))).await.code, code, "born {ago} ms ago");
    }
}

#[tokio::test]
async fn a_notification_comes_when_a_pop_would_find_something() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    let ask = |poll_time| {
        let header = Notification {
            consumer_group: "g".into(),
            topic: "T".into(),
            queue_id: -1,
            poll_time,
            born_time: Some(0),
            order: Some(false),
            attempt_id: None,
            bname: None,
        };
        Command::request_with(request::NOTIFICATION, &header)
    };
    send(&mut client, &["a"]).await;
    let has_message = |response: Command| response.header::<NotificationResponse>().unwrap().has_msg;
    assert!(has_message(call_ok(&mut client, ask(0)).await));
    popped(&mut client, &pop("g", "T")).await;
    assert!(!has_message(call_ok(&mut client, ask(0)).await));
    let opaque = client.post(ask(LONG_TIMEOUT.as_millis() as i64)).await;
    env.clock.advance(INVISIBLE);
    assert!(has_message(client.response(opaque).await), "a revived message is news too");
}

#[tokio::test]
async fn a_peek_shows_the_next_messages_and_takes_none() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    let peek =
        PeekMessage { consumer_group: "g".into(), topic: "T".into(), queue_id: -1, max_msg_nums: 2, bname: None };
    let peek = || Command::request_with(request::PEEK_MESSAGE, &peek);
    client.send(SendBuilder::to("T").body("a")).await;
    popped(&mut client, &pop("g", "T")).await;
    assert_eq!(client.call(peek()).await.code, response::PULL_NOT_FOUND);
    send(&mut client, &["b", "c", "d"]).await;
    for _ in 0..2 {
        let response = call_ok(&mut client, peek()).await;
        let seen = record::decode_all(&response.body).unwrap();
        assert_eq!(seen.iter().map(|seen| &seen.message.body[..]).collect::<Vec<_>>(), [b"b", b"c"]);
        assert_eq!(response.header::<PopMessageResponse>().unwrap().rest_num, 3);
    }
    assert_eq!(popped(&mut client, &pop("g", "T")).await.len(), 3);
}
