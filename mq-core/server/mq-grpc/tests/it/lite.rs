//! Tests of lite topics as gRPC clients use them. `mq-broker` has the tests of their rules.

use std::time::Duration;

use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::offset_option::OffsetType;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code, LiteSubscriptionAction, MessageType};

use crate::fixture::{Client, Cluster, code, consumer_settings, resource};
use crate::send::{message, send_one};

/// Starts a broker with the parent `chat` and its group `readers`, which has one more attribute. The clock stands.
async fn start(key: &str, value: &str) -> Cluster {
    let (cluster, _) = Cluster::start_with_manual_clock(|_| {}).await;
    cluster.create_topic("chat", 4, "LITE").await;
    let attributes = [("+lite.bind.topic".to_owned(), "chat".to_owned()), (format!("+{key}"), value.to_owned())];
    cluster.create_group("readers", |group| group.attributes = attributes.into()).await;
    cluster
}

/// Sends each id to the lite topic that its first letter names.
async fn send(client: &mut Client, ids: &[&str]) {
    for id in ids {
        send_one(client, message("chat", id, |system| system.lite_topic = Some(id[..1].to_owned()))).await;
    }
}

fn add(names: &[&str], option: Option<OffsetType>) -> v2::SyncLiteSubscriptionRequest {
    v2::SyncLiteSubscriptionRequest {
        action: LiteSubscriptionAction::PartialAdd.into(),
        topic: resource("chat"),
        group: resource("readers"),
        lite_topic_set: names.iter().map(|name| (*name).to_owned()).collect(),
        version: None,
        offset_option: Some(v2::OffsetOption { offset_type: option }),
    }
}

async fn sync(client: &mut Client, request: v2::SyncLiteSubscriptionRequest) -> Code {
    code(&client.sync_lite_subscription(request).await.unwrap().into_inner().status)
}

/// Receives as a push consumer, without waiting.
async fn receive(client: &mut Client) -> Vec<v2::SystemProperties> {
    let request = v2::ReceiveMessageRequest {
        group: resource("readers"),
        message_queue: Some(v2::MessageQueue { topic: resource("chat"), id: -1, ..v2::MessageQueue::default() }),
        batch_size: 32,
        auto_renew: true,
        long_polling_timeout: Some(to_proto_duration(Duration::ZERO)),
        ..v2::ReceiveMessageRequest::default()
    };
    let mut stream = client.receive_message(request).await.unwrap().into_inner();
    let mut received = Vec::new();
    while let Some(response) = stream.message().await.unwrap() {
        if let Some(Content::Message(message)) = response.content {
            received.extend(message.system_properties);
        }
    }
    received
}

fn ids(received: &[v2::SystemProperties]) -> Vec<&str> {
    received.iter().map(|system| system.message_id.as_str()).collect()
}

#[tokio::test]
async fn lite_topic_goes_on_after_its_messages_are_suspended_acknowledged_and_forwarded() {
    let cluster = start("lite.sub.model", "Shared").await;
    let client = &mut cluster.client("c").await;
    send(client, &["a0", "b0", "a1"]).await;
    assert_eq!(sync(client, add(&["a"], Some(OffsetType::TailN(1)))).await, Code::Ok);
    let first = receive(client).await.remove(0);
    assert_eq!((first.lite_topic(), first.message_type(), first.queue_offset), ("a", MessageType::Lite, Some(1)));

    let suspend = v2::ChangeInvisibleDurationRequest {
        group: resource("readers"),
        topic: resource("chat"),
        receipt_handle: first.receipt_handle().to_owned(),
        invisible_duration: Some(to_proto_duration(Duration::ZERO)),
        suspend: Some(true),
        ..v2::ChangeInvisibleDurationRequest::default()
    };
    assert_eq!(code(&client.change_invisible_duration(suspend).await.unwrap().into_inner().status), Code::Ok);
    let again = receive(client).await.remove(0);
    assert_eq!((&*again.message_id, again.delivery_attempt), ("a1", Some(1)));
    send(client, &["a2"]).await;
    assert!(receive(client).await.is_empty());

    let entry = v2::AckMessageEntry { receipt_handle: again.receipt_handle().to_owned(), ..Default::default() };
    let ack = v2::AckMessageRequest { group: resource("readers"), topic: resource("chat"), entries: vec![entry] };
    assert_eq!(code(&client.ack_message(ack).await.unwrap().into_inner().status), Code::Ok);
    let poison = receive(client).await.remove(0);
    send(client, &["a3"]).await;
    let forward = v2::ForwardMessageToDeadLetterQueueRequest {
        group: resource("readers"),
        topic: resource("chat"),
        receipt_handle: poison.receipt_handle().to_owned(),
        ..v2::ForwardMessageToDeadLetterQueueRequest::default()
    };
    client.forward_message_to_dead_letter_queue(forward).await.unwrap();
    assert_eq!(ids(&receive(client).await), ["a3"]);
}

#[tokio::test]
async fn loser_of_an_exclusive_lite_topic_is_told_on_its_stream() {
    let cluster = start("lite.sub.model", "Exclusive").await;
    let loser = &mut cluster.client("loser").await;
    let winner = &mut cluster.client("winner").await;
    let mut stream = loser.start(consumer_settings(ClientType::LitePushConsumer, "readers", "chat")).await;
    assert_eq!(sync(loser, add(&["a"], None)).await, Code::Ok);
    assert_eq!(sync(winner, add(&["a"], None)).await, Code::Ok);
    let lost = v2::NotifyUnsubscribeLiteCommand { lite_topic: "a".into() };
    assert_eq!(stream.next().await.unwrap(), Command::NotifyUnsubscribeLiteCommand(lost));
    send(loser, &["a0"]).await;
    assert!(receive(loser).await.is_empty());
    assert_eq!(ids(&receive(winner).await), ["a0"]);
}

#[tokio::test]
async fn only_a_lite_client_in_a_lite_group_gets_settings_which_have_its_quota() {
    let cluster = start("lite.sub.client.quota", "7").await;
    for (client_type, group, expected) in [
        (ClientType::LitePushConsumer, "readers", Ok((Some(7), Some(64)))),
        (ClientType::LiteSimpleConsumer, "readers", Ok((Some(7), Some(64)))),
        (ClientType::PushConsumer, "readers", Err(tonic::Code::InvalidArgument)),
        (ClientType::LitePushConsumer, "plain", Err(tonic::Code::InvalidArgument)),
    ] {
        let mut client = cluster.client(&format!("{client_type:?}-{group}")).await;
        let settings = client.open_stream().await.sync_settings(consumer_settings(client_type, group, "chat")).await;
        let limits = settings.map_err(|status| status.code()).map(|settings| match settings.pub_sub {
            Some(PubSub::Subscription(applied)) => (applied.lite_subscription_quota, applied.max_lite_topic_size),
            _ => (None, None),
        });
        assert_eq!(limits, expected, "{client_type:?} in {group}");
    }
}

#[tokio::test]
async fn bad_subscription_gets_the_code_of_its_mistake() {
    let cluster = start("lite.sub.client.quota", "1").await;
    let client = &mut cluster.client("c").await;
    for (request, expected) in [
        (add(&["a b"], None), Code::IllegalLiteTopic),
        (add(&["a", "b"], None), Code::LiteSubscriptionQuotaExceeded),
        (add(&["a"], Some(OffsetType::Offset(-1))), Code::IllegalOffset),
        (v2::SyncLiteSubscriptionRequest { action: 9, ..add(&["a"], None) }, Code::BadRequest),
        (v2::SyncLiteSubscriptionRequest { group: resource("plain"), ..add(&["a"], None) }, Code::BadRequest),
        (v2::SyncLiteSubscriptionRequest { topic: resource("other"), ..add(&["a"], None) }, Code::TopicNotFound),
        (add(&["a", "a"], None), Code::Ok),
    ] {
        assert_eq!(sync(client, request.clone()).await, expected, "{request:?}");
    }
}
