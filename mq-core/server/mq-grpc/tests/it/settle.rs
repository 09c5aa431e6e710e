//! Tests of what follows a receive: acknowledgements, changed times, dead letters, and the in-flight messages of push consumers.

use std::time::Duration;

use mq_admin::TopicSettings;
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::{self, ClientType, Code};
use mq_protocol::body::perm;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_protocol::properties::{MAX_ERROR_BYTES, name};
use mq_protocol::record::decode_all;
use mq_test_support::{FrameClient, equal, eventually};

use crate::consumer::{Consumer, GROUP, HOUR, TOPIC, summary};
use crate::fixture::{Cluster, START, Telemetry, code, consumer_settings, resource};

const INVALID: Code = Code::InvalidReceiptHandle;

/// Returns the handle with another word at `index`.
fn with_word(handle: &str, index: usize, word: &str) -> String {
    let mut words: Vec<&str> = handle.split(' ').collect();
    words[index] = word;
    words.join(" ")
}

async fn first_message_is_settled(cluster: &Cluster) {
    eventually("the message is settled", async || equal(cluster.first_message_state().await.popped_at, None)).await;
}

#[tokio::test]
async fn only_an_unacknowledged_message_comes_again_after_its_time() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.request.invisible_duration.as_mut().unwrap().seconds = 10;
    cluster.produce(&["a", "b"]).await;
    let received = consumer.receive().await;
    assert_eq!(consumer.ack(&received[0].handle).await, Code::Ok);
    consumer.assert_nothing_to_receive().await;
    clock.advance(Duration::from_secs(10));
    assert_eq!(consumer.ack(&received[1].handle).await, INVALID);
    let again = consumer.receive().await;
    assert_eq!(summary(&again), "b#2");
    assert_eq!(again[0].message.topic, received[1].message.topic);
    assert_eq!(again[0].system.message_id, received[1].system.message_id);
    assert_eq!(consumer.ack(&again[0].handle).await, Code::Ok);
}

#[tokio::test]
async fn handle_counts_only_for_its_record() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    cluster.produce(&["a", "b"]).await;
    let handle = consumer.receive().await.remove(0).handle;
    let (without_record, _) = handle.rsplit_once(' ').unwrap();
    // The words are the revive queue, the kind of topic, the broker, the queue, and the two offsets.
    let changes = [(3, "99"), (4, "1"), (5, "broker-b"), (6, "1"), (7, "1"), (7, "2"), (8, "1")];
    let forged = changes.map(|(index, word)| with_word(&handle, index, word));
    for wrong in forged.iter().map(String::as_str).chain(["", "nonsense", without_record]) {
        assert_eq!(consumer.ack(wrong).await, INVALID, "{wrong}");
        assert_eq!(consumer.change(wrong, HOUR, false).await, Err(INVALID), "{wrong}");
        assert_eq!(consumer.forward(wrong).await, Code::Ok, "{wrong}");
    }
    for (group, topic) in [("missing", TOPIC), (GROUP, "missing")] {
        assert_eq!(cluster.consumer("other", group, topic).await.ack(&handle).await, INVALID, "{group} {topic}");
    }
    assert!(cluster.first_message_state().await.popped_at.is_some());
}

#[tokio::test]
async fn each_entry_of_an_acknowledgement_has_its_own_result() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    cluster.produce(&["a", "b"]).await;
    let received = consumer.receive().await;
    let foreign = with_word(&received[0].handle, 5, "broker-b");
    let response = consumer.ack_all(&["nonsense", &received[1].handle, &foreign, &received[0].handle]).await;
    assert_eq!(code(&response.status), Code::MultipleResults);
    let codes: Vec<Code> = response.entries.iter().map(|entry| code(&entry.status)).collect();
    assert_eq!(codes, [INVALID, Code::Ok, INVALID, Code::Ok]);
    first_message_is_settled(&cluster).await;
    assert_eq!(code(&consumer.ack_all(&[]).await.status), Code::BadRequest);
}

#[tokio::test]
async fn changed_time_comes_with_a_handle_that_outlasts_the_old_one() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.request.invisible_duration.as_mut().unwrap().seconds = 10;
    cluster.produce(&["a"]).await;
    let first = consumer.receive().await.remove(0).handle;
    assert_eq!(consumer.change(&first, 13 * HOUR, false).await, Err(Code::IllegalInvisibleTime));
    let second = consumer.change(&first, HOUR, false).await.unwrap();
    clock.advance(Duration::from_secs(20));
    assert_eq!([consumer.ack(&first).await, consumer.ack(&second).await], [INVALID, Code::Ok]);
    first_message_is_settled(&cluster).await;
}

#[tokio::test]
async fn message_is_a_dead_letter_after_its_attempts_of_which_a_suspended_one_is_none() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let mut consumer = cluster
            .set_up_consumer(|group| {
                group.retry_max_times = 1;
                group.consume_message_orderly = is_orderly;
            })
            .await;
        consumer.request.batch_size = 1;
        cluster.produce(&["a"]).await;
        for (expected, suspend) in [("a#1", true), ("a#1", false), ("a#2", true), ("a#2", false)] {
            let received = consumer.receive().await;
            assert_eq!(summary(&received), expected, "orderly: {is_orderly}");
            consumer.change(&received[0].handle, Duration::ZERO, suspend).await.unwrap();
        }
        cluster.produce(&["b"]).await;
        assert_eq!(summary(&consumer.receive().await), "b#1", "orderly: {is_orderly}");
        assert_eq!(summary(&cluster.dead_letter_consumer().await.receive().await), "a#1");
    }
}

#[tokio::test]
async fn dead_letter_has_the_error_of_its_last_attempt() {
    let too_long = [b"two\nlines \xff".as_slice(), [b'x'; MAX_ERROR_BYTES].as_slice()].concat();
    let start = "two lines \u{fffd}";
    let stored = format!("{start}{}", "x".repeat(MAX_ERROR_BYTES - start.len()));
    let cases = [(Some(too_long.as_slice()), Some(stored.as_str())), (None, None)];
    for is_orderly in [false, true] {
        for (last_error, expected) in cases {
            let cluster = Cluster::start().await;
            let mut consumer = cluster
                .set_up_consumer(|group| {
                    group.retry_max_times = 1;
                    group.consume_message_orderly = is_orderly;
                })
                .await;
            consumer.request.batch_size = 1;
            cluster.produce(&["a"]).await;
            for (attempt, error) in [("a#1", Some(b"first".as_slice())), ("a#2", last_error)] {
                let received = consumer.receive().await;
                assert_eq!(summary(&received), attempt, "orderly: {is_orderly}");
                consumer.change_with_error(&received[0].handle, Duration::ZERO, false, error).await.unwrap();
            }
            // An orderly message becomes a dead letter at the next receive.
            cluster.produce(&["b"]).await;
            assert_eq!(summary(&consumer.receive().await), "b#1", "orderly: {is_orderly}");
            let admin = cluster.admin();
            let newest = async || admin.newest_dead_letters(GROUP, 1).await.unwrap_or_default().pop();
            let dead_letter = eventually("the dead letter", newest).await;
            assert_eq!(dead_letter.property(name::HANDLER_ERROR), expected, "orderly: {is_orderly}");
        }
    }
}

#[tokio::test]
async fn error_of_a_message_that_waits_for_its_retry_survives_a_restart() {
    let mut cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    cluster.produce(&["a"]).await;
    let handle = consumer.receive().await.remove(0).handle;
    consumer.change_with_error(&handle, HOUR, false, Some(b"no stock".as_slice())).await.unwrap();
    cluster.restart().await;
    assert_eq!(cluster.first_message_state().await.error.as_deref(), Some("no stock"));
}

#[tokio::test]
async fn ordered_message_shows_its_error_until_it_is_acknowledged() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    consumer.asks_for_order = true;
    cluster.produce(&["a"]).await;
    let mut handle = consumer.receive().await.remove(0).handle;
    for error in ["first", "second"] {
        consumer.change_with_error(&handle, Duration::ZERO, true, Some(error.as_bytes())).await.unwrap();
        handle = consumer.receive().await.remove(0).handle;
        assert_eq!(cluster.first_message_state().await.error.as_deref(), Some(error));
    }
    assert_eq!(consumer.ack(&handle).await, Code::Ok);
    assert_eq!(cluster.first_message_state().await.error, None);
}

#[tokio::test]
async fn forwarded_message_is_one_dead_letter_also_if_the_call_is_repeated() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let mut consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = is_orderly).await;
        cluster.produce(&["a"]).await;
        let handle = consumer.receive().await.remove(0).handle;
        assert_eq!([consumer.forward(&handle).await, consumer.forward(&handle).await], [Code::Ok; 2]);
        first_message_is_settled(&cluster).await;
        let dead = cluster.dead_letter_consumer().await.receive().await;
        assert_eq!(summary(&dead), "a#1", "orderly: {is_orderly}");
        assert_eq!(dead[0].system.dead_letter_queue.as_ref().unwrap().topic, TOPIC);
    }
}

#[tokio::test]
async fn message_is_delivered_again_while_its_dead_letters_are_not_writable() {
    for is_orderly in [false, true] {
        let cluster = Cluster::start().await;
        let consumer = cluster.set_up_consumer(|group| {
            group.retry_max_times = 0;
            group.consume_message_orderly = is_orderly;
        });
        let mut consumer = consumer.await;
        let set_permission = async |perm: u32| {
            let settings = TopicSettings { perm, ..TopicSettings::with_queues(1) };
            cluster.admin().create_topic(&format!("%DLQ%{GROUP}"), settings).await.unwrap();
        };
        set_permission(perm::READ).await;
        cluster.produce(&["a"]).await;
        let first = consumer.receive().await.remove(0);
        assert_eq!(consumer.forward(&first.handle).await, Code::Forbidden);
        consumer.fail(&first).await;
        let second = consumer.receive().await;
        assert_eq!(summary(&second), "a#2", "orderly: {is_orderly}");
        set_permission(perm::READ_WRITE).await;
        assert_eq!(consumer.forward(&second[0].handle).await, Code::Ok);
        assert_eq!(summary(&cluster.dead_letter_consumer().await.receive().await), "a#1");
    }
}

#[tokio::test]
async fn remoting_pop_consumer_gets_the_retry_of_a_grpc_consumer() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    cluster.produce(&["a"]).await;
    let received = consumer.receive().await;
    consumer.fail(&received[0]).await;
    let mut remoting = FrameClient::connect(cluster.address.parse().unwrap()).await;
    let pop = Command::request_with(request::POP_MESSAGE, &PopMessage::new(GROUP.into(), TOPIC.into(), 60_000));
    let popped = eventually("the retry", async || decode_all(&remoting.call(pop.clone()).await.body).ok()?.pop()).await;
    assert_eq!((&popped.message.body[..], popped.message.reconsume_times), (&b"a"[..], 1));
}

#[tokio::test]
async fn first_handle_of_a_message_counts_after_a_restart() {
    let mut cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await.with_auto_renew();
    cluster.produce(&["a"]).await;
    let received = consumer.receive().await.remove(0);
    assert_eq!(received.system.invisible_duration.unwrap().seconds, 15 * 60);
    drop(consumer);
    cluster.restart().await;
    assert!(cluster.first_message_state().await.popped_at.is_some());
    assert_eq!(cluster.consumer("c", GROUP, TOPIC).await.ack(&received.handle).await, Code::Ok);
    first_message_is_settled(&cluster).await;
}

/// Announces the consumer as the official push consumer of a language, and gives its next receive an attempt id.
async fn start_as(consumer: &mut Consumer, language: v2::Language) -> Telemetry {
    consumer.request.attempt_id = Some("first".into());
    let user_agent = Some(v2::Ua { language: language.into(), version: "5.1.0".into(), ..v2::Ua::default() });
    consumer
        .client
        .start(v2::Settings { user_agent, ..consumer_settings(ClientType::PushConsumer, GROUP, TOPIC) })
        .await
}

async fn first_handle_counts_after_a_renewal(is_orderly: bool) {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let consumer = cluster.set_up_consumer(|group| {
        group.consume_timeout_minute = 1;
        group.consume_message_orderly = is_orderly;
    });
    let mut consumer = consumer.await.with_auto_renew();
    let _stream = start_as(&mut consumer, v2::Language::Java).await;
    cluster.produce(&["a"]).await;
    let handle = consumer.receive().await.remove(0).handle;
    consumer.request.attempt_id = Some("second".into());
    clock.advance(Duration::from_secs(40));
    let renewed_until = Some(START.0 + 100_000);
    eventually("the renewal", async || equal(cluster.first_message_state().await.until, renewed_until)).await;
    clock.advance(Duration::from_secs(25));
    consumer.assert_nothing_to_receive().await;
    assert_eq!(consumer.ack(&handle).await, Code::Ok);
    first_message_is_settled(&cluster).await;
}

#[tokio::test]
async fn first_handle_of_a_message_counts_after_a_renewal() {
    // Each waits for the next round of renewals, so they run together.
    tokio::join!(
        Box::pin(first_handle_counts_after_a_renewal(false)),
        Box::pin(first_handle_counts_after_a_renewal(true))
    );
}

#[tokio::test]
async fn invisible_time_is_not_renewed_if_its_response_may_be_lost_with_its_connection() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut consumer = cluster.set_up_consumer(|group| group.consume_timeout_minute = 1).await.with_auto_renew();
    cluster.produce(&["a", "b"]).await;
    consumer.request.batch_size = 1;
    let _stream = start_as(&mut consumer, v2::Language::Java).await;
    assert_eq!(summary(&consumer.receive().await), "a#1");
    consumer.request.attempt_id = Some("second".into());
    let mut second_connection = cluster.consumer("c", GROUP, TOPIC).await.with_auto_renew();
    second_connection.request.attempt_id = Some("third".into());
    assert_eq!(summary(&second_connection.receive().await), "b#1");
    drop(second_connection);
    cluster.consumer("other", GROUP, TOPIC).await.assert_nothing_to_receive().await;
    consumer.assert_nothing_to_receive().await;
    clock.advance(Duration::from_secs(40));
    let renewed_until = Some(START.0 + 100_000);
    eventually("the renewal of a", async || equal(cluster.first_message_state().await.until, renewed_until)).await;
    clock.advance(Duration::from_secs(25));
    assert_eq!(summary(&consumer.receive().await), "b#2");
}

#[tokio::test]
async fn invisible_time_of_a_discarded_response_is_not_renewed() {
    // Each row has the client, whether its group is orderly, whether its telemetry stream ends, and its next attempt id.
    let cases = [
        (v2::Language::Golang, true, false, "second"),
        (v2::Language::Golang, false, false, "second"),
        (v2::Language::Java, false, false, "first"),
        (v2::Language::Java, true, true, "second"),
    ];
    let checks = cases.map(|(language, is_orderly, ends_stream, next_id)| {
        Box::pin(async move {
            let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
            let mut holder = cluster.set_up_consumer(|group| group.consume_timeout_minute = 1).await.with_auto_renew();
            let created = cluster.create_group("discarding", |group| {
                group.consume_timeout_minute = 1;
                group.consume_message_orderly = is_orderly;
            });
            created.await;
            let mut consumer = cluster.consumer("c", "discarding", TOPIC).await.with_auto_renew();
            let stream = start_as(&mut consumer, language).await;
            cluster.produce(&["a", "b"]).await;
            consumer.request.batch_size = 1;
            assert_eq!(summary(&consumer.receive().await), "a#1");
            if ends_stream {
                stream.close().await;
            }
            consumer.request.attempt_id = Some(next_id.into());
            for other in consumer.try_receive().await.unwrap_or_default() {
                assert_eq!(consumer.ack(&other.handle).await, Code::Ok);
            }
            // This acknowledgement shows that the holder has `a`. Its renewal shows that the session was checked.
            let held = holder.receive().await;
            assert_eq!(holder.ack(&held[1].handle).await, Code::Ok);
            clock.advance(Duration::from_secs(40));
            let renewed_until = Some(START.0 + 100_000);
            eventually("the renewal", async || equal(cluster.first_message_state().await.until, renewed_until)).await;
            clock.advance(Duration::from_secs(25));
            assert_eq!(summary(&consumer.receive().await), "a#2", "{language:?}, orderly: {is_orderly}");
        })
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test]
async fn invisible_time_is_renewed_when_a_telemetry_stream_ends_minutes_after_its_receive() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    // The renewals of this consumer show when the session's in-flight messages were checked.
    let mut witness = cluster.set_up_consumer(|group| group.consume_timeout_minute = 1).await.with_auto_renew();
    let created = cluster.create_group("slow", |group| {
        group.consume_timeout_minute = 3;
        group.consume_message_orderly = true;
    });
    created.await;
    let mut slow = cluster.consumer("c", "slow", TOPIC).await.with_auto_renew();
    let mut stream = Some(start_as(&mut slow, v2::Language::Java).await);
    cluster.produce(&["a", "b"]).await;
    let held = witness.receive().await;
    assert_eq!(witness.ack(&held[1].handle).await, Code::Ok);
    slow.receive().await;
    slow.request.attempt_id = Some("second".into());
    for seconds in [40, 80, 120, 160, 200] {
        clock.advance(Duration::from_secs(40));
        let renewed_until = Some(START.0 + (seconds + 60) * 1000);
        eventually("the renewal", async || equal(cluster.first_message_state().await.until, renewed_until)).await;
        let client_type = ClientType::PushConsumer.into();
        slow.client.heartbeat(v2::HeartbeatRequest { group: resource(GROUP), client_type }).await.unwrap();
        slow.assert_nothing_to_receive().await;
        if seconds == 120 {
            stream.take().unwrap().close().await;
        }
    }
}

#[tokio::test]
async fn second_attempt_is_renewed_without_a_sign_of_its_arrival() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let consumer = cluster.set_up_consumer(|group| {
        group.consume_timeout_minute = 1;
        group.consume_message_orderly = true;
    });
    let mut consumer = consumer.await.with_auto_renew();
    cluster.produce(&["a"]).await;
    consumer.receive().await;
    clock.advance(Duration::from_secs(65));
    assert_eq!(summary(&consumer.receive().await), "a#2");
    clock.advance(Duration::from_secs(40));
    let renewed_until = Some(START.0 + 165_000);
    eventually("the renewal", async || equal(cluster.first_message_state().await.until, renewed_until)).await;
}

#[tokio::test]
async fn repeated_attempt_frees_an_orderly_queue_that_it_does_not_read() {
    let (cluster, _clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut consumer = cluster.set_up_consumer(|group| group.consume_message_orderly = true).await.with_auto_renew();
    cluster.produce(&["a"]).await;
    consumer.request.attempt_id = Some("first".into());
    consumer.receive().await;
    // A receive begins at a random queue, and may be full before it gets to the last one's. Another topic makes that certain.
    cluster.create_topic("other", 1, "MIXED").await;
    let mut repeated = cluster.consumer("c", GROUP, "other").await.with_auto_renew();
    repeated.request.attempt_id = consumer.request.attempt_id.replace("second".into());
    repeated.assert_nothing_to_receive().await;
    assert_eq!(summary(&consumer.receive().await), "a#1");
}

#[tokio::test]
async fn client_that_terminates_returns_its_in_flight_messages_without_an_attempt() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await.with_auto_renew();
    cluster.produce(&["a", "b"]).await;
    let received = consumer.receive().await;
    assert_eq!(consumer.ack(&received[0].handle).await, Code::Ok);
    consumer.client.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
    assert_eq!(summary(&cluster.consumer("other", GROUP, TOPIC).await.receive().await), "b#1");
}

#[tokio::test]
async fn client_that_falls_silent_loses_its_in_flight_messages_with_an_attempt() {
    let (cluster, clock) = Cluster::start_with_manual_clock(|_| {}).await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await.with_auto_renew();
    cluster.produce(&["a"]).await;
    consumer.receive().await;
    clock.advance(Duration::from_secs(121));
    assert_eq!(summary(&cluster.consumer("other", GROUP, TOPIC).await.receive().await), "a#2");
}

#[tokio::test]
async fn rejections_have_the_words_that_applications_look_for() {
    let cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    let status = consumer.ack_all(&["damaged"]).await.status.unwrap();
    assert!(status.message.contains("INVALID_RECEIPT_HANDLE"), "{status:?}");
    for (time, words) in [(HOUR, "INVALID_RECEIPT_HANDLE"), (13 * HOUR, "the invisibleTime is too large")] {
        let request = v2::ChangeInvisibleDurationRequest {
            group: resource(GROUP),
            topic: resource(TOPIC),
            invisible_duration: Some(to_proto_duration(time)),
            ..Default::default()
        };
        let status = consumer.client.change_invisible_duration(request).await.unwrap().into_inner().status.unwrap();
        assert!(status.message.contains(words), "{status:?}");
    }
}

#[tokio::test]
async fn unsubscribed_group_keeps_no_pops_of_the_topic() {
    let mut cluster = Cluster::start().await;
    let mut consumer = cluster.set_up_consumer(|_| {}).await;
    cluster.produce(&["held"]).await;
    consumer.receive().await;
    cluster.produce(&["failed"]).await;
    let failed = consumer.receive().await.remove(0);
    consumer.fail(&failed).await;
    assert_eq!(summary(&consumer.receive().await), "failed#2");
    cluster.produce(&["unread"]).await;
    drop(consumer);
    assert!(cluster.first_message_state().await.popped_at.is_some());

    cluster.admin().unsubscribe_group(GROUP, TOPIC).await.unwrap();
    assert_unsubscribed(&cluster).await;
    // A start reads the records of recent pops again.
    cluster.restart().await;
    assert_unsubscribed(&cluster).await;
}

async fn assert_unsubscribed(cluster: &Cluster) {
    first_message_is_settled(cluster).await;
    let progress = eventually("the progress", async || cluster.admin().progress(GROUP, None).await.ok()).await;
    assert!(progress.queues.is_empty(), "{progress:?}");
}
