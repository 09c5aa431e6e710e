//! A broker and name server on a real socket that follows a script: it responds late, wrongly or not at all, and asks
//! about half messages when the test wants it.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::Arc,
};

use bytes::BytesMut;
use mq_net::{FrameTimeouts, FrameWriter, FramedStream};
use mq_protocol::{
    ByteString,
    body::{BrokerData, QueueData, TopicRoute, to_json},
    cluster::{BrokerRecord, BrokerState, ClusterView},
    codes::{request, response},
    command::Command,
    header::{CheckTransactionState, EndTransaction, HeartbeatResponse, SendMessage, SendMessageResponse},
    ids::{LogOffset, QueueId, QueueOffset, UnixMillis},
    message_id::offset_id,
    properties::{Properties, find},
    record::Message,
    sys_flag,
};
use mq_test_support::{eventually, matching};
use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Notify, oneshot},
};
use txn_sdk::Verdict;

/// Only a bug waits for it.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendBehavior {
    Store,
    /// Stored, and no response.
    StoreSilently,
    /// Stores the message, and responds with this code only after the test has set another behaviour.
    StoreAndHold(i32),
    /// Stored, and the response has this code: not flushed, not replicated.
    StoreAndRespond(i32),
    Reject(i32),
    /// Rejected as illegal if it has this key.
    RejectKey(&'static str),
    /// Sends a check before it responds to the send.
    CheckFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndBehavior {
    Record,
    /// The verdict waits until the test sets another behaviour, which then applies to it.
    Hold,
    /// As if the request had been lost on the way.
    Lose,
    /// The verdict has no effect, and the response has this code.
    Reject(i32),
}

impl EndBehavior {
    /// Loses the verdict with an error, so that the producer does not have to wait for its send timeout.
    pub(crate) const FAIL: Self = Self::Reject(response::SYSTEM_BUSY);
}

/// A stored half message and the verdicts for it.
#[derive(Clone, Debug)]
pub(crate) struct StoredHalf {
    pub(crate) header: SendMessage,
    pub(crate) body: bytes::Bytes,
    /// From the producer itself.
    pub(crate) ends: Vec<Verdict>,
    /// Responses to checks.
    pub(crate) responses: Vec<Verdict>,
}

#[derive(Clone)]
pub(crate) struct FakeBroker(Arc<FakeBrokerInner>);

struct FakeBrokerInner {
    address: SocketAddr,
    state: Mutex<FakeBrokerState>,
    on_end_changed: Notify,
}

struct FakeBrokerState {
    on_send: SendBehavior,
    on_end: EndBehavior,
    half_messages: Vec<StoredHalf>,
    /// Half messages in the order in which they became visible.
    published: Vec<usize>,
    /// The last client that sent a heartbeat.
    client: Option<ClientWriter>,
    open_checks: HashMap<u64, oneshot::Sender<Verdict>>,
    outage_responses: usize,
    /// Verdicts that have arrived under [`EndBehavior::Hold`].
    held_ends: usize,
    capabilities: Option<&'static str>,
    has_dead_broker: bool,
}

type ClientWriter = Arc<tokio::sync::Mutex<FrameWriter>>;

impl FakeBroker {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = FakeBrokerState {
            on_send: SendBehavior::Store,
            on_end: EndBehavior::Record,
            half_messages: Vec::new(),
            published: Vec::new(),
            client: None,
            open_checks: HashMap::new(),
            outage_responses: 0,
            held_ends: 0,
            capabilities: None,
            has_dead_broker: false,
        };
        let broker = Self(Arc::new(FakeBrokerInner {
            address: listener.local_addr().unwrap(),
            state: Mutex::new(state),
            on_end_changed: Notify::new(),
        }));
        let accepting = broker.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        });
        broker
    }

    pub(crate) fn address(&self) -> String {
        self.0.address.to_string()
    }

    pub(crate) fn on_send(&self, on_send: SendBehavior) {
        self.0.state.lock().on_send = on_send;
    }

    pub(crate) fn on_end(&self, on_end: EndBehavior) {
        self.0.state.lock().on_end = on_end;
        self.0.on_end_changed.notify_waiters();
    }

    /// Lists capabilities in responses to heartbeats. Call it before a producer connects.
    pub(crate) fn offer(&self, capabilities: &'static str) {
        self.0.state.lock().capabilities = Some(capabilities);
    }

    /// Adds a second broker to all routes. Nothing listens at its address.
    pub(crate) fn add_dead_broker(&self) {
        self.0.state.lock().has_dead_broker = true;
    }

    pub(crate) fn held_ends(&self) -> usize {
        self.0.state.lock().held_ends
    }

    /// Waits for this half message, which travels while its transaction runs.
    pub(crate) async fn half(&self, index: usize) -> StoredHalf {
        eventually(format!("half {index} arrives"), async || self.half_messages().into_iter().nth(index)).await
    }

    /// Waits for the producer's verdict on this half message, which travels after its transaction has ended.
    pub(crate) async fn ends(&self, index: usize) -> Vec<Verdict> {
        let ends = async || self.half_messages().into_iter().nth(index).filter(|half| !half.ends.is_empty());
        eventually(format!("half {index} has a verdict"), ends).await.ends
    }

    pub(crate) fn half_messages(&self) -> Vec<StoredHalf> {
        self.0.state.lock().half_messages.clone()
    }

    /// The keys of what became visible, in this order.
    pub(crate) fn published(&self) -> Vec<String> {
        let state = self.0.state.lock();
        let key = |index: &usize| state.half_messages[*index].property("KEYS").unwrap_or_default().to_owned();
        state.published.iter().map(key).collect()
    }

    pub(crate) fn sorted_published(&self) -> Vec<String> {
        let mut keys = self.published();
        keys.sort();
        keys
    }

    /// How many responses to checks have asked to restart the count of checks.
    pub(crate) fn outage_responses(&self) -> usize {
        self.0.state.lock().outage_responses
    }

    pub(crate) fn last(&self) -> StoredHalf {
        self.half_messages().pop().expect("a half message")
    }

    /// Asks the producer's client how this half message ends.
    pub(crate) async fn check(&self, index: usize) -> Verdict {
        let (response, verdict_received) = oneshot::channel();
        let (peer, half) = {
            let mut state = self.0.state.lock();
            state.open_checks.insert(index as u64, response);
            (state.client.clone().expect("a registered client"), state.half_messages[index].clone())
        };
        write(&peer, &self.check_request(index, &half)).await;
        tokio::time::timeout(TIMEOUT, verdict_received).await.expect("a response to the check").unwrap()
    }

    /// Checks until the verdict is definite.
    pub(crate) async fn settle(&self, index: usize) -> Verdict {
        let check = async || matching(self.check(index).await, |verdict| *verdict != Verdict::Unknown);
        eventually(format!("half {index} is settled"), check).await
    }

    fn check_request(&self, index: usize, half: &StoredHalf) -> Command {
        let at = LogOffset(index as u64);
        let message = Message {
            topic: half.header.topic.clone(),
            queue_id: QueueId(0),
            flag: 0,
            sys_flag: 0,
            born_timestamp: half.header.born_timestamp,
            born_host: self.0.address,
            store_host: self.0.address,
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset(0),
            properties: half.header.properties.clone().unwrap(),
            body: half.body.clone(),
        };
        let mut record = BytesMut::new();
        message.encode(&mut record).unwrap();
        mq_protocol::record::stamp(&mut record, QueueOffset(index as u64), at, UnixMillis(1));
        let header = CheckTransactionState {
            topic: Some("RMQ_SYS_TRANS_HALF_TOPIC".into()),
            tran_state_table_offset: QueueOffset(index as u64),
            commit_log_offset: at,
            msg_id: half.property("UNIQ_KEY").map(Into::into),
            transaction_id: half.property("UNIQ_KEY").map(Into::into),
            offset_msg_id: Some(offset_id(self.0.address, at).into()),
            bname: Some("scripted".into()),
        };
        Command::request_with(request::CHECK_TRANSACTION_STATE, &header).with_body(record.freeze()).oneway()
    }

    async fn serve(self, stream: TcpStream) {
        let FramedStream { mut reader, writer } = FramedStream::new(stream, FrameTimeouts::FROM_SERVERS);
        let peer: ClientWriter = Arc::new(tokio::sync::Mutex::new(writer));
        while let Ok(command) = reader.next().await {
            let (broker, peer) = (self.clone(), peer.clone());
            tokio::spawn(async move {
                if let Some(response) = broker.respond(&peer, &command).await {
                    write(&peer, &response).await;
                }
            });
        }
    }

    async fn respond(&self, peer: &ClientWriter, command: &Command) -> Option<Command> {
        let success = command.response(response::SUCCESS);
        match command.code {
            request::GET_ROUTEINFO_BY_TOPIC => Some(success.with_body(self.route())),
            request::GET_CLUSTER_VIEW => {
                let mut view = ClusterView::default();
                let successor = Some("scripted".to_owned());
                view.merge([BrokerRecord {
                    state: BrokerState::Removed,
                    successor,
                    ..BrokerRecord::active("drained")
                }]);
                Some(success.with_body(to_json(&view)))
            }
            request::HEART_BEAT => {
                let mut state = self.0.state.lock();
                state.client = Some(peer.clone());
                let capabilities = state.capabilities.map(ByteString::from_static);
                Some(success.with_header(&HeartbeatResponse {
                    supports_v2: None,
                    subscription_changed: None,
                    capabilities,
                }))
            }
            request::SEND_MESSAGE_V2 => self.store(command).await,
            request::END_TRANSACTION => {
                self.hold_end().await;
                let response = match self.0.state.lock().on_end {
                    EndBehavior::Reject(code) => command.error(code, "as scripted"),
                    EndBehavior::Record | EndBehavior::Hold | EndBehavior::Lose => success,
                };
                self.end(command).then_some(response).filter(|_| !command.is_oneway())
            }
            _ => Some(success),
        }
    }

    fn route(&self) -> bytes::Bytes {
        let broker = BrokerData {
            broker_addrs: BTreeMap::from([(0, self.address())]),
            broker_name: "scripted".into(),
            ..BrokerData::default()
        };
        let queue = QueueData {
            broker_name: "scripted".into(),
            perm: 6,
            read_queue_nums: 1,
            write_queue_nums: 1,
            ..QueueData::default()
        };
        let mut route = TopicRoute::default();
        if self.0.state.lock().has_dead_broker {
            let broker_addrs = BTreeMap::from([(0, "127.0.0.1:1".to_owned())]);
            route.broker_datas.push(BrokerData { broker_addrs, broker_name: "dead".into(), ..BrokerData::default() });
            route.queue_datas.push(QueueData { broker_name: "dead".into(), ..queue });
        }
        route.broker_datas.push(broker);
        route.queue_datas.push(queue);
        route.to_json(i32::MAX)
    }

    async fn store(&self, command: &Command) -> Option<Command> {
        let header = SendMessage::decode_v2(&command.ext).unwrap();
        let (index, on_send) = {
            let mut state = self.0.state.lock();
            let half = StoredHalf { header, body: command.body.clone(), ends: Vec::new(), responses: Vec::new() };
            match state.on_send {
                SendBehavior::Reject(code) => return Some(command.error(code, "as scripted")),
                SendBehavior::RejectKey(key) if half.property("KEYS") == Some(key) => {
                    return Some(command.error(response::MESSAGE_ILLEGAL, "as scripted"));
                }
                _ => {}
            }
            state.half_messages.push(half);
            (state.half_messages.len() - 1, state.on_send)
        };
        let code = match on_send {
            SendBehavior::StoreSilently => return None,
            SendBehavior::StoreAndHold(code) => {
                while self.0.state.lock().on_send == SendBehavior::StoreAndHold(code) {
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
                code
            }
            SendBehavior::StoreAndRespond(code) => code,
            SendBehavior::CheckFirst => {
                self.check(index).await;
                response::SUCCESS
            }
            SendBehavior::Store | SendBehavior::Reject(_) | SendBehavior::RejectKey(_) => response::SUCCESS,
        };
        Some(command.response(code).with_header(&self.stored_at(index)))
    }

    fn stored_at(&self, index: usize) -> SendMessageResponse {
        SendMessageResponse {
            msg_id: offset_id(self.0.address, LogOffset(index as u64)).into(),
            queue_id: QueueId(0),
            queue_offset: QueueOffset(index as u64),
            transaction_id: None,
            batch_uniq_id: None,
            recall_handle: None,
            region: None,
            trace_on: None,
        }
    }

    async fn hold_end(&self) {
        let is_holding = || self.0.state.lock().on_end == EndBehavior::Hold;
        if is_holding() {
            self.0.state.lock().held_ends += 1;
        }
        loop {
            let changed = self.0.on_end_changed.notified();
            if !is_holding() {
                return;
            }
            changed.await;
        }
    }

    fn end(&self, command: &Command) -> bool {
        let header: EndTransaction = command.header().unwrap();
        let verdict = match header.commit_or_rollback {
            sys_flag::TRANSACTION_COMMIT => Verdict::Commit,
            sys_flag::TRANSACTION_ROLLBACK => Verdict::Rollback,
            _ => Verdict::Unknown,
        };
        let mut state = self.0.state.lock();
        state.outage_responses += usize::from(command.ext.get(EndTransaction::STORE_UNAVAILABLE).is_some());
        let index = header.tran_state_table_offset.0;
        let half = &mut state.half_messages[index as usize];
        assert_eq!(half.header.producer_group, header.producer_group);
        if header.from_transaction_check == Some(true) {
            half.responses.push(verdict);
            if verdict == Verdict::Commit {
                state.publish(index as usize);
            }
            if let Some(open_checks) = state.open_checks.remove(&index) {
                let _ = open_checks.send(verdict);
            }
            return true;
        }
        if state.on_end == EndBehavior::Lose {
            return false;
        }
        let rejected = matches!(state.on_end, EndBehavior::Reject(_));
        state.half_messages[index as usize].ends.push(verdict);
        if verdict == Verdict::Commit && !rejected {
            state.publish(index as usize);
        }
        true
    }
}

impl FakeBrokerState {
    fn publish(&mut self, index: usize) {
        if !self.published.contains(&index) {
            self.published.push(index);
        }
    }
}

impl StoredHalf {
    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        find(self.header.properties.as_ref()?, name)
    }

    pub(crate) fn without(&self, name: &str) -> Self {
        let mut properties = Properties::parse(self.header.properties.as_ref().unwrap());
        properties.remove(name);
        let header = SendMessage { properties: Some(properties.encode()), ..self.header.clone() };
        Self { header, ..self.clone() }
    }
}

impl FakeBroker {
    /// A half message of somebody else's in the same group.
    pub(crate) fn add_half(&self, half: StoredHalf) -> usize {
        let mut state = self.0.state.lock();
        state.half_messages.push(half);
        state.half_messages.len() - 1
    }
}

async fn write(peer: &ClientWriter, command: &Command) {
    // The client may have gone.
    let _ = peer.lock().await.write(command).await;
}
