//! A gRPC producer and a gRPC push consumer for `mqadmin` to show. Both say that they are Go's client.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use mq_grpc_api::Channel;
use mq_grpc_api::time::ProtoDuration;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType};

pub(super) const TOPIC: &str = "Parcels";
const GROUP: &str = "couriers";
/// Settings count as a heartbeat.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(10);

/// Starts `grpc-producer` and `grpc-consumer`, which stay until the runtime ends. The consumer's group gets offsets.
pub(super) async fn start_clients(broker: &str) {
    let topic = resource(TOPIC);
    let publishing = v2::Publishing { topics: vec![topic.clone()], ..Default::default() };
    start(broker, "grpc-producer", ClientType::Producer, PubSub::Publishing(publishing)).await;

    let subscriptions = vec![v2::SubscriptionEntry { topic: Some(topic.clone()), expression: None }];
    let subscription = v2::Subscription { group: Some(resource(GROUP)), subscriptions, ..Default::default() };
    let mut consumer =
        start(broker, "grpc-consumer", ClientType::PushConsumer, PubSub::Subscription(subscription)).await;
    let receive = v2::ReceiveMessageRequest {
        group: Some(resource(GROUP)),
        message_queue: Some(v2::MessageQueue { topic: Some(topic), ..Default::default() }),
        auto_renew: true,
        long_polling_timeout: Some(ProtoDuration::default()),
        ..Default::default()
    };
    consumer.receive_message(receive).await.unwrap().into_inner().message().await.unwrap();
}

/// Returns once the broker has responded to the client's settings.
async fn start(broker: &str, id: &str, client_type: ClientType, pub_sub: PubSub) -> MessagingServiceClient<Channel> {
    let agent = v2::Ua { language: v2::Language::Golang.into(), version: "5.1.4".into(), ..Default::default() };
    let settings = v2::Settings {
        client_type: Some(client_type.into()),
        user_agent: Some(agent),
        pub_sub: Some(pub_sub),
        ..Default::default()
    };
    let command = v2::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let ticks = stream::unfold(tokio::time::interval(SETTINGS_INTERVAL), |mut interval| async move {
        interval.tick().await;
        Some(((), interval))
    });
    let mut client = MessagingServiceClient::new(Channel::connect(broker).await.unwrap().with_client_id(id).unwrap());
    let mut responses = client.telemetry(ticks.map(move |()| command.clone())).await.unwrap().into_inner();
    responses.message().await.unwrap();
    tokio::spawn(async move { while let Ok(Some(_)) = responses.message().await {} });
    client
}

fn resource(name: &str) -> v2::Resource {
    v2::Resource { name: name.into(), ..Default::default() }
}
