//! A consumer that makes raw calls, and a remoting producer, for the tests of receiving.

use std::time::Duration;

use bytes::Bytes;
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::{self, Code};
use mq_protocol::body::{PoppedMessageQuery, PoppedMessageState, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_protocol::properties::Properties;
use mq_test_support::{FrameClient, eventually};
use tonic::metadata::MetadataValue;

use crate::fixture::{Client, Cluster, code, resource};

pub(crate) const TOPIC: &str = "orders";
pub(crate) const GROUP: &str = "packers";
/// Longer than any test takes.
pub(crate) const HOUR: Duration = Duration::from_secs(3600);

impl Cluster {
    /// Creates [`TOPIC`] with one queue and [`GROUP`], and returns a simple consumer of them.
    pub(crate) async fn set_up_consumer(&self, adjust: impl FnOnce(&mut SubscriptionGroupConfig)) -> Consumer {
        self.create_topic(TOPIC, 1, "MIXED").await;
        self.create_group(GROUP, adjust).await;
        self.consumer("c", GROUP, TOPIC).await
    }

    /// Returns a simple consumer whose receives do not wait.
    pub(crate) async fn consumer(&self, client_id: &str, group: &str, topic: &str) -> Consumer {
        let request = v2::ReceiveMessageRequest {
            group: resource(group),
            message_queue: Some(v2::MessageQueue { topic: resource(topic), ..v2::MessageQueue::default() }),
            batch_size: 32,
            invisible_duration: Some(to_proto_duration(HOUR)),
            long_polling_timeout: Some(to_proto_duration(Duration::ZERO)),
            ..v2::ReceiveMessageRequest::default()
        };
        Consumer { client: self.client(client_id).await, request, asks_for_order: false }
    }

    /// Returns a consumer of the dead letters of [`GROUP`].
    pub(crate) async fn dead_letter_consumer(&self) -> Consumer {
        self.create_group("operators", |_| {}).await;
        self.consumer("operator", "operators", &format!("%DLQ%{GROUP}")).await
    }

    /// Sends plain messages to [`TOPIC`] over remoting.
    pub(crate) async fn produce(&self, bodies: &[&'static str]) {
        for body in bodies {
            self.produce_with(*body, 0, &[]).await;
        }
    }

    pub(crate) async fn produce_with(&self, body: impl Into<Bytes>, sys_flag: i32, properties: &[(&str, &str)]) {
        let properties = Some(properties.iter().copied().collect::<Properties>().encode());
        let header = SendMessage { sys_flag, properties, ..SendMessage::new("producers".into(), TOPIC.into()) };
        let send = Command::request_with(request::SEND_MESSAGE, &header).with_body(body);
        let sent = FrameClient::connect(self.address.parse().unwrap()).await.call(send).await;
        assert_eq!(sent.code, response::SUCCESS, "{:?}", sent.remark);
    }

    /// Returns how [`GROUP`] holds the first message of [`TOPIC`].
    pub(crate) async fn first_message_state(&self) -> PoppedMessageState {
        let permit = eventually("the node serves", async || self.node.try_acquire()).await;
        let service = permit.service();
        let query = PoppedMessageQuery { group: GROUP.into(), topic: TOPIC.into(), queue_id: 0, offset: 0 };
        service.is_popped(&service.connect(([127, 0, 0, 1], 1).into()), query).await.unwrap()
    }

    /// Returns how many receives of [`GROUP`] wait for a message.
    pub(crate) async fn waiting_receives(&self) -> usize {
        let permit = eventually("the node serves", async || self.node.try_acquire()).await;
        let service = permit.service();
        service.waiting_pops(&service.connect(([127, 0, 0, 1], 1).into()), GROUP, TOPIC, None).await.unwrap()
    }
}

#[derive(Clone)]
pub(crate) struct Consumer {
    pub(crate) client: Client,
    /// The request of each receive. The other calls take its group and topic.
    pub(crate) request: v2::ReceiveMessageRequest,
    pub(crate) asks_for_order: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ReceivedMessage {
    pub(crate) message: v2::Message,
    pub(crate) system: v2::SystemProperties,
    pub(crate) handle: String,
}

/// Returns the body and the attempt of each message, such as `a#1 b#2`.
pub(crate) fn summary(messages: &[ReceivedMessage]) -> String {
    let describe = |one: &ReceivedMessage| {
        format!("{}#{}", String::from_utf8_lossy(&one.message.body), one.system.delivery_attempt())
    };
    messages.iter().map(describe).collect::<Vec<_>>().join(" ")
}

impl Consumer {
    /// Makes this a push consumer, which leaves the invisible time to the broker.
    pub(crate) fn with_auto_renew(mut self) -> Self {
        self.request.auto_renew = true;
        self.request.invisible_duration = None;
        self
    }

    /// Makes one receive, and asserts the shape of its stream.
    pub(crate) async fn try_receive(&mut self) -> Result<Vec<ReceivedMessage>, Code> {
        let mut request = tonic::Request::new(self.request.clone());
        if self.asks_for_order {
            request.metadata_mut().insert("x-checkback-consume-order", "true".parse().unwrap());
        }
        let mut stream = self.client.receive_message(request).await.unwrap().into_inner();
        let mut next = async || stream.message().await.unwrap().and_then(|response| response.content);
        let Some(Content::Status(status)) = next().await else { panic!("the status comes first") };
        let mut messages = Vec::new();
        loop {
            match next().await.expect("the time comes last") {
                Content::Message(message) => {
                    let system = message.system_properties.clone().unwrap();
                    messages.push(ReceivedMessage { handle: system.receipt_handle().to_owned(), system, message });
                }
                Content::DeliveryTimestamp(_) => break,
                Content::Status(second) => panic!("a second status: {second:?}"),
            }
        }
        assert!(next().await.is_none(), "the time comes last");
        assert_eq!(status.code() == Code::Ok, !messages.is_empty(), "{status:?}");
        if messages.is_empty() { Err(status.code()) } else { Ok(messages) }
    }

    /// Repeats a receive until it returns messages.
    pub(crate) async fn receive(&mut self) -> Vec<ReceivedMessage> {
        eventually("a message", async || self.try_receive().await.map_err(|code| code.as_str_name())).await
    }

    pub(crate) async fn assert_nothing_to_receive(&mut self) {
        assert_eq!(self.try_receive().await.map(|messages| summary(&messages)), Err(Code::MessageNotFound));
    }

    pub(crate) async fn ack_all(&mut self, handles: &[&str]) -> v2::AckMessageResponse {
        let entry = |handle: &&str| v2::AckMessageEntry { receipt_handle: (*handle).into(), ..Default::default() };
        let entries = handles.iter().map(entry).collect();
        let request = v2::AckMessageRequest { group: self.request.group.clone(), topic: self.topic(), entries };
        self.client.ack_message(request).await.unwrap().into_inner()
    }

    pub(crate) async fn ack(&mut self, handle: &str) -> Code {
        code(&self.ack_all(&[handle]).await.status)
    }

    /// Changes the invisible time, and returns the new handle.
    pub(crate) async fn change(&mut self, handle: &str, time: Duration, suspend: bool) -> Result<String, Code> {
        self.change_with_error(handle, time, suspend, None).await
    }

    pub(crate) async fn change_with_error(
        &mut self,
        handle: &str,
        time: Duration,
        suspend: bool,
        error: Option<&[u8]>,
    ) -> Result<String, Code> {
        let request = v2::ChangeInvisibleDurationRequest {
            group: self.request.group.clone(),
            topic: self.topic(),
            receipt_handle: handle.into(),
            invisible_duration: Some(to_proto_duration(time)),
            suspend: Some(suspend),
            ..Default::default()
        };
        let mut request = tonic::Request::new(request);
        if let Some(error) = error {
            request.metadata_mut().insert_bin("x-checkback-error-bin", MetadataValue::from_bytes(error));
        }
        let response = self.client.change_invisible_duration(request).await.unwrap().into_inner();
        match code(&response.status) {
            Code::Ok => Ok(response.receipt_handle),
            other => Err(other),
        }
    }

    /// Reports a failed attempt, and asks for the next one at once.
    pub(crate) async fn fail(&mut self, received: &ReceivedMessage) {
        self.change(&received.handle, Duration::ZERO, false).await.unwrap();
    }

    pub(crate) async fn forward(&mut self, handle: &str) -> Code {
        let request = v2::ForwardMessageToDeadLetterQueueRequest {
            group: self.request.group.clone(),
            topic: self.topic(),
            receipt_handle: handle.into(),
            ..Default::default()
        };
        code(&self.client.forward_message_to_dead_letter_queue(request).await.unwrap().into_inner().status)
    }

    fn topic(&self) -> Option<v2::Resource> {
        self.request.message_queue.as_ref()?.topic.clone()
    }
}
