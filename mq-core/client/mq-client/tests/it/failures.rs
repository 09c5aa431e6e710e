//! Tests with brokers and name servers that are slow, wrong, unreachable or restarted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_client::{
    CallError, ClientOptions, ConsumeAction, ConsumeFrom, Filter, Message, Producer, PullConsumer, PushConsumer,
    ReceivedMessage, RequestError, SendFailure, TransactionCheck, Verdict,
};
use mq_protocol::body::{self, ConsumerIds, HeartbeatData, LockBatchRequestBody, LockedQueues};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{OffsetResponse, PullMessage, UpdateConsumerOffset};
use mq_protocol::ids::QueueOffset;
use mq_test_support::{ChunkAction, ChunkSource, Proxy, ScriptedServer, Upstream, eventually};
use parking_lot::Mutex;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};

use crate::cluster::{Cluster, HandlerLog, TEST_TIMEOUT, body, unique};
use crate::scripted_brokers::{replica, silence, stored};

async fn producer(namesrv: &ScriptedServer) -> Producer {
    let builder = Producer::builder(&namesrv.address).group("g").send_timeout(TEST_TIMEOUT);
    builder.build().await.expect("valid")
}

/// Returns a producer on the same connections, for requests that must not succeed.
async fn with_short_timeout(producer: &Producer) -> Producer {
    let builder = Producer::builder("").client(producer.client().clone()).group(unique("short"));
    builder.send_timeout(Duration::from_secs(1)).build().await.expect("valid")
}

#[tokio::test]
async fn send_moves_to_another_broker_when_the_rejection_is_retryable() {
    for code in [response::SYSTEM_BUSY, response::SERVICE_NOT_AVAILABLE, response::NO_PERMISSION] {
        let failing = ScriptedServer::broker(move |command| Some(command.error(code, "not now"))).await;
        let healthy = ScriptedServer::broker(|command| Some(stored(command))).await;
        let namesrv = ScriptedServer::name_server(&[("failing", &failing), ("healthy", &healthy)]).await;
        let producer = producer(&namesrv).await;
        for _ in 0..4 {
            let receipt = producer.send(Message::new("T", "x")).await.expect("the other broker takes it");
            assert_eq!(receipt.queue.broker_name, "healthy");
        }
        assert_eq!(healthy.request_count(request::SEND_MESSAGE_V2), 4);
    }
}

#[tokio::test]
async fn a_static_order_keeps_its_queues_and_only_what_belongs_to_an_absent_broker_fails() {
    let here = ScriptedServer::broker(|command| Some(stored(command))).await;
    let namesrv = ScriptedServer::ordered_name_server(&[("here", &here)], Some("away:2;here:1")).await;
    let builder = Producer::builder(&namesrv.address).group("g").send_timeout(TEST_TIMEOUT);
    let producer = builder.build().await.expect("valid");
    let queues = producer.queues("T").await.expect("a route");
    let named: Vec<_> = queues.iter().map(|queue| (queue.broker_name.as_str(), queue.queue_id)).collect();
    assert_eq!(named, [("away", 0), ("away", 1), ("here", 0)]);
    for _ in 0..6 {
        let receipt = producer.send(Message::new("T", "x")).await.expect("any queue will do");
        assert_eq!(receipt.queue.broker_name, "here");
    }
    let error = producer.send_to_queue(Message::new("T", "x"), &queues[0]).await.expect_err("its broker is away");
    assert!(!error.may_be_stored(), "{error}");
}

#[tokio::test]
async fn heartbeat_behind_a_slow_download_does_not_close_the_connection() {
    let mut broker = ScriptedServer::broker(|command| Some(stored(command).with_body(vec![0_u8; 1_500_000]))).await;
    // The response takes three seconds.
    let link = Proxy::with_filter(Upstream::Tcp(broker.address.parse().expect("an address")), || {
        |_: ChunkSource, chunk: &mut Vec<u8>| ChunkAction::ForwardAfter(Duration::from_micros(2 * chunk.len() as u64))
    });
    broker.address = link.address().to_string();
    let namesrv = ScriptedServer::name_server(&[("a", &broker)]).await;
    let builder = Producer::builder(&namesrv.address).group("g").send_timeout(TEST_TIMEOUT).client_options(|options| {
        options.heartbeat_interval = Duration::from_millis(100);
        options.request_timeout = Duration::from_secs(1);
    });
    let producer = builder.build().await.expect("valid");
    producer.send(Message::new("T", "body")).await.expect("the response arrives");
    assert_eq!(broker.request_count(request::SEND_MESSAGE_V2), 1);
}

#[tokio::test]
async fn fatal_rejection_is_not_retried() {
    let broker = ScriptedServer::broker(|command| Some(command.error(response::MESSAGE_ILLEGAL, "no"))).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let error = producer(&namesrv).await.send(Message::new("T", "x")).await.expect_err("rejected");
    assert!(!error.may_be_stored(), "{error}");
    assert_eq!((error.attempts, broker.request_count(request::SEND_MESSAGE_V2)), (1, 1));
}

#[tokio::test]
async fn a_half_in_doubt_is_reported_and_never_sent_again() {
    let silent = ScriptedServer::broker(|_| None).await;
    let other = ScriptedServer::broker(|_| None).await;
    let namesrv = ScriptedServer::name_server(&[("a", &silent), ("b", &other)]).await;
    let producer = Producer::builder(&namesrv.address).group("g").send_timeout(Duration::from_secs(3));
    let producer = producer.client_options(|options| {
        options.connect_timeout = TEST_TIMEOUT;
        options.request_timeout = TEST_TIMEOUT;
    });
    let producer = producer.build().await.expect("valid");
    let error = producer.send_half(Message::new("T", "x")).await.expect_err("no response");
    assert!(error.may_be_stored(), "{error}");
    let sends = || silent.request_count(request::SEND_MESSAGE_V2) + other.request_count(request::SEND_MESSAGE_V2);
    // After a stall the timeout comes before the broker has read the request.
    eventually("the half message arrives", async || sends() > 0).await;
    assert_eq!((error.attempts, sends()), (1, 1));
}

#[tokio::test]
async fn verdict_is_in_doubt_when_it_times_out() {
    let broker = ScriptedServer::start(|command| match command.code {
        request::SEND_MESSAGE_V2 => Some(stored(command)),
        request::END_TRANSACTION => None,
        _ => Some(command.response(0)),
    })
    .await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let producer = producer(&namesrv).await;
    let half = producer.send_half(Message::new("T", "x")).await.expect("stored");
    let error = with_short_timeout(&producer).await.end(&half, Verdict::Commit).await.expect_err("no response");
    assert!(error.may_have_happened(), "{error}");
}

#[tokio::test]
async fn half_message_has_no_receipt_when_not_durable() {
    for code in [response::FLUSH_DISK_TIMEOUT, response::SLAVE_NOT_AVAILABLE, response::FLUSH_SLAVE_TIMEOUT] {
        let broker = ScriptedServer::broker(move |command| Some(Command { code, ..stored(command) })).await;
        let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
        let producer = producer(&namesrv).await;
        let error = producer.send_half(Message::new("T", "x")).await.expect_err("not durable");
        assert!(error.may_be_stored(), "{error}");
        assert!(producer.send(Message::new("T", "x")).await.is_ok(), "a plain send reports it in its status");
    }
}

#[tokio::test]
async fn a_half_surely_not_stored_may_go_to_another_broker() {
    let busy = ScriptedServer::broker(|command| Some(command.error(response::SYSTEM_BUSY, "busy"))).await;
    let healthy = ScriptedServer::broker(|command| Some(stored(command))).await;
    let namesrv = ScriptedServer::name_server(&[("busy", &busy), ("healthy", &healthy)]).await;
    let half = producer(&namesrv).await.send_half(Message::new("T", "x")).await.expect("the other broker takes it");
    assert_eq!((&*half.broker_name, half.half_offset, half.log_offset.0), ("healthy", QueueOffset(3), 7));
}

/// A relay rejects a row for good if its message is unsupported, and retries it after a connection error.
#[tokio::test]
async fn broker_that_rejects_the_heartbeat_is_unreachable_rather_than_unsupported() {
    let broker = ScriptedServer::start(|command| Some(command.error(response::SYSTEM_BUSY, "busy"))).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let error = producer(&namesrv).await.send_half(Message::new("T", "x").max_checks(3)).await.expect_err("not sent");
    assert!(matches!(*error.reason, SendFailure::Call(CallError::Request(RequestError::Connect { .. }))), "{error}");
    assert!(broker.request_count(request::HEART_BEAT) > 0);
}

/// Starts a broker that lists the sender of the last heartbeat as the group's only member. `script` responds to all
/// other requests.
async fn broker_with_one_member(
    script: impl Fn(&Command) -> Option<Command> + Send + Sync + 'static,
) -> ScriptedServer {
    let member = Mutex::new(String::new());
    ScriptedServer::start(move |command| match command.code {
        request::HEART_BEAT => {
            let data: HeartbeatData = body::from_json("heartbeat", &command.body).expect("a heartbeat");
            *member.lock() = data.client_id;
            Some(command.response(0))
        }
        request::GET_CONSUMER_LIST_BY_GROUP => {
            let ids = ConsumerIds { consumer_id_list: vec![member.lock().clone()] };
            Some(command.response(0).with_body(body::to_json(&ids)))
        }
        _ => script(command),
    })
    .await
}

/// Starts a broker with one member that cannot return its offsets, and that never responds to requests to lock the
/// retry topic.
async fn failing_broker_with_one_member(freed: HandlerLog) -> ScriptedServer {
    broker_with_one_member(move |command| match command.code {
        request::LOCK_BATCH_MQ => {
            let wanted: LockBatchRequestBody = body::from_json("locks", &command.body).expect("locks");
            let granted = command.response(0).with_body(body::to_json(&LockedQueues { locked: wanted.mq_set.clone() }));
            wanted.mq_set.iter().all(|queue| queue.topic == "T").then_some(granted)
        }
        request::UNLOCK_BATCH_MQ => {
            let unused: LockBatchRequestBody = body::from_json("locks", &command.body).expect("locks");
            unused.mq_set.into_iter().for_each(|queue| freed.add(queue.topic));
            Some(command.response(0))
        }
        _ => Some(command.error(response::SYSTEM_ERROR, "failing")),
    })
    .await
}

#[tokio::test]
async fn unusable_lock_is_released_even_when_its_grant_was_lost() {
    let freed = HandlerLog::default();
    let broker = failing_broker_with_one_member(freed.clone()).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let consumer = PushConsumer::builder(&namesrv.address)
        .group("g")
        .subscribe("T", Filter::all())
        .client_options(|options| options.request_timeout = Duration::from_secs(1))
        .orderly(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let consumer = consumer.start().await.expect("valid");
    for topic in ["T", "%RETRY%g"] {
        let is_freed = || async { freed.all().iter().any(|freed| freed == topic).then_some(()) };
        eventually(format!("{topic} is free again"), is_freed).await;
    }
    assert!(consumer.queues().is_empty());
    consumer.shut_down().await;
}

#[tokio::test]
async fn silent_broker_does_not_affect_the_locks_of_a_healthy_one() {
    let silent = replica(Arc::new(AtomicBool::new(true)), silence).await;
    let healthy = replica(Arc::default(), silence).await;
    let namesrv = ScriptedServer::name_server(&[("a", &silent), ("b", &healthy)]).await;
    let consumer = PushConsumer::builder(&namesrv.address)
        .group("g")
        .subscribe("T", Filter::all())
        .client_options(|options| options.request_timeout = Duration::from_secs(1))
        .options(|options| options.lock_interval = Duration::from_millis(50))
        .orderly(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let consumer = consumer.start().await.expect("valid");
    eventually("the healthy broker's queues", async || consumer.queues().len() == 2).await;
    let locks = healthy.request_count(request::LOCK_BATCH_MQ);
    eventually("a renewal", async || healthy.request_count(request::LOCK_BATCH_MQ) > locks).await;
    consumer.shut_down().await;
    eventually("the release", async || healthy.request_count(request::UNLOCK_BATCH_MQ) > 0).await;
}

/// Starts a broker whose queues end at 7 and have no committed offset. It rejects the first commit, and logs the
/// commits and the pulls of topic `T`.
async fn broker_that_rejects_the_first_commit(log: HandlerLog) -> ScriptedServer {
    broker_with_one_member(move |command| match command.code {
        request::QUERY_CONSUMER_OFFSET => Some(command.error(response::QUERY_NOT_FOUND, "no offset")),
        request::UPDATE_CONSUMER_OFFSET => {
            let is_first = log.all().is_empty();
            let commit: UpdateConsumerOffset = command.header().expect("a commit");
            log.add(format!("commit {} {}", commit.topic, commit.commit_offset));
            Some(if is_first { command.error(response::SYSTEM_ERROR, "failing") } else { command.response(0) })
        }
        request::PULL_MESSAGE => {
            let pull: PullMessage = command.header().expect("a pull");
            if pull.topic == "T" {
                log.add(format!("pull T {}", pull.queue_offset));
            }
            None
        }
        _ => Some(command.response(0).with_header(&OffsetResponse { offset: QueueOffset(7) })),
    })
    .await
}

#[tokio::test]
async fn queue_is_not_pulled_until_its_start_offset_is_committed() {
    let requests = HandlerLog::default();
    let broker = broker_that_rejects_the_first_commit(requests.clone()).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let consumer = PushConsumer::builder(&namesrv.address)
        .group("g")
        .subscribe("T", Filter::all())
        .consume_from(ConsumeFrom::Last)
        .client_options(|options| options.request_timeout = TEST_TIMEOUT)
        .options(|options| options.commit_interval = Duration::from_secs(3600))
        .concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let _consumer = consumer.start().await.expect("valid");
    requests.reach(3).await;
    assert_eq!(requests.all()[..3], ["commit T 7", "commit T 7", "pull T 7"]);
}

#[tokio::test]
async fn an_unreachable_cluster_is_an_error_that_names_it() {
    let producer = Producer::builder("127.0.0.1:1;127.0.0.1:2").build().await.expect("being away is no error yet");
    let error = producer.send(Message::new("T", "x")).await.expect_err("nobody there");
    assert!(!error.may_be_stored());
    assert!(error.to_string().contains("127.0.0.1:1;127.0.0.1:2"), "{error}");
    for bad in ["", ";", "localhost", "host:port"] {
        assert!(Producer::builder(bad).build().await.is_err(), "{bad:?}");
    }
}

#[tokio::test]
async fn second_name_server_is_used_when_the_first_is_down() {
    let cluster = Cluster::start().await;
    let namesrv = format!("127.0.0.1:1;{}", cluster.name_servers);
    let producer =
        Producer::builder(namesrv).group(unique("g")).send_timeout(TEST_TIMEOUT).build().await.expect("valid");
    producer.send(Message::new(unique("failover"), "x")).await.expect("stored");
}

#[tokio::test]
async fn name_server_is_queried_last_when_it_timed_out() {
    let cluster = Cluster::start().await;
    let silent = ScriptedServer::start(|_| None).await;
    let builder = Producer::builder(format!("{};{}", silent.address, cluster.name_servers)).group(unique("g"));
    let builder = builder.client_options(|options| options.request_timeout = Duration::from_millis(300));
    let producer = builder.send_timeout(TEST_TIMEOUT).build().await.expect("valid");
    for _ in 0..3 {
        producer.send(Message::new(unique("passed-over"), "x")).await.expect("stored");
    }
    assert_eq!(silent.request_count(request::GET_ROUTEINFO_BY_TOPIC), 1);
}

#[tokio::test]
async fn known_routes_serve_on_without_a_name_server() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let producer = cluster.producer().await;
    let topic = cluster.topic("survives", &producer).await;
    producer.send(Message::new(topic.clone(), "before")).await.expect("stored");
    cluster
        .without_name_server(async || {
            for _ in 0..10 {
                producer.send(Message::new(topic.clone(), "after")).await.expect("stored");
            }
        })
        .await;
}

#[tokio::test]
async fn a_restarted_broker_is_found_again_by_senders_and_consumers() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let producer = cluster.producer().await;
    let topic = cluster.topic("restarted", &producer).await;
    let seen = HandlerLog::default();
    let log = seen.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        log.add(body(&batch[0]));
        std::future::ready(ConsumeAction::Ack)
    };
    let builder = PushConsumer::builder(&cluster.name_servers).group(unique("g")).subscribe(&topic, Filter::all());
    let consumer = builder.consume_from(ConsumeFrom::First).concurrent(handler).start().await.expect("valid");
    seen.reach(1).await;
    let sending = {
        // A send to the stopped broker is repeated until its timeout, so that must be short.
        let producer = with_short_timeout(&producer).await;
        let topic = topic.clone();
        async move || {
            // The first message may still go into the closing connection. Then its outcome is unknown.
            eventually("a refused connection, which stores nothing", async || {
                let error = producer.send_half(Message::new(topic.clone(), "x")).await.expect_err("nobody there");
                (!error.may_be_stored()).then_some(())
            })
            .await;
        }
    };
    let _cluster = cluster.restart_broker(sending).await;
    producer.send(Message::new(topic.clone(), "again")).await.expect("stored");
    seen.reach(2).await;
    assert_eq!(seen.all(), ["first", "again"]);
    consumer.shut_down().await;
}

#[tokio::test]
async fn offsets_are_committed_again_when_the_broker_lost_them() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let topic = cluster.topic("forgotten", &cluster.producer().await).await;
    let group = unique("g");
    let consumer = PushConsumer::builder(&cluster.name_servers)
        .group(group.clone())
        .subscribe(&topic, Filter::all())
        .consume_from(ConsumeFrom::First)
        .options(|options| options.commit_interval = Duration::from_millis(50))
        .concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let consumer = consumer.start().await.expect("valid");
    let nothing_left = || async {
        let lag = consumer.client().lag(&group, &topic).await;
        (lag == Ok(0)).then_some(())
    };
    eventually("the commit", nothing_left).await;
    let _cluster = cluster.restart_broker_without_offsets().await;
    eventually("the commit, again", nothing_left).await;
    consumer.shut_down().await;
}

#[tokio::test]
async fn checker_registers_again_when_the_broker_restarts() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let topic = cluster.topic("asked-again", &cluster.producer().await).await;
    let sender = unique("sender");
    let checked_bodies = HandlerLog::default();
    let log = checked_bodies.clone();
    let checker = move |half: TransactionCheck| {
        log.add(body(&half.message));
        std::future::ready(Verdict::Commit)
    };
    let builder = cluster.producer_builder().group(sender).topics([topic.clone()]).checker(checker);
    let producer = builder.build().await.expect("valid");
    producer.send_half(Message::new(topic.clone(), "half")).await.expect("stored");
    let cluster = cluster.restart_broker(async || {}).await;
    // The producer sends nothing any more. Only its heartbeat on the new connection tells the broker which client to
    // ask.
    eventually("the half", async || cluster.bodies(&topic).await == ["first", "half"]).await;
    assert!(!checked_bodies.all().is_empty());
}

/// The request timeout is an hour, so a stop that waits for a request does not end within the test.
#[tokio::test]
async fn shutdown_completes_when_the_broker_does_not_respond() {
    let hour = |options: &mut ClientOptions| options.request_timeout = Duration::from_secs(3600);
    for is_orderly in [false, true] {
        let is_silent = Arc::<AtomicBool>::default();
        let broker = replica(is_silent.clone(), silence).await;
        let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
        let builder =
            PushConsumer::builder(&namesrv.address).group("g").subscribe("T", Filter::all()).client_options(hour);
        let handler = |_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack);
        let consumer =
            if is_orderly { builder.orderly(handler).start().await } else { builder.concurrent(handler).start().await };
        let consumer = consumer.expect("valid");
        eventually("both queues", async || consumer.queues().len() == 2).await;
        let pulls =
            PullConsumer::builder(&namesrv.address).group("pulls").client_options(hour).build().await.expect("valid");
        let producer = Producer::builder(&namesrv.address).group("p").client_options(hour);
        let producer = producer
            .topics(["T"])
            .options(|options| options.trace = Some("traces".into()))
            .build()
            .await
            .expect("valid");
        is_silent.store(true, Ordering::Relaxed);
        let stopped = tokio::time::timeout(TEST_TIMEOUT, async {
            tokio::join!(consumer.shut_down(), pulls.close(), producer.close());
        });
        stopped.await.expect("stops without a response");
    }
}

#[tokio::test]
async fn a_start_that_waits_for_a_silent_broker_can_be_stopped() {
    let broker = ScriptedServer::start(|_| None).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let consumer = PushConsumer::builder(&namesrv.address)
        .group("g")
        .subscribe("T", Filter::all())
        .client_options(|options| options.request_timeout = Duration::from_secs(3600))
        .concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let heartbeat_sent = eventually("a heartbeat", async || broker.request_count(request::HEART_BEAT) > 0);
    let ran = tokio::time::timeout(TEST_TIMEOUT, consumer.run_until(heartbeat_sent)).await;
    assert_eq!(ran.expect("stops before its start is over"), Ok(()));
}

#[tokio::test]
async fn a_consumer_stops_while_its_broker_is_away() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let topic = cluster.topic("left-behind", &cluster.producer().await).await;
    let consumer = PushConsumer::builder(&cluster.name_servers)
        .group(unique("g"))
        .subscribe(&topic, Filter::all())
        .client_options(|options| options.request_timeout = Duration::from_secs(3600))
        .concurrent(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let consumer = consumer.start().await.expect("valid");
    eventually("a queue", async || !consumer.queues().is_empty()).await;
    let stopping = async move || {
        tokio::time::timeout(TEST_TIMEOUT, consumer.shut_down()).await.expect("stops without its broker");
    };
    cluster.restart_broker(stopping).await;
}

#[tokio::test]
async fn port_of_a_stopped_test_broker_is_not_given_to_another_test() {
    let mut cluster = mq_embedded::Cluster::start(mq_embedded::ClusterOptions::default()).await.expect("starts");
    cluster.stop_broker().await.expect("stops");
    assert!(!mq_net::PortPicker::default().claim(&[cluster.broker.port()]));
}

#[tokio::test]
async fn outage_logs_one_line_at_each_end() {
    let Some(cluster) = Cluster::start_local().await else { return };
    let producer = cluster.producer().await;
    let topic = cluster.topic("outage", &producer).await;
    let consumer = PushConsumer::builder("")
        .client(producer.client().clone())
        .group(unique("g"))
        .subscribe(&topic, Filter::all())
        .options(|options| options.commit_interval = Duration::from_millis(100))
        .options(|options| options.lock_interval = Duration::from_millis(100))
        .orderly(|_: Vec<ReceivedMessage>| std::future::ready(ConsumeAction::Ack));
    let consumer = consumer.start().await.expect("valid");
    eventually("several queues", async || consumer.queues().len() > 1).await;

    // While only one subscriber exists, tracing disables a log statement that another test's thread reaches first.
    let _second = Dispatch::new(NoSubscriber::default());
    let file = tempfile::NamedTempFile::new().expect("created");
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_max_level(Level::DEBUG);
    let _logging = tracing::subscriber::set_default(subscriber.with_writer(file.reopen().expect("opened")).finish());
    let log = || std::fs::read_to_string(file.path()).expect("readable");
    let count = |text: &str| log().lines().filter(|line| line.contains("mq_client") && line.contains(text)).count();

    let retrying = async || {
        eventually("many failed requests", async || count("was not reached") >= 12).await;
    };
    let _cluster = cluster.restart_broker(retrying).await;
    eventually("the recovery", async || count("is reachable again") > 0).await;
    // A stopping broker may reject a request before it closes the connection. One that has waited for the new connection
    // may have no time left for its response.
    let is_of_one_request = |line: &str| line.contains("rejected") || line.contains("did not respond");
    let warnings = log().lines().filter(|line| line.contains("WARN mq_client") && !is_of_one_request(line)).count();
    assert_eq!([warnings, count("is unreachable"), count("is reachable again")], [1, 1, 1], "{}", log());
    consumer.shut_down().await;
}
