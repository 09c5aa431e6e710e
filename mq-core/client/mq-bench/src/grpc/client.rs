//! One gRPC client: its connection, its telemetry stream and heartbeats, and the calls that the scenarios make.
//! It retries nothing, and ignores what the server's settings ask of it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, stream};
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::{Channel, metadata, v2};
use mq_protocol::random::random_u64;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at};
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};

use super::setup::GrpcTarget;

/// Longer than the longest poll, which takes 20 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval of the official clients.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// No message of a run comes back before its acknowledgement.
const INVISIBLE_TIME: Duration = Duration::from_secs(60);

type Stub = MessagingServiceClient<Channel>;

pub(super) struct GrpcClient {
    stub: Stub,
    /// `None` for a producer.
    group: Option<v2::Resource>,
    /// Runs [`keep_alive`] until the client is dropped.
    _tasks: JoinSet<()>,
}

impl GrpcClient {
    pub(super) async fn producer(target: &GrpcTarget) -> Result<Self> {
        let publishing = v2::Publishing { topics: vec![resource(target.topic())], ..Default::default() };
        Self::connect(target, v2::ClientType::Producer, None, PubSub::Publishing(publishing)).await
    }

    pub(super) async fn consumer(target: &GrpcTarget, group: &str) -> Result<Self> {
        let entry = v2::SubscriptionEntry { topic: Some(resource(target.topic())), expression: Some(all_tags()) };
        let group = Some(resource(group));
        let subscription = v2::Subscription { group: group.clone(), subscriptions: vec![entry], ..Default::default() };
        Self::connect(target, v2::ClientType::SimpleConsumer, group, PubSub::Subscription(subscription)).await
    }

    /// Returns once the server has responded to the settings.
    async fn connect(
        target: &GrpcTarget,
        kind: v2::ClientType,
        group: Option<v2::Resource>,
        role: PubSub,
    ) -> Result<Self> {
        let settings = v2::Settings {
            client_type: Some(kind.into()),
            access_point: Some(endpoints(&target.address)?),
            request_timeout: Some(to_proto_duration(CALL_TIMEOUT)),
            user_agent: Some(v2::Ua { language: v2::Language::Rust.into(), ..Default::default() }),
            pub_sub: Some(role),
            ..Default::default()
        };
        let command = v2::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
        let (stream_guard, released) = oneshot::channel::<()>();
        let outgoing = stream::iter([command]).chain(stream::pending()).take_until(released);
        let mut stub = open(target).await?;
        let mut incoming = stub.telemetry(request(outgoing)).await.context("the settings are rejected")?.into_inner();
        let response = incoming.message().await.context("the settings are rejected")?;
        ensure!(response.is_some(), "the server ended the telemetry stream");
        let heartbeat = v2::HeartbeatRequest { group: group.clone(), client_type: kind.into() };
        let mut tasks = JoinSet::new();
        tasks.spawn_local(keep_alive(stub.clone(), heartbeat, incoming, stream_guard));
        Ok(Self { stub, group, _tasks: tasks })
    }

    pub(super) async fn send(&self, message: v2::Message) -> Result<v2::SendResultEntry> {
        let send = v2::SendMessageRequest { messages: vec![message] };
        let mut response = self.stub.clone().send_message(timed(send)).await?.into_inner();
        check(response.status)?;
        response.entries.pop().context("the response to a send has no entry")
    }

    pub(super) async fn end_transaction(
        &self,
        topic: &str,
        half: v2::SendResultEntry,
        resolution: v2::TransactionResolution,
    ) -> Result<()> {
        let end = v2::EndTransactionRequest {
            topic: Some(resource(topic)),
            message_id: half.message_id,
            transaction_id: half.transaction_id,
            resolution: resolution.into(),
            source: v2::TransactionSource::SourceClient.into(),
            ..Default::default()
        };
        check(self.stub.clone().end_transaction(timed(end)).await?.into_inner().status)
    }

    /// Returns up to `batch` messages of the queue's topic, or none after `poll_time`.
    pub(super) async fn receive(
        &self,
        queue: &v2::MessageQueue,
        batch: i32,
        poll_time: Duration,
    ) -> Result<Vec<v2::Message>> {
        let receive = v2::ReceiveMessageRequest {
            group: self.group.clone(),
            message_queue: Some(queue.clone()),
            filter_expression: Some(all_tags()),
            batch_size: batch,
            invisible_duration: Some(to_proto_duration(INVISIBLE_TIME)),
            long_polling_timeout: Some(to_proto_duration(poll_time)),
            ..Default::default()
        };
        let mut parts = self.stub.clone().receive_message(timed(receive)).await?.into_inner();
        let mut messages = Vec::new();
        while let Some(part) = parts.message().await? {
            match part.content {
                Some(Content::Message(message)) => messages.push(message),
                Some(Content::Status(status)) if status.code() != v2::Code::MessageNotFound => check(Some(status))?,
                _ => {}
            }
        }
        Ok(messages)
    }

    pub(super) async fn acknowledge(&self, message: v2::Message) -> Result<()> {
        let properties = message.system_properties.unwrap_or_default();
        let receipt_handle = properties.receipt_handle.context("a message has no receipt handle")?;
        let entry = v2::AckMessageEntry { message_id: properties.message_id, receipt_handle, lite_topic: None };
        let ack = v2::AckMessageRequest { group: self.group.clone(), topic: message.topic, entries: vec![entry] };
        check(self.stub.clone().ack_message(timed(ack)).await?.into_inner().status)
    }
}

/// Returns the first queue of the topic's route.
pub(super) async fn query_route(target: &GrpcTarget) -> Result<v2::MessageQueue> {
    let mut stub = open(target).await?;
    let query =
        v2::QueryRouteRequest { topic: Some(resource(target.topic())), endpoints: Some(endpoints(&target.address)?) };
    let response = stub.query_route(timed(query)).await?.into_inner();
    check(response.status)?;
    response.message_queues.into_iter().next().context("the route has no queue")
}

/// Returns true if the server responded to a call, and false if the connection or the call broke.
pub(super) fn is_rejection(error: &anyhow::Error) -> bool {
    !error.is::<tonic::Status>() && !error.is::<std::io::Error>() && !error.is::<mq_client::SecurityError>()
}

/// Sends heartbeats, and discards the server's commands. Dropping the guard ends the client's side of the stream.
async fn keep_alive(
    mut stub: Stub,
    heartbeat: v2::HeartbeatRequest,
    mut commands: Streaming<v2::TelemetryCommand>,
    _stream_guard: oneshot::Sender<()>,
) {
    let mut ticks = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    let mut is_open = true;
    while is_open {
        is_open = tokio::select! {
            _ = ticks.tick() => stub.heartbeat(timed(heartbeat.clone())).await.is_ok(),
            command = commands.message() => matches!(command, Ok(Some(_))),
        };
    }
}

async fn open(target: &GrpcTarget) -> Result<Stub> {
    let address = target.address.as_str();
    let connected = Channel::connect_with(target.security().connector(address)?, address).await;
    let mut channel = connected.with_context(|| format!("cannot connect to {address}"))?;
    if let Some(credentials) = target.security().signer() {
        channel = channel.with_credentials(credentials.clone());
    }
    Ok(Stub::new(channel.with_client_id(&format!("mq-bench@{:X}", random_u64()))?))
}

fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(metadata::LANGUAGE, MetadataValue::from_static("RUST"));
    request
}

fn timed<T>(message: T) -> Request<T> {
    let mut request = request(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

fn check(status: Option<v2::Status>) -> Result<()> {
    let status = status.context("a response has no status")?;
    ensure!(status.code() == v2::Code::Ok, "code {} {}: {}", status.code, status.code().as_str_name(), status.message);
    Ok(())
}

pub(super) fn resource(name: &str) -> v2::Resource {
    v2::Resource { name: name.to_owned(), ..Default::default() }
}

fn all_tags() -> v2::FilterExpression {
    v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: "*".into() }
}

/// The server only repeats the host in its routes, which no scenario follows. So any host passes as a name.
fn endpoints(address: &str) -> Result<v2::Endpoints> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host.to_owned(), port.parse::<i32>().ok()?)));
    let (host, port) = parts.with_context(|| format!("{address} is not host:port"))?;
    Ok(v2::Endpoints { scheme: v2::AddressScheme::DomainName.into(), addresses: vec![v2::Address { host, port }] })
}
