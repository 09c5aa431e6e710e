//! Tests of consumer groups: sharing, filters, retries, order, broadcast, shutdown; and of pull consumers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_client::{
    ClientError, ConsumeAction, ConsumeFrom, Filter, Message, MessageQueue, PullConsumer, PushConsumer,
    PushConsumerBuilder, QueueOffset, ReceivedMessage, property,
};
use mq_test_support::eventually;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, HandlerLog, TEST_TIMEOUT, body, unique};

fn member(cluster: &Cluster, group: &str, topic: &str, filter: Filter) -> PushConsumerBuilder {
    let builder = PushConsumer::builder(&cluster.name_servers).group(group.to_owned());
    builder.subscribe(topic, filter).consume_from(ConsumeFrom::First)
}

fn recording(
    seen: &HandlerLog,
) -> impl Fn(Vec<ReceivedMessage>) -> std::future::Ready<ConsumeAction> + Send + Sync + 'static {
    let seen = seen.clone();
    move |batch| {
        batch.iter().for_each(|message| seen.add(body(message)));
        std::future::ready(ConsumeAction::Ack)
    }
}

#[tokio::test]
async fn a_filter_lets_only_its_tags_through() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("tags", &producer).await;
    // "Aa" and "BB" have the same hash: the broker cannot tell them apart.
    for tag in ["a", "b", "c", "Aa", "BB"] {
        producer.send(Message::new(topic.clone(), tag).tags(tag)).await.expect("stored");
    }
    let seen = HandlerLog::default();
    let filter = Filter::tags("a || c || Aa");
    let consumer =
        member(&cluster, &unique("g"), &topic, filter).concurrent(recording(&seen)).start().await.expect("valid");
    seen.reach(3).await;
    producer.send(Message::new(topic.clone(), "later").tags("a")).await.expect("stored");
    seen.reach(4).await;
    assert_eq!(seen.sorted(), ["Aa", "a", "c", "later"]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn retry_with_another_tag_becomes_a_dead_letter_without_its_handler() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("foreign", &producer).await;
    for is_orderly in [false, true] {
        let group = unique("g");
        // An earlier member creates the group and its retry topic.
        let earlier =
            member(&cluster, &group, &topic, Filter::tags("paid")).concurrent(recording(&HandlerLog::default()));
        let earlier = earlier.start().await.expect("valid");
        eventually("the retry queue", async || earlier.queues().iter().any(|queue| queue.topic != topic)).await;
        earlier.shut_down().await;
        for (text, tag) in [("before", "refunded"), ("foreign", "paid"), ("after", "refunded")] {
            let retry = Message::new(format!("%RETRY%{group}"), text).tags(tag).property("RETRY_TOPIC", topic.clone());
            producer.send_by_hash(retry, "").await.expect("stored");
        }
        let seen = HandlerLog::default();
        let builder = member(&cluster, &group, &topic, Filter::tags("refunded")).options(|options| {
            options.batch = 3;
            options.max_reconsume_times = Some(0);
        });
        let builder = if is_orderly { builder.orderly(recording(&seen)) } else { builder.concurrent(recording(&seen)) };
        let consumer = builder.start().await.expect("valid");
        seen.reach(2).await;
        assert_eq!(seen.sorted(), ["after", "before"]);
        let dead = format!("%DLQ%{group}");
        eventually("the dead letter", async || cluster.bodies(&dead).await == ["foreign"]).await;
        consumer.shut_down().await;
    }
}

#[tokio::test]
async fn pulled_message_uses_no_retry_for_a_delay_and_can_become_a_dead_letter_at_once() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("outcomes", &producer).await;
    producer.send(Message::new(topic.clone(), "invalid")).await.expect("stored");
    for is_orderly in [false, true] {
        let (group, seen) = (unique("g"), HandlerLog::default());
        let log = seen.clone();
        let handler = move |batch: Vec<ReceivedMessage>| {
            if body(&batch[0]) != "invalid" {
                return std::future::ready(ConsumeAction::Ack);
            }
            log.add(batch[0].reconsume_times.to_string());
            std::future::ready(match log.all().len() {
                1 => ConsumeAction::DelayAt { index: 0, delay: Duration::from_millis(10) },
                _ => ConsumeAction::DeadLetterAt { index: 0, error: "it is invalid".into() },
            })
        };
        let builder = member(&cluster, &group, &topic, Filter::all());
        let builder = if is_orderly { builder.orderly(handler) } else { builder.concurrent(handler) };
        let consumer = builder.start().await.expect("valid");
        let dead = format!("%DLQ%{group}");
        eventually("the dead letter", async || cluster.bodies(&dead).await == ["invalid"]).await;
        assert_eq!(seen.all(), ["0", "0"]);
        consumer.shut_down().await;
    }
}

#[tokio::test]
async fn members_share_the_queues_and_take_over_from_one_that_leaves() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("shared", &producer).await;
    let group = unique("g");
    let first_seen = HandlerLog::default();
    let second_seen = HandlerLog::default();
    let start = async |seen: &HandlerLog| {
        let builder = member(&cluster, &group, &topic, Filter::all());
        let builder = builder.options(|options| options.commit_interval = Duration::from_millis(50));
        builder.concurrent(recording(seen)).start().await.expect("valid")
    };
    let own = |consumer: &PushConsumer| consumer.queues().iter().filter(|queue| queue.topic == topic).count();
    let first = start(&first_seen).await;
    let all = eventually("all queues", async || Some(own(&first)).filter(|queues| *queues > 1)).await;
    first_seen.reach(1).await;
    // Messages that are not committed when their queue moves are delivered twice.
    eventually("the commit", async || first.client().lag(&group, &topic).await == Ok(0)).await;
    let second = start(&second_seen).await;
    eventually("an even split", async || own(&first) == all / 2 && own(&second) == all - all / 2).await;
    for number in 0..40 {
        producer.send(Message::new(topic.clone(), format!("m{number:02}"))).await.expect("stored");
    }
    eventually("all messages", async || first_seen.all().len() + second_seen.all().len() >= 41).await;
    let mut together = [first_seen.all(), second_seen.all()].concat();
    together.sort();
    let expected: Vec<String> =
        std::iter::once("first".into()).chain((0..40).map(|number| format!("m{number:02}"))).collect();
    assert_eq!(together, expected, "each once");
    assert!(second_seen.all().len() > 1);
    second.shut_down().await;
    eventually("the takeover", async || own(&first) == all).await;
    first.shut_down().await;
}

/// The commit interval is an hour, which would not end within the test.
#[tokio::test]
async fn offset_is_committed_when_nothing_is_in_flight() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("prompt", &producer).await;
    let group = unique("g");
    let seen = HandlerLog::default();
    let builder = member(&cluster, &group, &topic, Filter::all()).concurrent(recording(&seen));
    let builder = builder.options(|options| options.commit_interval = Duration::from_secs(3600));
    let consumer = builder.start().await.expect("valid");
    for number in 1..4 {
        seen.reach(number).await;
        eventually("the commit", async || consumer.client().lag(&group, &topic).await == Ok(0)).await;
        producer.send(Message::new(topic.clone(), format!("m{number}"))).await.expect("stored");
    }
    consumer.client().close();
}

/// One queue has a message and the others are empty, so the broker suggests a start offset for that one only.
#[tokio::test]
async fn start_offset_is_committed_when_a_queue_is_assigned() {
    let cluster = Cluster::start().await;
    let topic = cluster.topic("started", &cluster.producer().await).await;
    let group = unique("g");
    let builder = member(&cluster, &group, &topic, Filter::all());
    let builder = builder.options(|options| options.commit_interval = Duration::from_secs(3600));
    let builder = builder.concurrent(|_: Vec<ReceivedMessage>| std::future::pending::<ConsumeAction>());
    let consumer = builder.start().await.expect("valid");
    let ends = consumer.client().ends(&topic).await.expect("a response");
    assert!(ends.len() > 1, "{ends:?}");
    for (queue, _) in ends {
        eventually("the queue", async || consumer.queues().contains(&queue)).await;
        assert_eq!(consumer.client().committed(&group, &queue).await, Ok(Some(QueueOffset(0))), "{queue:?}");
    }
    consumer.client().close();
}

#[tokio::test]
async fn a_failed_message_comes_again_and_ends_in_the_dead_letter_topic() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("retried", &producer).await;
    let sent = producer.send(Message::new(topic.clone(), "bad").tags("t").key("k")).await.expect("stored");
    let group = unique("g");
    let seen = HandlerLog::default();
    let log = seen.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        let message = &batch[0];
        log.add(format!("{} {} {}", body(message), message.reconsume_times, message.topic));
        let action = if message.tags() == Some("t") { ConsumeAction::RetryAfterLevel(1) } else { ConsumeAction::Ack };
        std::future::ready(action)
    };
    let builder = member(&cluster, &group, &topic, Filter::all()).concurrent(handler);
    let consumer = builder.options(|options| options.max_reconsume_times = Some(2)).start().await.expect("valid");
    let dead = format!("%DLQ%{group}");
    let dead_letters = eventually("the dead letter", async || {
        Some(cluster.read_all(&dead).await).filter(|dead_letters| !dead_letters.is_empty())
    })
    .await;
    assert_eq!((dead_letters.len(), body(&dead_letters[0])), (1, "bad".into()));
    assert_eq!(dead_letters[0].message_id, sent.message_id);
    let tries: Vec<String> = seen.all().into_iter().filter(|line| line.starts_with("bad")).collect();
    assert_eq!(tries, [format!("bad 0 {topic}"), format!("bad 1 {topic}"), format!("bad 2 {topic}")]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn a_panicking_handler_counts_as_a_failure() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("panics", &producer).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let seen = HandlerLog::default();
    let log = seen.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        let calls = calls.clone();
        let log = log.clone();
        async move {
            assert!(calls.fetch_add(1, Ordering::SeqCst) > 0, "the first call fails");
            log.add(format!("{} {}", body(&batch[0]), batch[0].reconsume_times));
            ConsumeAction::Ack
        }
    };
    let consumer =
        member(&cluster, &unique("g"), &topic, Filter::all()).concurrent(handler).start().await.expect("valid");
    seen.reach(1).await;
    assert_eq!(seen.all(), ["first 1"]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn orderly_consumers_repeat_a_failed_message_before_the_next_one() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("orderly", &producer).await;
    for number in 0..10 {
        producer.send_by_hash(Message::new(topic.clone(), number.to_string()), "key").await.expect("stored");
    }
    let seen = HandlerLog::default();
    let log = seen.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        let message = &batch[0];
        if body(message) != "first" {
            log.add(format!("{}.{}", body(message), message.reconsume_times));
        }
        let fails = body(message) == "4" && message.reconsume_times < 2;
        std::future::ready(if fails { ConsumeAction::RetryLater } else { ConsumeAction::Ack })
    };
    let builder = member(&cluster, &unique("g"), &topic, Filter::all()).orderly(handler);
    let consumer = builder.options(|options| options.orderly_pause = Duration::from_millis(20)).start().await;
    seen.reach(12).await;
    assert_eq!(seen.all(), ["0.0", "1.0", "2.0", "3.0", "4.0", "4.1", "4.2", "5.0", "6.0", "7.0", "8.0", "9.0"]);
    consumer.expect("valid").shut_down().await;
}

/// Sends a message for each key to one queue. Its body is the key.
async fn send_keys(producer: &mq_client::Producer, topic: &str, keys: &[&str]) {
    for key in keys {
        let message = Message::new(topic.to_owned(), (*key).to_owned()).tags("keyed");
        // The hash of the empty text selects the first queue, however many there are.
        producer.send_by_hash(message.property(property::SHARDING_KEY, *key), "").await.expect("stored");
    }
}

#[tokio::test]
async fn keys_of_one_queue_are_handled_at_the_same_time() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("keys", &producer).await;
    send_keys(&producer, &topic, &["a", "a", "b", "b", "c"]).await;
    let seen = HandlerLog::default();
    let log = seen.clone();
    let never_ends = move |batch: Vec<ReceivedMessage>| {
        log.add(body(&batch[0]));
        std::future::pending::<ConsumeAction>()
    };
    let builder = member(&cluster, &unique("g"), &topic, Filter::tags("keyed")).orderly(never_ends);
    let _consumer = builder.options(|options| options.order_by_key = true).start().await.expect("valid");
    seen.reach(3).await;
    assert_eq!(seen.sorted(), ["a", "b", "c"]);
}

#[tokio::test]
async fn stuck_keys_do_not_starve_a_healthy_one() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("stuck", &producer).await;
    send_keys(&producer, &topic, &["a", "b", "c"]).await;
    let seen = HandlerLog::default();
    let log = seen.clone();
    let hangs_in_retries = move |batch: Vec<ReceivedMessage>| {
        let log = log.clone();
        async move {
            if body(&batch[0]) == "healthy" {
                log.add("healthy");
                return ConsumeAction::Ack;
            }
            if batch[0].reconsume_times > 0 {
                std::future::pending::<()>().await;
            }
            ConsumeAction::RetryLater
        }
    };
    let builder = member(&cluster, &unique("g"), &topic, Filter::tags("keyed")).options(|options| {
        options.order_by_key = true;
        options.orderly_pause = Duration::ZERO;
        options.concurrency = 2;
        // The healthy key gets further ahead than both limits.
        options.flow.messages = 4;
        options.flow.span = 4;
        options.pull_batch = 1;
    });
    let consumer = builder.orderly(hangs_in_retries).start().await.expect("valid");
    eventually("three stuck keys", async || consumer.stuck_keys().len() == 3).await;
    send_keys(&producer, &topic, &["healthy"; 10]).await;
    seen.reach(10).await;
}

#[tokio::test]
async fn orderly_members_hand_queues_over_without_mixing_the_order() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("handover", &producer).await;
    let group = unique("g");
    let seen = HandlerLog::default();
    let start = async || {
        let log = seen.clone();
        let handler = move |batch: Vec<ReceivedMessage>| {
            log.add(format!("{}:{}", batch[0].queue.queue_id, body(&batch[0])));
            async {
                tokio::time::sleep(Duration::from_millis(2)).await;
                ConsumeAction::Ack
            }
        };
        member(&cluster, &group, &topic, Filter::all()).orderly(handler).start().await.expect("valid")
    };
    let first = start().await;
    let mut second = None;
    for number in 0..120 {
        let key = ["a", "b", "c", "d"][number % 4];
        producer.send_by_hash(Message::new(topic.clone(), format!("{number:03}")), key).await.expect("stored");
        if number == 40 {
            second = Some(start().await);
        }
    }
    let second = second.expect("started");
    let each_once = || {
        let mut all = seen.all();
        all.sort();
        all.dedup();
        all.len()
    };
    eventually("all messages", async || each_once() == 121).await;
    for queue in 0..16 {
        let of_queue: Vec<String> = seen
            .all()
            .into_iter()
            .filter(|line| line.starts_with(&format!("{queue}:")) && !line.ends_with("first"))
            .collect();
        let mut unrepeated = of_queue.clone();
        unrepeated.dedup();
        assert!(unrepeated.is_sorted(), "queue {queue}: {of_queue:?}");
    }
    first.shut_down().await;
    second.shut_down().await;
}

#[tokio::test]
async fn an_orderly_queue_that_comes_back_waits_for_the_batch_that_is_still_handled() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("back", &producer).await;
    let group = unique("g");
    let seen = HandlerLog::default();
    let inside = Arc::new(AtomicUsize::new(0));
    let finish = CancellationToken::new();
    let entered = inside.clone();
    let may_end = finish.clone();
    let log = seen.clone();
    let slow = move |batch: Vec<ReceivedMessage>| {
        let entered = entered.clone();
        let may_end = may_end.clone();
        let log = log.clone();
        async move {
            log.add(batch[0].queue.queue_id.to_string());
            if entered.fetch_add(1, Ordering::SeqCst) > 0 {
                log.add("two at once");
            }
            may_end.cancelled().await;
            entered.fetch_sub(1, Ordering::SeqCst);
            ConsumeAction::Ack
        }
    };
    let first = member(&cluster, &group, &topic, Filter::all()).orderly(slow);
    let first = first.client_options(|options| options.instance = Some(unique("m"))).start().await.expect("valid");
    seen.reach(1).await;
    let count = |consumer: &PushConsumer| consumer.queues().iter().filter(|queue| queue.topic == topic).count();
    let all = count(&first);
    let busy: usize = seen.all()[0].parse().expect("a queue");
    let has_it = |consumer: &PushConsumer| {
        consumer.queues().iter().any(|queue| queue.topic == topic && queue.queue_id as usize == busy)
    };
    // Members share the queues in the order of their ids, here "m": a member before it gets the first half, one after
    // it the rest.
    let name = if busy < all.div_ceil(2) { "a" } else { "z" };
    let other = member(&cluster, &group, &topic, Filter::all()).orderly(recording(&HandlerLog::default()));
    let other = other.client_options(|options| options.instance = Some(unique(name))).start().await.expect("valid");
    eventually("the queue is given away", async || !has_it(&first)).await;
    other.shut_down().await;
    eventually("the other queues", async || count(&first) == all - 1).await;
    tokio::time::sleep(Duration::from_millis(300)).await; // a second one, if there were one, would have begun
    finish.cancel();
    eventually("the queue is back", async || has_it(&first).then_some(())).await;
    assert_eq!(seen.all().len(), 1, "it was committed before the queue was read again: {:?}", seen.all());
    first.shut_down().await;
}

#[tokio::test]
async fn broadcast_reaches_every_member_and_resumes_from_its_file() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("broadcast", &producer).await;
    let directory = tempfile::tempdir().expect("a directory");
    let group = unique("g");
    let start = async |seen: &HandlerLog, file: &str| {
        let builder = member(&cluster, &group, &topic, Filter::all()).concurrent(recording(seen));
        builder.broadcast_with_file(directory.path().join(file)).start().await.expect("valid")
    };
    let one = HandlerLog::default();
    let two = HandlerLog::default();
    let first = start(&one, "one").await;
    let second = start(&two, "two").await;
    producer.send(Message::new(topic.clone(), "to all")).await.expect("stored");
    for seen in [&one, &two] {
        seen.reach(2).await;
        assert_eq!(seen.sorted(), ["first", "to all"]);
    }
    first.shut_down().await;
    producer.send(Message::new(topic.clone(), "missed")).await.expect("stored");
    let again = HandlerLog::default();
    let first = start(&again, "one").await;
    again.reach(1).await;
    assert_eq!(again.all(), ["missed"]);
    first.shut_down().await;
    second.shut_down().await;
}

#[tokio::test]
async fn broadcast_from_the_last_offset_skips_nothing_after_an_early_crash() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("crashed", &producer).await;
    let directory = tempfile::tempdir().expect("a directory");
    let group = unique("g");
    let start = async |seen: &HandlerLog| {
        let builder = member(&cluster, &group, &topic, Filter::all()).consume_from(ConsumeFrom::Last);
        let builder = builder.options(|options| options.commit_interval = Duration::from_secs(3600));
        let builder = builder.concurrent(recording(seen));
        builder.broadcast_with_file(directory.path().join("offsets")).start().await.expect("valid")
    };
    let crashing = start(&HandlerLog::default()).await;
    let queues = crashing.client().ends(&topic).await.expect("a response").len();
    eventually("all queues", async || crashing.queues().len() == queues).await;
    drop(crashing);
    producer.send(Message::new(topic.clone(), "meanwhile")).await.expect("stored");
    let seen = HandlerLog::default();
    let successor = start(&seen).await;
    seen.reach(1).await;
    assert_eq!(seen.all(), ["meanwhile"]);
    successor.shut_down().await;
}

#[tokio::test]
async fn shutdown_drains_handlers_without_redelivery() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("drained", &producer).await;
    let group = unique("g");
    let seen = HandlerLog::default();
    let begun = Arc::new(Notify::new());
    let finish = Arc::new(Notify::new());
    let log = seen.clone();
    let starting = begun.clone();
    let finishing = finish.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        let log = log.clone();
        let starting = starting.clone();
        let finishing = finishing.clone();
        async move {
            starting.notify_one();
            finishing.notified().await;
            log.add(body(&batch[0]));
            ConsumeAction::Ack
        }
    };
    let consumer = member(&cluster, &group, &topic, Filter::all()).concurrent(handler).start().await.expect("valid");
    begun.notified().await;
    let stopping = tokio::spawn(consumer.shut_down());
    finish.notify_one();
    stopping.await.expect("no panic");
    assert_eq!(seen.all(), ["first"]);

    let later = HandlerLog::default();
    let consumer =
        member(&cluster, &group, &topic, Filter::all()).concurrent(recording(&later)).start().await.expect("valid");
    producer.send(Message::new(topic.clone(), "after")).await.expect("stored");
    later.reach(1).await;
    assert_eq!(later.all(), ["after"]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn pull_consumer_seeks_and_commits() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("by-hand", &producer).await;
    for number in 0..50 {
        producer.send(Message::new(topic.clone(), number.to_string())).await.expect("stored");
    }
    let group = unique("g");
    let open = async || {
        let reader = PullConsumer::builder(&cluster.name_servers).group(group.clone()).consume_from(ConsumeFrom::First);
        let reader = reader.build().await.expect("valid");
        reader.assign(reader.queues(&topic).await.expect("a route")).await.expect("positions");
        reader
    };
    let read = async |reader: &PullConsumer, count: usize| {
        let mut bodies = Vec::new();
        while bodies.len() < count {
            let messages = reader.poll(TEST_TIMEOUT).await.expect("a response");
            assert!(!messages.is_empty(), "{} of {count}", bodies.len());
            bodies.extend(messages.iter().map(body));
        }
        bodies
    };
    let reader = open().await;
    assert_eq!(read(&reader, 51).await.len(), 51);
    assert!(reader.poll(Duration::from_millis(50)).await.expect("a response").is_empty());
    reader.commit().await.expect("acknowledged");
    let queue = reader.assigned().remove(0);
    let max = reader.max_offset(&queue).await.expect("a response");
    assert_eq!((reader.position(&queue), reader.committed(&queue).await.expect("a response")), (Some(max), Some(max)));
    reader.seek_to_begin(&queue).await.expect("assigned");
    assert_eq!(read(&reader, max.0 as usize).await.len() as u64, max.0);
    reader.close().await;

    let successor = open().await;
    assert!(successor.poll(Duration::from_millis(50)).await.expect("a response").is_empty(), "all is committed");
    producer.send(Message::new(topic.clone(), "new")).await.expect("stored");
    assert_eq!(read(&successor, 1).await, ["new"]);
    successor.close().await;
}

#[tokio::test]
async fn assign_keeps_queues_and_positions_when_a_new_queue_fails() {
    let cluster = Cluster::start().await;
    let topic = cluster.topic("assign", &cluster.producer().await).await;
    let reader = PullConsumer::builder(&cluster.name_servers).group(unique("g")).build().await.expect("valid");
    let queues = reader.queues(&topic).await.expect("a route");
    reader.assign(queues[..2].to_vec()).await.expect("positions");
    reader.seek(&queues[0], QueueOffset(7)).expect("assigned");

    let unrouted = MessageQueue { broker_name: "unknown".into(), ..queues[0].clone() };
    let failed = reader.assign([queues[0].clone(), queues[2].clone(), unrouted]).await;
    assert!(matches!(failed, Err(ClientError::Route(_))), "{failed:?}");
    assert_eq!(reader.assigned(), queues[..2]);
    assert_eq!(reader.position(&queues[0]), Some(QueueOffset(7)));

    let replacement = [queues[0].clone(), queues[2].clone()];
    reader.assign(replacement.clone()).await.expect("positions");
    assert_eq!(reader.assigned(), replacement);
    assert_eq!(reader.position(&queues[0]), Some(QueueOffset(7)));
}

#[tokio::test]
async fn a_stale_offset_in_one_queue_does_not_prevent_the_commit_of_the_others() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("stale", &producer).await;
    for number in 0..32 {
        producer.send(Message::new(topic.clone(), number.to_string())).await.expect("stored");
    }
    let group = unique("g");
    let open = async || {
        let reader = PullConsumer::builder(&cluster.name_servers).group(group.clone()).consume_from(ConsumeFrom::First);
        reader.build().await.expect("valid")
    };
    let reader = open().await;
    let successor = open().await;
    reader.assign(reader.queues(&topic).await.expect("a route")).await.expect("positions");
    let queues = reader.assigned();
    let (first, last) = (&queues[0], &queues[queues.len() - 1]);
    for consumer in [&reader, &successor] {
        consumer.pull(first, QueueOffset(0), 1, Duration::ZERO).await.expect("a response");
    }
    successor.commit_at(first, QueueOffset(1)).await.expect("acknowledged");
    reader.seek_to_end(last).await.expect("assigned");

    assert!(reader.commit().await.is_err());
    assert_eq!(reader.committed(first).await.expect("a response"), Some(QueueOffset(1)));
    assert_eq!(reader.committed(last).await.expect("a response"), reader.position(last));
}

#[tokio::test]
async fn group_continues_at_the_end_when_its_offset_is_beyond_it() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("beyond", &producer).await;
    for orderly in [false, true] {
        let group = unique("g");
        let seen = HandlerLog::default();
        let reader = PullConsumer::builder(&cluster.name_servers).group(group.clone()).build().await.expect("valid");
        let queues = reader.queues(&topic).await.expect("a route");
        for queue in &queues {
            reader.commit_at(queue, QueueOffset(1000)).await.expect("acknowledged");
        }
        reader.close().await;
        let member = member(&cluster, &group, &topic, Filter::all());
        let member = if orderly { member.orderly(recording(&seen)) } else { member.concurrent(recording(&seen)) };
        let consumer = member.start().await.expect("valid");
        let stands = async || {
            for queue in &queues {
                if consumer.client().committed(&group, queue).await.expect("a response") == Some(QueueOffset(1000)) {
                    return None;
                }
            }
            Some(())
        };
        eventually("the positions", stands).await;
        producer.send(Message::new(topic.clone(), "later")).await.expect("stored");
        seen.reach(1).await;
        assert_eq!(seen.all(), ["later"]);
        consumer.shut_down().await;
    }
}

#[tokio::test]
async fn a_topic_that_appears_later_is_consumed() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = unique("later");
    let seen = HandlerLog::default();
    let consumer = member(&cluster, &unique("g"), &topic, Filter::all()).concurrent(recording(&seen)).start().await;
    producer.send(Message::new(topic.clone(), "hello")).await.expect("stored");
    seen.reach(1).await;
    consumer.expect("valid").shut_down().await;
}
