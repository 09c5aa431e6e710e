//! The server around the calls: health, reflection, limits of requests, and its stop.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use http_body::Frame;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::{self, Code};
use mq_net::Listener;
use mq_test_support::{equal, eventually};
use tonic::Status;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tower_service::Service;

use crate::fixture::{Client, Cluster, code, producer_settings};
use crate::send::{message, send_one};

const MESSAGING: &str = "apache.rocketmq.v2.MessagingService";

async fn heartbeat(mut client: Client) -> Result<Code, Status> {
    Ok(code(&client.heartbeat(v2::HeartbeatRequest::default()).await?.into_inner().status))
}

/// A request body that announces a message, and never sends it.
struct UnfinishedBody(Option<Bytes>);

impl http_body::Body for UnfinishedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.take().map_or(Poll::Pending, |prefix| Poll::Ready(Some(Ok(Frame::data(prefix)))))
    }
}

/// Announces a send of this size. It completes only if the broker rejects it.
async fn announce_send(mut channel: Channel, bytes: u32) -> Status {
    let prefix = [&[0][..], &bytes.to_be_bytes()[..]].concat();
    let body = tonic::body::Body::new(UnfinishedBody(Some(prefix.into())));
    let request = http::Request::post(format!("/{MESSAGING}/SendMessage")).body(body).unwrap();
    Status::from_header_map(channel.call(request).await.unwrap().headers()).unwrap()
}

#[tokio::test]
async fn health_is_serving_while_the_broker_serves() {
    let cluster = Cluster::start().await;
    let mut health = HealthClient::new(cluster.channel().await);
    for service in [MESSAGING, ""] {
        eventually("the broker is healthy", async || {
            let response = health.check(HealthCheckRequest { service: service.into() }).await;
            equal(response.ok().map(|response| response.into_inner().status()), Some(ServingStatus::Serving))
        })
        .await;
    }
}

#[tokio::test]
async fn reflection_lists_the_services() {
    let cluster = Cluster::start().await;
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(cluster.channel().await);
    let mut responses = client.server_reflection_info(stream::iter([request])).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(listed)) = response else { panic!("another response") };
    let mut names: Vec<String> = listed.service.into_iter().map(|service| service.name).collect();
    names.sort();
    assert_eq!(names, [MESSAGING, "grpc.health.v1.Health", "grpc.reflection.v1.ServerReflection"]);
}

#[tokio::test]
async fn pull_calls_are_unimplemented() {
    let cluster = Cluster::start().await;
    let status = cluster.client("c").await.get_offset(v2::GetOffsetRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unimplemented);
}

#[tokio::test]
async fn oversized_request_is_rejected_before_it_arrives() {
    let cluster = Cluster::start().await;
    let status = announce_send(cluster.channel().await, u32::MAX).await;
    assert!(status.message().contains("the limit is 16777216"), "{status}");
}

#[tokio::test]
async fn request_with_countless_empty_entries_is_rejected_before_it_is_decoded() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("c").await;
    let entries = vec![v2::AckMessageEntry::default(); 65_537];
    let status = client.ack_message(v2::AckMessageRequest { entries, ..Default::default() }).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::OutOfRange);
}

#[tokio::test]
async fn unfinished_requests_hold_up_only_the_large_requests_of_their_own_connection() {
    let cluster = Cluster::start().await;
    let mut unfinished = Vec::new();
    for _ in 0..5 {
        let channel = cluster.channel().await;
        let mut sends: FuturesUnordered<_> = (0..5).map(|_| announce_send(channel.clone(), 16 << 20)).collect();
        assert_eq!(sends.next().await.unwrap().code(), tonic::Code::ResourceExhausted);
        assert_eq!(heartbeat(Client::new(channel.with_client_id("c").unwrap())).await.unwrap(), Code::Ok);
        unfinished.push(sends);
    }
    let large = v2::Message { body: vec![0; 100 << 10].into(), ..message("orders", "A", |_| {}) };
    send_one(&mut cluster.client("p").await, large).await;
}

#[tokio::test]
async fn calls_are_served_beside_hundreds_of_open_streams() {
    let cluster = Cluster::start().await;
    let channel = cluster.channel().await;
    let client = |number: usize| Client::new(channel.with_client_id(&format!("c{number}")).unwrap());
    let opening = (0..300).map(|number| async move { client(number).open_stream().await });
    let streams = futures_util::future::join_all(opening).await;
    assert_eq!(heartbeat(client(streams.len())).await.unwrap(), Code::Ok);
}

#[tokio::test]
async fn restart_ends_streams_as_unavailable() {
    let mut cluster = Cluster::start().await;
    let mut stream = cluster.client("c").await.start(producer_settings(&["orders"])).await;
    cluster.restart().await;
    assert_eq!(stream.next().await.unwrap_err().code(), tonic::Code::Unavailable);
    assert_eq!(heartbeat(cluster.client("c").await).await.unwrap(), Code::Ok);
}

#[tokio::test]
async fn name_server_tells_a_client_to_dial_a_broker() {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (stream, peer) = listener.accept().await.unwrap();
        mq_grpc::name_server_handler(None).serve(stream, peer).await;
    });
    let status = heartbeat(Client::new(Channel::connect(&address).await.unwrap())).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().starts_with("this is a name server"), "{status}");
}
