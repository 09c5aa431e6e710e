//! Tests of pops: messages are invisible for their time, then delivered again unless acknowledged. Both survive
//! restarts.

mod acks;
mod limits;
mod order;
mod polling;
mod positions;
mod retries;

use std::time::Duration;

use mq_broker::BrokerConfig;
use mq_protocol::ByteString;
use mq_protocol::body::{self, BatchAck, BatchAcks, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::frame::HeaderFormat;
use mq_protocol::header::{
    AckMessage, ChangeInvisibleTime, ChangeInvisibleTimeResponse, Notification, NotificationResponse, PeekMessage,
    PollingInfo, PollingInfoResponse, PopMessage, PopMessageResponse, ResetOffset,
};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::{ORDERLY, PopTopicKind, ReceiptHandle, read_shares};
use mq_protocol::properties::name;
use mq_protocol::record::{self, StoredMessage};

use crate::harness::{BrokerEnv, Client, PullBuilder, START, SendBuilder, TestBroker};

const INVISIBLE: Duration = Duration::from_secs(60);
/// Longer than a wait that an event ends, and the longest hold of a pop.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// A message with its receipt handle, as Java's client builds it.
#[derive(Clone, Debug)]
pub(crate) struct PoppedMessage {
    pub(crate) handle: ReceiptHandle,
    pub(crate) message: StoredMessage,
    group: String,
}

impl PoppedMessage {
    pub(crate) fn body(&self) -> &str {
        std::str::from_utf8(&self.message.message.body).unwrap()
    }

    fn tries(&self) -> i32 {
        self.message.message.reconsume_times
    }

    fn real_topic(&self) -> ByteString {
        self.handle.mark.topic(&self.message.message.topic, &self.group).into()
    }

    pub(crate) fn ack(&self) -> Command {
        self.ack_with(&self.handle.to_string())
    }

    fn ack_with(&self, handle: &str) -> Command {
        let header = AckMessage {
            consumer_group: self.group.as_str().into(),
            topic: self.real_topic(),
            queue_id: self.handle.queue_id.0 as i32,
            extra_info: handle.into(),
            offset: self.message.queue_offset.0 as i64,
            bname: None,
        };
        Command::request_with(request::ACK_MESSAGE, &header)
    }

    pub(crate) fn change(&self, to: Duration) -> Command {
        let header = ChangeInvisibleTime {
            consumer_group: self.group.as_str().into(),
            topic: self.real_topic(),
            queue_id: self.handle.queue_id.0 as i32,
            extra_info: self.handle.to_string().into(),
            offset: self.message.queue_offset.0 as i64,
            invisible_time: to.as_millis() as i64,
            bname: None,
        };
        Command::request_with(request::CHANGE_MESSAGE_INVISIBLETIME, &header)
    }

    /// Returns the handle after a change, as clients build it.
    pub(crate) fn changed(&self, response: &Command) -> Self {
        let ChangeInvisibleTimeResponse { pop_time, invisible_time, revive_qid } = response.header().unwrap();
        let start_offset = if revive_qid == ORDERLY { self.handle.start_offset } else { self.message.queue_offset };
        Self {
            handle: ReceiptHandle { start_offset, pop_time, invisible_time, revive_qid, ..self.handle.clone() },
            ..self.clone()
        }
    }
}

/// Makes a pop of all queues that does not wait.
pub(crate) fn pop(group: &str, topic: &str) -> PopMessage {
    PopMessage::new(group.into(), topic.into(), INVISIBLE.as_millis() as i64)
}

pub(crate) fn waiting(pop: PopMessage) -> PopMessage {
    PopMessage { poll_time: LONG_TIMEOUT.as_millis() as i64, ..pop }
}

fn in_order(pop: PopMessage) -> PopMessage {
    PopMessage { order: Some(true), ..pop }
}

pub(crate) fn command(pop: &PopMessage) -> Command {
    Command::request_with(request::POP_MESSAGE, pop)
}

pub(crate) fn messages(pop: &PopMessage, response: &Command) -> Vec<PoppedMessage> {
    assert!(
        [response::SUCCESS, response::POLLING_TIMEOUT].contains(&response.code),
        "{}: {:?}",
        response.code,
        response.remark
    );
    let header: PopMessageResponse = response.header().unwrap();
    if response.code != response::SUCCESS {
        assert_eq!(header.start_offset_info.as_deref(), Some(""));
        return Vec::new();
    }
    let start = header.start_offset_info.unwrap();
    let mut shares = read_shares(&start, &header.msg_offset_info.unwrap()).unwrap();
    let found: Vec<PoppedMessage> = record::decode_all(&response.body)
        .unwrap()
        .into_iter()
        .map(|message| {
            let stated = message.message.property(name::POP_CK).map(|handle| handle.parse::<ReceiptHandle>().unwrap());
            let mark = stated.as_ref().map_or(PopTopicKind::Normal, |handle| handle.mark);
            let of_queue = |share: &&mut mq_protocol::pop::PoppedQueueOffsets| {
                (share.mark, share.queue_id) == (mark, message.message.queue_id)
            };
            let share = shares.iter_mut().find(of_queue).expect("each queue has its share");
            assert_eq!(share.offsets.remove(0), message.queue_offset, "offsets stand in the order of the messages");
            let handle = stated.unwrap_or(ReceiptHandle {
                start_offset: share.start_offset,
                pop_time: header.pop_time,
                invisible_time: header.invisible_time,
                revive_qid: header.revive_qid,
                mark,
                broker_name: "broker-a".into(),
                queue_id: message.message.queue_id,
                offset: Some(message.queue_offset),
                log_offset: None,
                lite_topic: None,
            });
            assert_eq!(message.message.topic, pop.topic, "a client sees its own topic only");
            PoppedMessage { handle, message, group: pop.consumer_group.to_string() }
        })
        .collect();
    assert!(shares.iter().all(|share| share.offsets.is_empty()), "each offset has its message");
    found
}

pub(crate) async fn popped(client: &mut Client, pop: &PopMessage) -> Vec<PoppedMessage> {
    let response = client.call(command(pop)).await;
    messages(pop, &response)
}

fn bodies(popped: &[PoppedMessage]) -> Vec<&str> {
    let mut bodies: Vec<_> = popped.iter().map(PoppedMessage::body).collect();
    bodies.sort_unstable();
    bodies
}

pub(crate) async fn call_ok(client: &mut Client, command: Command) -> Command {
    let response = client.call(command).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    response
}

/// Connects a consumer of the group `g`. It sends no heartbeat, because it would expire after a jump of the clock.
pub(crate) async fn member(broker: &TestBroker) -> Client {
    let mut client = broker.connect().await;
    set_group(&mut client, group()).await;
    client
}

async fn send(client: &mut Client, bodies: &[&'static str]) {
    for body in bodies {
        client.send(SendBuilder::to("T").body(*body)).await;
    }
}

async fn set_group(client: &mut Client, group: SubscriptionGroupConfig) {
    let body = body::to_json(&group);
    call_ok(client, Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body)).await;
}

fn group() -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: "g".into(), ..SubscriptionGroupConfig::default() }
}

fn acks_of(popped: &PoppedMessage) -> BatchAck {
    let ReceiptHandle { start_offset, pop_time, invisible_time, revive_qid, mark, queue_id, .. } =
        popped.handle.clone();
    BatchAck {
        consumer_group: popped.group.clone(),
        topic: popped.message.message.topic.to_string(),
        retry: mark.to_string(),
        start_offset,
        queue_id,
        revive_qid,
        pop_time,
        invisible_time,
        bits: [popped.message.queue_offset.0 - start_offset.0].into_iter().collect(),
    }
}

async fn offset(client: &mut Client) -> u64 {
    client.offset("g", "T", 0, None).await.unwrap()
}
