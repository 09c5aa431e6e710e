//! The settings that clients get, and the requests of operators that reach a client through its stream.

use mq_grpc_api::v2::retry_policy::Strategy;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code};
use mq_protocol::body::{self, ConsumeDirectlyResult, DirectResult};
use mq_protocol::codes::request;
use mq_protocol::command;
use mq_protocol::header::{ConsumerRunningInfo, SendMessage, SendMessageResponse};
use mq_test_support::{FrameClient, TIMEOUT};
use tokio::time::timeout;

use crate::fixture::{Cluster, Telemetry, consumer_settings, producer_settings};

async fn start_consumer(cluster: &Cluster) -> Telemetry {
    cluster.client("c").await.start(consumer_settings(ClientType::PushConsumer, "g", "orders")).await
}

/// Sends an operator's request, and returns the body of its response.
async fn ask(cluster: &Cluster, request: command::Command) -> bytes::Bytes {
    let response = FrameClient::connect(cluster.address.parse().unwrap()).await.call(request).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    response.body
}

fn stack_request() -> command::Command {
    let header = ConsumerRunningInfo {
        consumer_group: "g".into(),
        client_id: "c".into(),
        jstack_enable: Some(true),
        inbox_of: None,
    };
    command::Command::request_with(request::GET_CONSUMER_RUNNING_INFO, &header)
}

async fn print_stacks(stream: &mut Telemetry) {
    let Ok(Command::PrintThreadStackTraceCommand(asked)) = stream.next().await else { panic!("another command") };
    let trace = v2::ThreadStackTrace { nonce: asked.nonce, thread_stack_trace: Some("at main".into()) };
    stream.send(Code::Ok, Command::ThreadStackTrace(trace));
}

#[tokio::test]
async fn producer_gets_the_size_limit_and_an_exponential_backoff() {
    let cluster = Cluster::start_with(|config| config.max_message_bytes = 1 << 20).await;
    let mut stream = cluster.client("c").await.open_stream().await;
    let settings = stream.sync_settings(producer_settings(&["orders"])).await.unwrap();
    let Some(PubSub::Publishing(publishing)) = &settings.pub_sub else { panic!("{settings:?}") };
    assert_eq!((publishing.max_body_size, publishing.validate_message_type), (1 << 20, true));
    assert_eq!(settings.metric, Some(v2::Metric { on: false, endpoints: None }));
    let policy = settings.backoff_policy.unwrap();
    assert!(matches!(policy, v2::RetryPolicy { max_attempts: 3, strategy: Some(Strategy::ExponentialBackoff(_)) }));
}

#[tokio::test]
async fn invalid_topic_in_the_settings_does_not_affect_the_others() {
    let cluster = Cluster::start().await;
    let _stream = cluster.client("c").await.start(producer_settings(&["a b", "TBW102", "orders"])).await;
    assert_eq!(cluster.admin().producers("orders").await.unwrap().len(), 1);
}

#[tokio::test]
async fn consumer_gets_new_settings_when_an_operator_changes_its_group() {
    let cluster = Cluster::start().await;
    let mut stream = start_consumer(&cluster).await;
    cluster.create_group("other", |group| group.retry_max_times = 7).await;
    cluster
        .create_group("g", |group| {
            group.retry_max_times = 2;
            group.consume_message_orderly = true;
        })
        .await;
    let Ok(Command::Settings(settings)) = stream.next().await else { panic!("another command") };
    let Some(PubSub::Subscription(subscription)) = &settings.pub_sub else { panic!("{settings:?}") };
    assert_eq!((subscription.fifo, subscription.receive_batch_size), (Some(true), Some(32)));
    assert_eq!(settings.backoff_policy.unwrap().max_attempts, 3);
}

#[tokio::test]
async fn unusable_settings_end_the_stream_with_the_reason() {
    let cluster = Cluster::start_with(|config| config.live.auto_create_group = false).await;
    let mut client = cluster.client("c").await;
    for (settings, text) in [
        (v2::Settings::default(), "publishing or a subscription"),
        (consumer_settings(ClientType::SimpleConsumer, "a b", "orders"), "ILLEGAL_CONSUMER_GROUP"),
        (consumer_settings(ClientType::SimpleConsumer, "g", "orders"), "group g does not exist"),
        (producer_settings(&["x".repeat(300 << 10).as_str()]), "the limit is 262144"),
    ] {
        let status = client.open_stream().await.sync_settings(settings).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
        assert!(status.message().contains(text), "{status}");
    }
}

#[tokio::test]
async fn running_info_without_stacks_needs_no_response_of_the_client() {
    let cluster = Cluster::start().await;
    let _stream = start_consumer(&cluster).await;
    let admin = cluster.admin();
    let info = admin.running_info(&admin.masters().await.unwrap()[0], "g", "c").await.unwrap();
    assert_eq!(info.properties["PROP_CLIENT_VERSION"], "5.0.5");
    assert_eq!(info.subscription_set[0].topic, "orders");
}

#[tokio::test]
async fn request_for_stacks_goes_to_the_newest_stream() {
    let cluster = Cluster::start().await;
    let _older = start_consumer(&cluster).await;
    let mut newest = start_consumer(&cluster).await;
    let (info, ()) = tokio::join!(ask(&cluster, stack_request()), print_stacks(&mut newest));
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&info).unwrap()["jstack"], "at main");
}

#[tokio::test]
async fn operator_has_a_consumer_verify_a_stored_message() {
    let cluster = Cluster::start().await;
    cluster.create_topic("orders", 1, "NORMAL").await;
    let mut stream = start_consumer(&cluster).await;
    let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), "orders".into()) };
    let mut send = command::Command::request(request::SEND_MESSAGE_V2).with_body("paid");
    header.encode_v2(&mut send.ext);
    let sent = FrameClient::connect(cluster.address.parse().unwrap()).await.call(send).await;
    let sent: SendMessageResponse = sent.header().unwrap();

    for (code, expected) in [(Code::Ok, DirectResult::Success), (Code::FailedToConsumeMessage, DirectResult::Later)] {
        let mut consume = command::Command::request(request::CONSUME_MESSAGE_DIRECTLY);
        for (name, value) in [("consumerGroup", "g"), ("clientId", "c"), ("msgId", &*sent.msg_id)] {
            consume.ext.push(name, value);
        }
        let (result, ()) = tokio::join!(ask(&cluster, consume), async {
            let Ok(Command::VerifyMessageCommand(asked)) = stream.next().await else { panic!("another command") };
            assert_eq!(asked.message.unwrap().body, "paid");
            stream.send(code, Command::VerifyMessageResult(v2::VerifyMessageResult { nonce: asked.nonce }));
        });
        let result: ConsumeDirectlyResult = body::from_json("result", &result).unwrap();
        assert_eq!(result.consume_result, expected);
    }
}

#[tokio::test]
async fn settings_are_limited_for_a_client_and_for_its_connection() {
    let cluster = Cluster::start().await;
    let settings_of = |kibibytes: usize| producer_settings(&[&"t".repeat(kibibytes << 10)]);
    let mut client = cluster.client("p").await;
    let ended = client.open_stream().await.sync_settings(settings_of(256)).await.unwrap_err();
    assert!(ended.message().contains("use fewer topics"), "{ended}");
    let mut streams = Vec::new();
    for _ in 0..8 {
        streams.push(client.start(settings_of(250)).await);
    }
    let ended = client.open_stream().await.sync_settings(settings_of(250)).await.unwrap_err();
    assert!(ended.message().contains("use fewer clients"), "{ended}");
    cluster.client("other").await.start(settings_of(250)).await;
}

#[tokio::test]
async fn idle_stream_gets_a_keepalive() {
    let cluster = Cluster::start().await;
    let without_settings = cluster.client("reopened").await.open_stream().await;
    let mut stream = cluster.client("p").await.open_stream().await;
    let settings = stream.sync_settings(producer_settings(&["orders"])).await.unwrap();
    for (mut stream, expected) in [(without_settings, None), (stream, Some(Command::Settings(settings)))] {
        let keepalive = timeout(TIMEOUT, stream.incoming.message()).await.expect("a keepalive arrives");
        assert_eq!(keepalive.unwrap().unwrap().command, expected);
    }
}
