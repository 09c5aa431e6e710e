//! Tests of the service as a front end for another protocol uses it: no request passes a socket. `group/service.rs` has those
//! with a failover.

use std::time::Duration;

use bytes::Bytes;
use mq_broker::{
    BrokerError, BrokerToClientRequest, Connection, ErrorKind, HeartbeatRequest, NodeHandle, ReceiveRequest,
    ReceivedMessage, SendProperties, SendReceipt, SendRequest, Service, ServicePermit, Settlement, Verdict,
    VerdictRequest,
};
use mq_protocol::ByteString;
use mq_protocol::body::{HeartbeatData, PoppedMessageQuery, ProducerData, SubscriptionGroupConfig, TopicConfig, perm};
use mq_protocol::command::Language;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, SendBuilder};
use crate::lite::delivered;
use crate::pop::LONG_TIMEOUT;

const TOPIC: &str = "orders";
const GROUP: &str = "consumers";

/// A client of a node's service.
pub(crate) struct ServiceClient {
    service: Service,
    connection: Connection,
    _permit: ServicePermit,
}

/// Repeats a call while it is not admitted, which happens while a group lacks replicas.
pub(crate) async fn admitted<T>(mut call: impl AsyncFnMut() -> Result<T, BrokerError>) -> Result<T, BrokerError> {
    eventually("the call is admitted", async || match call().await {
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
        result => Ok(result),
    })
    .await
}

fn receive_request(wait: Duration) -> ReceiveRequest {
    ReceiveRequest {
        group: GROUP.into(),
        topic: TOPIC.into(),
        filter_type: "TAG".into(),
        filter: String::new(),
        max_messages: 32,
        invisible_time: None,
        wait,
        attempt_id: None,
        from_first: false,
        is_orderly: false,
        orders_by_key: false,
        max_retries: None,
    }
}

impl ServiceClient {
    pub(crate) async fn connect(node: &NodeHandle) -> Self {
        let permit = eventually("the node serves clients", async || node.try_acquire()).await;
        let service = permit.service();
        let connection = service.connect(([192, 0, 2, 1], 4711).into());
        Self { service, connection, _permit: permit }
    }

    pub(crate) async fn create_group(&self) {
        let group = SubscriptionGroupConfig { group_name: GROUP.into(), ..SubscriptionGroupConfig::default() };
        admitted(async || self.service.put_groups(&self.connection, vec![group.clone()]).await).await.unwrap();
    }

    async fn join_producers(&self) {
        let producer = ProducerData { group_name: "producers".into(), ..ProducerData::default() };
        let data =
            HeartbeatData { client_id: "p".into(), producer_data_set: vec![producer], ..HeartbeatData::default() };
        let heartbeat =
            HeartbeatRequest { data, encoded_bytes: 0, language: Language::RUST, version: 0, grpc_version: None };
        self.service.heartbeat(&self.connection, heartbeat).await.unwrap();
    }

    /// Sends a half message whose body and key are `name`.
    pub(crate) async fn send_half(&self, name: &'static str) -> Result<SendReceipt, BrokerError> {
        let send = SendBuilder::to(TOPIC).body(name).half(name);
        admitted(async || send.call(&self.service, &self.connection).await).await
    }

    pub(crate) async fn end(&self, half: &SendReceipt, verdict: i32) -> Result<(), BrokerError> {
        let request = VerdictRequest {
            producer: None,
            producer_group: "producers".into(),
            topic: Some(TOPIC.into()),
            unique_key: half.unique_key.clone(),
            position: Some(half.position()),
            verdict: Verdict::from_wire(verdict).unwrap(),
            is_check_response: false,
            is_store_unavailable: false,
        };
        self.service.end_transaction(&self.connection, request).await
    }

    /// Waits for a message, and asserts that it comes alone.
    pub(crate) async fn receive_one(&self) -> ReceivedMessage {
        let request = receive_request(LONG_TIMEOUT);
        let batch = eventually("a message arrives", async || {
            let batch = admitted(async || self.service.receive(&self.connection, &request).await).await.unwrap();
            Some(batch).filter(|batch| !batch.messages().is_empty())
        })
        .await;
        let mut messages = delivered(batch);
        assert_eq!(messages.len(), 1, "{messages:?}");
        messages.remove(0)
    }

    /// Asserts that the message is in flight, acknowledges it, and waits until it no longer is.
    pub(crate) async fn ack(&self, ReceivedMessage { stored, receipt, .. }: &ReceivedMessage) {
        let queue_id = receipt.handle.queue_id.0;
        let offset = stored.queue_offset.0;
        let is_in_flight = async || {
            let message = PoppedMessageQuery { group: GROUP.into(), topic: TOPIC.into(), queue_id, offset };
            self.service.is_popped(&self.connection, message).await.unwrap().popped_at.is_some()
        };
        eventually("the message is in flight", async || is_in_flight().await).await;
        self.service.settle_one(&self.connection, receipt.clone(), Settlement::Ack).await.unwrap();
        eventually("the message is acknowledged", async || !is_in_flight().await).await;
    }
}

#[tokio::test]
async fn half_message_is_committed_popped_and_acknowledged_without_a_socket() {
    let broker = BrokerEnv::new().start().await;
    let caller = ServiceClient::connect(&broker.node).await;
    let ServiceClient { service, connection, .. } = &caller;
    caller.create_group().await;
    let half = caller.send_half("paid").await.unwrap();
    assert!(service.receive(connection, &receive_request(Duration::ZERO)).await.unwrap().messages().is_empty());
    let commit_once_the_pop_waits = async {
        eventually("the pop is held", async || {
            equal(service.waiting_pops(connection, GROUP, TOPIC, None).await.unwrap(), 1)
        })
        .await;
        caller.end(&half, TRANSACTION_COMMIT).await.unwrap();
    };
    let (delivery, ()) = tokio::join!(caller.receive_one(), commit_once_the_pop_waits);
    assert_eq!(delivery.stored.message.body, "paid");
    caller.ack(&delivery).await;
    assert_eq!(caller.end(&half, TRANSACTION_ROLLBACK).await.unwrap_err().kind(), ErrorKind::FailedPrecondition);
}

#[tokio::test]
async fn producer_gets_a_typed_check_when_it_gives_no_verdict() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let caller = ServiceClient::connect(&broker.node).await;
    caller.join_producers().await;
    let half = caller.send_half("paid").await.unwrap();
    env.clock.advance(Duration::from_secs(61));
    let pushes = caller.connection.next_pushes().await.unwrap();
    let BrokerToClientRequest::CheckTransaction(check) = &pushes[0].request else { panic!("no check: {pushes:?}") };
    assert_eq!((check.header.tran_state_table_offset, check.header.commit_log_offset), half.position());
    caller.service.disconnect(&caller.connection);
    assert!(caller.connection.next_pushes().await.is_none());
}

#[tokio::test]
async fn service_changes_nothing_after_its_node_has_stopped() {
    let broker = BrokerEnv::new().start().await;
    let ServiceClient { service, connection, _permit: permit } = ServiceClient::connect(&broker.node).await;
    let group = SubscriptionGroupConfig { group_name: GROUP.into(), ..SubscriptionGroupConfig::default() };
    let admitted_before = service.put_groups(&connection, vec![group]);
    drop(permit);
    broker.stop().await.unwrap();
    assert_eq!(admitted_before.await.unwrap_err().kind(), ErrorKind::Unavailable);
    let late = service.put_groups(&connection, vec![SubscriptionGroupConfig::default()]).await;
    assert_eq!(late.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn awaited_polls_end_when_the_permit_is_revoked() {
    let broker = BrokerEnv::new().start().await;
    let caller = ServiceClient::connect(&broker.node).await;
    caller.create_group().await;
    caller.send_half("open").await.unwrap();
    let ServiceClient { service, connection, _permit: permit } = caller;
    let popping = service.receive(&connection, &receive_request(LONG_TIMEOUT));
    let front_end = async move {
        assert_eq!(popping.await.map(drop).unwrap_err().kind(), ErrorKind::Unavailable);
        drop(permit);
    };
    let (stopped, ()) = tokio::join!(broker.stop(), front_end);
    stopped.unwrap();
}

#[tokio::test]
async fn pop_is_no_longer_held_when_its_caller_hangs_up() {
    let broker = BrokerEnv::new().start().await;
    let caller = ServiceClient::connect(&broker.node).await;
    let ServiceClient { service, connection, .. } = &caller;
    caller.create_group().await;
    caller.send_half("open").await.unwrap();
    // A new group has nothing to read from the disk, so the call holds the pop at once.
    let popping = service.receive(connection, &receive_request(LONG_TIMEOUT));
    assert_eq!(service.waiting_pops(connection, GROUP, TOPIC, None).await.unwrap(), 1);
    drop(popping);
    assert_eq!(service.waiting_pops(connection, GROUP, TOPIC, None).await.unwrap(), 0);
}

#[tokio::test]
async fn half_message_is_checked_when_its_producer_hangs_up_before_the_receipt() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let caller = ServiceClient::connect(&broker.node).await;
    caller.join_producers().await;
    drop(SendBuilder::to(TOPIC).body("paid").half("paid").call(&caller.service, &caller.connection));
    let pushes = eventually("the producer is checked", async || {
        env.clock.advance(Duration::from_secs(61));
        caller.join_producers().await;
        tokio::time::timeout(Duration::from_millis(100), caller.connection.next_pushes()).await.ok().flatten()
    })
    .await;
    assert!(matches!(pushes[0].request, BrokerToClientRequest::CheckTransaction(_)), "{pushes:?}");
}

#[tokio::test]
async fn no_send_of_a_call_is_stored_when_one_breaks_a_rule() {
    let broker = BrokerEnv::new().start().await;
    let ServiceClient { service, connection, .. } = &ServiceClient::connect(&broker.node).await;
    let [group, topic, properties] = ["producers", TOPIC, ""].map(ByteString::from_static);
    let body = Bytes::from_static(b"paid");
    let to_queue = |queue| SendRequest {
        queue_id: Some(QueueId(queue)),
        ..SendRequest::new(&group, &topic, SendProperties::parse(&properties), &body)
    };
    service.send(connection, &[to_queue(0), to_queue(99)]).await.unwrap_err();
    let receipts = service.send(connection, &[to_queue(0), to_queue(0)]).await.unwrap();
    let offsets: Vec<_> = receipts.iter().map(|receipt| receipt.position().0).collect();
    assert_eq!(offsets, [QueueOffset(0), QueueOffset(1)]);
}

#[tokio::test]
async fn resent_dead_letter_needs_a_writable_retry_topic_of_pops() {
    let broker =
        BrokerEnv::new().start_with(|config| assert_eq!(config.apply("enableRetryTopicV2=false").unwrap(), [])).await;
    let caller = ServiceClient::connect(&broker.node).await;
    let ServiceClient { service, connection, .. } = &caller;
    caller.create_group().await;
    SendBuilder::to(TOPIC).call(service, connection).await.unwrap();
    let resend = SendBuilder::to("%RETRY%consumers").property("RETRY_TOPIC", TOPIC).property("1ST_POP_TIME", "1");
    for (permission, expected) in [(perm::READ_WRITE, None), (perm::READ, Some(ErrorKind::PermissionDenied))] {
        let retries = TopicConfig::new("%RETRY%consumers_orders", 1, permission);
        service.put_topics(connection, vec![retries]).await.unwrap();
        assert_eq!(resend.call(service, connection).await.err().map(|error| error.kind()), expected);
    }
}
