//! Pops as raw requests, for any broker.

use std::net::SocketAddr;
use std::time::Duration;

use mq_protocol::body::{self, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{AckMessage, PopMessage, PopMessageResponse};
use mq_protocol::pop::{PopTopicKind, ReceiptHandle, read_shares};
use mq_protocol::record::{self, StoredMessage};
use mq_test_support::{BlockingFrameClient, eventually_blocking};

use super::TIMEOUT;

pub(super) const TOPIC: &str = "popped";
const GROUP: &str = "poppers";
/// Longer than the change of brokers takes here. On a slower machine the first broker delivers the message again
/// itself.
const INVISIBLE_TIME: Duration = Duration::from_secs(15);

/// A popped message and its acknowledgement.
pub(super) struct PoppedMessage {
    handle: ReceiptHandle,
    message: StoredMessage,
}

impl PoppedMessage {
    pub(super) fn body(&self) -> String {
        String::from_utf8(self.message.message.body.to_vec()).unwrap()
    }
}

pub(super) fn create_group(broker: SocketAddr) {
    let group = SubscriptionGroupConfig { group_name: GROUP.into(), ..SubscriptionGroupConfig::default() };
    let create = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group));
    let response = call(broker, create);
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

fn pop(broker: SocketAddr) -> Vec<PoppedMessage> {
    let header = PopMessage::new(GROUP.into(), TOPIC.into(), INVISIBLE_TIME.as_millis() as i64);
    let header = PopMessage { order: Some(false), ..header };
    let response = call(broker, Command::request_with(request::POP_MESSAGE, &header));
    let PopMessageResponse { pop_time, invisible_time, revive_qid, start_offset_info, msg_offset_info, .. } =
        match response.code {
            response::SUCCESS => response.header().unwrap(),
            response::POLLING_TIMEOUT | response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => {
                return Vec::new();
            }
            _ => panic!("{}: {:?}", response.code, response.remark),
        };
    let shares = read_shares(&start_offset_info.unwrap(), &msg_offset_info.unwrap()).unwrap();
    let with_handle = |message: StoredMessage| {
        // Only messages of a retry topic have their own handle.
        let stated = message.message.property("POP_CK").map(|handle| handle.parse::<ReceiptHandle>().unwrap());
        let handle = stated.unwrap_or_else(|| {
            let of_queue = |mark| shares.iter().find(|share| share.mark == mark);
            let share = of_queue(PopTopicKind::Normal).or(shares.first()).unwrap();
            ReceiptHandle {
                start_offset: share.start_offset,
                pop_time,
                invisible_time,
                revive_qid,
                mark: share.mark,
                broker_name: "broker-a".into(),
                queue_id: share.queue_id,
                offset: Some(message.queue_offset),
                log_offset: None,
                lite_topic: None,
            }
        });
        PoppedMessage { handle, message }
    };
    record::decode_all(&response.body).unwrap().into_iter().map(with_handle).collect()
}

/// Pops until a message with this body arrives, and returns all popped messages.
pub(super) fn pop_until(broker: SocketAddr, body: &str) -> Vec<PoppedMessage> {
    let mut all: Vec<PoppedMessage> = Vec::new();
    eventually_blocking(format!("{body} is popped"), || {
        all.extend(pop(broker));
        all.iter().any(|popped| popped.body() == body)
    });
    all
}

pub(super) fn acknowledge(broker: SocketAddr, popped: &PoppedMessage) {
    let PoppedMessage { handle, message } = popped;
    let header = AckMessage {
        consumer_group: GROUP.into(),
        topic: handle.mark.topic(TOPIC, GROUP).into(),
        queue_id: handle.queue_id.0 as i32,
        extra_info: handle.to_string().into(),
        offset: message.queue_offset.0 as i64,
        bname: None,
    };
    let response = call(broker, Command::request_with(request::ACK_MESSAGE, &header));
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

fn call(broker: SocketAddr, command: Command) -> Command {
    BlockingFrameClient::connect(broker).unwrap().call(command, TIMEOUT).unwrap()
}
