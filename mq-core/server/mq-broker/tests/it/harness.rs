//! A broker on a free port, and a client that sends and reads frames.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_broker::{
    Broker, BrokerConfig, BrokerError, Connection, Listeners, Node, NodeHandle, NodeOptions, RunError, SendProperties,
    SendReceipt, SendRequest, Service,
};
use mq_protocol::ByteString;
use mq_protocol::body::{self, ConsumerData, HeartbeatData, ProducerData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    EndTransaction, GetMaxOffset, Header, OffsetResponse, PullMessage, PullMessageResponse, QueryConsumerOffset,
    SendMessage, SendMessageResponse, UpdateConsumerOffset,
};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::Properties;
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::sys_flag::pull;
use mq_store::{Backend, Clock, ManualClock, MemoryBackend};
use mq_test_support::{FrameClient, TIMEOUT, eventually};
use mq_testkit::cluster::test_directory;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) const START: UnixMillis = UnixMillis(1_700_000_000_000);
/// A hold that outlasts every test, so that no stall of the machine ends it. Test brokers allow it for pulls and
/// pops. If nothing wakes the request, the client's timeout fails the test.
pub(crate) const ENDLESS_HOLD: Duration = Duration::from_secs(3600);

/// What survives a broker's process: its disk and the clock.
#[derive(Clone)]
pub(crate) struct BrokerEnv {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) directory: Arc<tempfile::TempDir>,
}

impl BrokerEnv {
    pub(crate) fn new() -> Self {
        Self::on(Arc::new(MemoryBackend::default()))
    }

    pub(crate) fn on(backend: Arc<dyn Backend>) -> Self {
        let directory = test_directory().unwrap();
        Self { backend, clock: Arc::new(ManualClock::at(START)), directory }
    }

    /// Changes the first place at which the first 64 KiB of a log file have this text.
    pub(crate) fn damage_log(&self, text: &[u8]) {
        let mut names: Vec<_> = self.backend.list("commitlog").unwrap().into_iter().map(|entry| entry.name).collect();
        names.sort();
        for name in names {
            let file = self.backend.open(&format!("commitlog/{name}")).unwrap();
            let mut bytes = vec![0; 64 << 10];
            file.read_at(0, &mut bytes).unwrap();
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                return file.write_at(at as u64, &text.to_ascii_uppercase()).unwrap();
            }
        }
        panic!("the log lacks {}", String::from_utf8_lossy(text));
    }

    /// Returns once the threads of an abandoned broker have released the store.
    pub(crate) async fn wait_unlocked(&self) {
        eventually("the broker's threads release the store", async || self.backend.lock("lock").map(drop)).await;
    }

    pub(crate) async fn start(&self) -> TestBroker {
        self.start_with(|_| {}).await
    }

    pub(crate) async fn start_with(&self, adjust: impl FnOnce(&mut BrokerConfig)) -> TestBroker {
        self.start_on(mq_test_support::listen_on_free_port().await.into(), adjust)
    }

    pub(crate) fn start_on(&self, listeners: Listeners, adjust: impl FnOnce(&mut BrokerConfig)) -> TestBroker {
        let address = listeners.clients[0].local_addr().unwrap();
        let mut config = BrokerConfig {
            broker_name: "broker-a".into(),
            store_root: self.directory.path().to_owned(),
            listen_port: address.port(),
            commit_log_segment_bytes: 32 << 20,
            max_hold: ENDLESS_HOLD,
            max_poll: ENDLESS_HOLD,
            ..BrokerConfig::default()
        };
        adjust(&mut config);
        config.apply_changed().unwrap();
        let clock: Arc<dyn Clock> = self.clock.clone();
        let node = Node::open(NodeOptions { config, backend: Some(self.backend.clone()), clock }).unwrap();
        let handle = node.handle();
        let broker = handle.broker().unwrap();
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(node.run(listeners, shutdown.clone()));
        TestBroker { address, broker, node: handle, shutdown, running }
    }
}

pub(crate) struct TestBroker {
    pub(crate) address: SocketAddr,
    pub(crate) broker: Arc<Broker>,
    pub(crate) node: NodeHandle,
    shutdown: CancellationToken,
    running: JoinHandle<Result<(), RunError>>,
}

impl TestBroker {
    pub(crate) async fn connect(&self) -> Client {
        Client::connect(self.address).await
    }

    pub(crate) fn metrics(&self) -> String {
        self.broker.metrics()
    }

    /// Ends the broker without an orderly stop. Its threads release the store a moment later.
    pub(crate) async fn abandon(self) {
        drop(self.broker);
        self.running.abort();
        let _ = self.running.await;
    }

    /// Waits until the broker ends without a stop.
    pub(crate) async fn ended(self) -> Result<(), RunError> {
        drop(self.broker);
        tokio::time::timeout(TIMEOUT, self.running).await.expect("the broker ends").expect("no panic")
    }

    pub(crate) async fn stop(self) -> Result<(), RunError> {
        self.shutdown.cancel();
        self.ended().await
    }
}

/// A frame client with the requests that many tests send to a broker.
pub(crate) struct Client(FrameClient);

impl Deref for Client {
    type Target = FrameClient;

    fn deref(&self) -> &FrameClient {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut FrameClient {
        &mut self.0
    }
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        Self(FrameClient::connect(address).await)
    }

    /// Tries until it is connected, because a server may end during a TLS handshake.
    pub(crate) async fn connect_with(connector: &mq_net::Connector, address: SocketAddr) -> Self {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        let connector = connector.clone().timeout(TIMEOUT);
        loop {
            match Box::pin(connector.connect(address)).await {
                Ok(stream) => return Self(FrameClient::new(stream)),
                Err(error) => assert!(tokio::time::Instant::now() < deadline, "cannot connect to {address}: {error}"),
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn send(&mut self, send: SendBuilder) -> SendMessageResponse {
        let response = self.call(send.command()).await;
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        response.header().unwrap()
    }

    pub(crate) async fn heartbeat(&mut self, client_id: &str, producers: &[&str], consumers: &[(&str, &str, &str)]) {
        let consumer = |(group, topic, tags): &(&str, &str, &str)| ConsumerData {
            group_name: (*group).to_owned(),
            subscription_data_set: vec![
                Subscription::tags(topic, tags, 1),
                Subscription::tags(&mq_protocol::topic::retry_topic(group), "*", 1),
            ],
            ..ConsumerData::default()
        };
        let data = HeartbeatData {
            client_id: client_id.to_owned(),
            producer_data_set: producers
                .iter()
                .map(|group| ProducerData { group_name: (*group).to_owned(), ..ProducerData::default() })
                .collect(),
            consumer_data_set: consumers.iter().map(consumer).collect(),
            ..HeartbeatData::default()
        };
        let response = self.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    }

    pub(crate) async fn max_offset(&mut self, topic: &str, queue: u32) -> u64 {
        let header = GetMaxOffset { topic: topic.into(), queue_id: QueueId(queue), committed: None, bname: None };
        let response = self.call(Command::request_with(request::GET_MAX_OFFSET, &header)).await;
        response.header::<OffsetResponse>().unwrap().offset.0
    }

    /// Returns a group's offset, or the code of the rejection.
    pub(crate) async fn offset(
        &mut self,
        group: &str,
        topic: &str,
        queue: u32,
        set_zero: Option<bool>,
    ) -> Result<u64, i32> {
        let response = self.call(query_offset(group, topic, queue, set_zero)).await;
        match response.code {
            response::SUCCESS => Ok(response.header::<OffsetResponse>().unwrap().offset.0),
            code => Err(code),
        }
    }

    /// Pulls until there is a message. The broker holds the request meanwhile.
    pub(crate) async fn pull(&mut self, pull: PullBuilder) -> Vec<StoredMessage> {
        let response = self.call(pull.command()).await;
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        record::decode_all(&response.body).unwrap()
    }
}

/// A send with defaults for most tests.
#[derive(Clone)]
pub(crate) struct SendBuilder {
    pub(crate) code: i32,
    pub(crate) header: SendMessage,
    pub(crate) properties: Properties,
    pub(crate) body: Bytes,
    pub(crate) oneway: bool,
}

impl SendBuilder {
    pub(crate) fn to(topic: &str) -> Self {
        let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), topic.into()) };
        Self {
            code: request::SEND_MESSAGE_V2,
            header,
            properties: Properties::default(),
            body: Bytes::from_static(b"hello"),
            oneway: false,
        }
    }

    pub(crate) fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    pub(crate) fn property(mut self, name: &'static str, value: impl Into<ByteString>) -> Self {
        self.properties.set(name, value);
        self
    }

    pub(crate) fn half(self, key: &str) -> Self {
        let group = self.header.producer_group.clone();
        self.property("TRAN_MSG", "true").property("PGROUP", group).property("UNIQ_KEY", key.to_owned())
    }

    /// Sends the message without a socket. It is appended before this returns.
    pub(crate) fn call<'s>(
        &self,
        service: &'s Service,
        from: &Connection,
    ) -> impl Future<Output = Result<SendReceipt, BrokerError>> + use<'s> {
        let SendMessage { producer_group, topic, queue_id, .. } = &self.header;
        let properties = self.properties.encode();
        let send = SendRequest {
            queue_id: u32::try_from(*queue_id).ok().map(QueueId),
            ..SendRequest::new(producer_group, topic, SendProperties::parse(&properties), &self.body)
        };
        let receipts = service.send(from, &[send]);
        async move { Ok(receipts.await?.remove(0)) }
    }

    pub(crate) fn command(self) -> Command {
        let header = SendMessage { properties: Some(self.properties.encode()), ..self.header };
        let mut command = Command::request(self.code).with_body(self.body);
        if self.code == request::SEND_MESSAGE {
            header.encode(&mut command.ext);
        } else {
            header.encode_v2(&mut command.ext);
        }
        if self.oneway { command.oneway() } else { command }
    }
}

#[derive(Clone)]
pub(crate) struct PullBuilder(pub(crate) PullMessage);

impl PullBuilder {
    /// Makes a pull with its own subscription that does not wait.
    pub(crate) fn new(topic: &str, queue: u32, from: i64) -> Self {
        Self(PullMessage::new(mq_protocol::topic::TOOLS_GROUP.into(), topic.into(), QueueId(queue), from))
    }

    pub(crate) fn tags(mut self, expression: &str) -> Self {
        self.0.subscription = Some(expression.into());
        self
    }

    /// Makes it a pull of a consumer of `group`, whose heartbeat has the subscription.
    pub(crate) fn by(mut self, group: &str) -> Self {
        self.0.consumer_group = group.into();
        self.0.sys_flag &= !pull::SUBSCRIPTION;
        self.0.subscription = None;
        self
    }

    pub(crate) fn waiting(mut self, up_to: Duration) -> Self {
        self.0.sys_flag |= pull::SUSPEND;
        self.0.suspend_timeout_millis = up_to.as_millis() as i64;
        self
    }

    pub(crate) fn command(self) -> Command {
        Command::request_with(request::PULL_MESSAGE, &self.0)
    }
}

/// Makes a query for a group's offset. Consumers leave `set_zero_if_not_found` out, and tools send `false`.
pub(crate) fn query_offset(group: &str, topic: &str, queue: u32, set_zero_if_not_found: Option<bool>) -> Command {
    let header = QueryConsumerOffset {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: QueueId(queue),
        set_zero_if_not_found,
        bname: None,
    };
    Command::request_with(request::QUERY_CONSUMER_OFFSET, &header)
}

pub(crate) fn commit_offset(group: &str, topic: &str, queue: u32, commit_offset: i64) -> Command {
    let header = UpdateConsumerOffset {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: QueueId(queue),
        commit_offset,
        bname: None,
    };
    Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)
}

/// Returns code, next offset, offset range and bodies of a pull's response.
pub(crate) fn pulled(response: &Command) -> (i32, u64, u64, u64, Vec<Bytes>) {
    let header: PullMessageResponse = response.header().unwrap();
    let bodies = record::decode_all(&response.body).unwrap().into_iter().map(|stored| stored.message.body).collect();
    (response.code, header.next_begin_offset.0, header.min_offset.0, header.max_offset.0, bodies)
}

/// Makes the END_TRANSACTION for a half message from the response to its send.
pub(crate) fn end(sent: &SendMessageResponse, group: &str, bits: i32) -> Command {
    let (_, log_offset) = mq_protocol::message_id::parse_offset_id(&sent.msg_id).unwrap();
    end_at(sent.queue_offset, log_offset, group, bits)
}

pub(crate) fn end_at(half: QueueOffset, log_offset: LogOffset, group: &str, bits: i32) -> Command {
    let header = EndTransaction {
        topic: None,
        producer_group: group.into(),
        tran_state_table_offset: half,
        commit_log_offset: log_offset,
        commit_or_rollback: bits,
        from_transaction_check: Some(false),
        msg_id: Some("key".into()),
        transaction_id: None,
        bname: None,
    };
    Command::request_with(request::END_TRANSACTION, &header)
}
