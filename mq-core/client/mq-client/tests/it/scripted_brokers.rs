//! Scripts of brokers, for failures that real ones rarely have.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_protocol::body::{self, ConsumerIds, HeartbeatData, LockBatchRequestBody, LockedQueues};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{OffsetResponse, SendMessageResponse};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_test_support::ScriptedServer;
use parking_lot::Mutex;

pub(crate) fn stored(command: &Command) -> Command {
    command.response(response::SUCCESS).with_header(&SendMessageResponse {
        msg_id: "7F00000100002A9F0000000000000007".into(),
        queue_id: QueueId(0),
        queue_offset: QueueOffset(3),
        transaction_id: None,
        batch_uniq_id: None,
        recall_handle: None,
        region: None,
        trace_on: None,
    })
}

/// Starts a broker with one consumer and no messages. Once it has failed, `failure` responds instead.
pub(crate) async fn replica(has_failed: Arc<AtomicBool>, failure: fn(&Command) -> Option<Command>) -> ScriptedServer {
    let member = Mutex::new(String::new());
    ScriptedServer::start(move |command| match command.code {
        _ if has_failed.load(Ordering::Relaxed) => failure(command),
        request::SEND_MESSAGE_V2 => Some(stored(command)),
        request::PULL_MESSAGE => None,
        request::HEART_BEAT => {
            let data: HeartbeatData = body::from_json("heartbeat", &command.body).expect("a heartbeat");
            *member.lock() = data.client_id;
            let mut response = command.response(0);
            response.ext.push("CHECKBACK_CAPABILITIES", "first-verdict");
            Some(response)
        }
        request::GET_CONSUMER_LIST_BY_GROUP => {
            let ids = ConsumerIds { consumer_id_list: vec![member.lock().clone()] };
            Some(command.response(0).with_body(body::to_json(&ids)))
        }
        request::LOCK_BATCH_MQ => {
            let wanted: LockBatchRequestBody = body::from_json("locks", &command.body).expect("locks");
            Some(command.response(0).with_body(body::to_json(&LockedQueues { locked: wanted.mq_set })))
        }
        _ => Some(command.response(0).with_header(&OffsetResponse { offset: QueueOffset(0) })),
    })
    .await
}

pub(crate) fn silence(_: &Command) -> Option<Command> {
    None
}
