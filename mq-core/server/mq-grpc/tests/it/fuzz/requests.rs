//! The valid requests from which the mutations start. Their handles and ids are real, so making them shows that the
//! broker serves.

use std::collections::HashMap;

use mq_grpc_api::time::{from_unix_millis, to_proto_duration};
use mq_grpc_api::v2::offset_option::OffsetType;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code, MessageType};
use mq_protocol::recall::RecallHandle;
use mq_store::{Clock, SystemClock};
use mq_test_support::eventually;

use super::mutation::NUMBERS;
use super::{CLIENT_ID, GroupKind};
use crate::consumer::{Consumer, HOUR, TOPIC};
use crate::fixture::{Client, Cluster, code, consumer_settings, producer_settings, resource};
use crate::send::{message, send_one};

/// The topic for messages of all types.
pub(super) const MIXED_TOPIC: &str = "payments";
const LITE_TOPIC: &str = "room";

/// Encoded requests by the name of their call.
#[derive(Default)]
pub(super) struct ValidRequests(HashMap<&'static str, Vec<Vec<u8>>>);

impl ValidRequests {
    /// Creates a group that consumes [`TOPIC`], and returns requests of that group and of a producer.
    pub(super) async fn gather(cluster: &Cluster, kind: GroupKind, group: &str) -> Self {
        cluster
            .create_group(group, |config| {
                config.consume_message_orderly = kind == GroupKind::Orderly;
                if kind == GroupKind::Lite {
                    config.attributes.insert("+lite.bind.topic".into(), TOPIC.into());
                }
            })
            .await;
        let mut consumer = cluster.consumer(CLIENT_ID, group, TOPIC).await;
        let mut requests = Self::default();
        requests.add_membership(kind, group);
        requests.add_consuming(&mut consumer, kind, group).await;
        requests.add_producing(&mut consumer.client, group).await;
        requests
    }

    /// Every call needs a request, so a new call cannot be left out.
    pub(super) fn of(&self, call: &str) -> &[Vec<u8>] {
        self.0.get(call).unwrap_or_else(|| panic!("add a valid request of {call}"))
    }

    fn add(&mut self, call: &'static str, request: &impl prost::Message) {
        self.0.entry(call).or_default().push(request.encode_to_vec());
    }

    fn add_membership(&mut self, kind: GroupKind, group: &str) {
        let client_type = if kind == GroupKind::Lite { ClientType::LitePushConsumer } else { ClientType::PushConsumer };
        for settings in [producer_settings(&[TOPIC]), consumer_settings(client_type, group, TOPIC)] {
            self.add("Telemetry", &v2::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) });
        }
        self.add("Heartbeat", &v2::HeartbeatRequest { group: resource(group), client_type: client_type.into() });
        self.add("NotifyClientTermination", &v2::NotifyClientTerminationRequest { group: resource(group) });
        self.add("QueryRoute", &v2::QueryRouteRequest { topic: resource(TOPIC), endpoints: None });
        let assignment = v2::QueryAssignmentRequest { topic: resource(TOPIC), group: resource(group), endpoints: None };
        self.add("QueryAssignment", &assignment);
        // The broker does not serve these calls, but it decodes their requests.
        self.add("PullMessage", &v2::PullMessageRequest::default());
        self.add("UpdateOffset", &v2::UpdateOffsetRequest::default());
        self.add("GetOffset", &v2::GetOffsetRequest::default());
        self.add("QueryOffset", &v2::QueryOffsetRequest::default());
    }

    async fn add_consuming(&mut self, consumer: &mut Consumer, kind: GroupKind, group: &str) {
        let sync = v2::SyncLiteSubscriptionRequest {
            topic: resource(TOPIC),
            group: resource(group),
            lite_topic_set: vec![LITE_TOPIC.into()],
            offset_option: Some(v2::OffsetOption { offset_type: Some(OffsetType::Offset(0)) }),
            ..Default::default()
        };
        self.add("SyncLiteSubscription", &sync);
        let lite_topic = (kind == GroupKind::Lite).then(|| LITE_TOPIC.to_owned());
        if lite_topic.is_some() {
            let synced = consumer.client.sync_lite_subscription(sync).await.unwrap().into_inner();
            assert_eq!(code(&synced.status), Code::Ok, "{synced:?}");
        }
        let plain = message(TOPIC, "A", |system| system.lite_topic.clone_from(&lite_topic));
        self.add("SendMessage", &v2::SendMessageRequest { messages: vec![plain.clone()] });
        let received = eventually("the broker serves a send and a receive", async || {
            send_one(&mut consumer.client, plain.clone()).await;
            consumer.try_receive().await.map_err(|code| code.as_str_name())
        });
        let receipt_handle = received.await.remove(0).handle;

        self.add("ReceiveMessage", &consumer.request);
        let filter =
            v2::FilterExpression { r#type: v2::FilterType::Sql.into(), expression: "a > 5 OR a IS NULL".into() };
        let auto_renewed = consumer.clone().with_auto_renew().request;
        self.add("ReceiveMessage", &v2::ReceiveMessageRequest { filter_expression: Some(filter), ..auto_renewed });
        let change = v2::ChangeInvisibleDurationRequest {
            group: resource(group),
            topic: resource(TOPIC),
            receipt_handle: receipt_handle.clone(),
            invisible_duration: Some(to_proto_duration(HOUR)),
            ..Default::default()
        };
        self.add("ChangeInvisibleDuration", &change);
        let forward = v2::ForwardMessageToDeadLetterQueueRequest {
            group: resource(group),
            topic: resource(TOPIC),
            receipt_handle: receipt_handle.clone(),
            ..Default::default()
        };
        self.add("ForwardMessageToDeadLetterQueue", &forward);
        let entries = vec![v2::AckMessageEntry { message_id: "A".into(), receipt_handle, lite_topic }];
        self.add("AckMessage", &v2::AckMessageRequest { group: resource(group), topic: resource(TOPIC), entries });
    }

    /// `unused_id` becomes the id of a half message, which must have no siblings.
    async fn add_producing(&mut self, client: &mut Client, unused_id: &str) {
        let due = from_unix_millis(SystemClock.now().plus(HOUR).0);
        let delayed = message(MIXED_TOPIC, "D", |system| system.delivery_timestamp = Some(due));
        let half = |id: &str| message(MIXED_TOPIC, id, |system| system.set_message_type(MessageType::Transaction));
        let fifo = message(MIXED_TOPIC, "F", |system| system.message_group = Some("order-7".into()));
        for sent in [delayed.clone(), half("H"), fifo] {
            self.add("SendMessage", &v2::SendMessageRequest { messages: vec![sent] });
        }

        let receipt = send_one(client, half(unused_id)).await;
        let commit = v2::EndTransactionRequest {
            topic: resource(MIXED_TOPIC),
            message_id: receipt.message_id,
            transaction_id: receipt.transaction_id,
            resolution: v2::TransactionResolution::Commit.into(),
            ..Default::default()
        };
        self.add("EndTransaction", &commit);

        // The time is hidden in Base64, where no mutation would find it.
        let handle = RecallHandle::decode(&send_one(client, delayed).await.recall_handle).unwrap();
        for deliver_ms in [handle.deliver_ms].into_iter().chain(NUMBERS) {
            let recall_handle = RecallHandle { deliver_ms, ..handle.clone() }.encode();
            self.add("RecallMessage", &v2::RecallMessageRequest { topic: resource(MIXED_TOPIC), recall_handle });
        }
    }
}
