//! The requests with which producers send the messages of a [`SeededMessageGenerator`].

use std::time::{SystemTime, UNIX_EPOCH};

use mq_protocol::body::{self, HeartbeatData, ProducerData};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, EndTransaction, SendMessage};
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::{Properties, name};
use mq_protocol::record::StoredMessage;
use mq_protocol::sys_flag;

use super::history::HalfReceipt;
use super::plan::{MessageId, MessageKind, QUEUES, SeededMessageGenerator, TOPIC};

const GROUP: &str = "crash-producers";

pub(crate) fn heartbeat(number: u16) -> Command {
    let producer = ProducerData { group_name: GROUP.into(), ..ProducerData::default() };
    let data = HeartbeatData {
        client_id: format!("127.0.0.1@producer-{number}"),
        producer_data_set: vec![producer],
        ..HeartbeatData::default()
    };
    Command::request(request::HEART_BEAT).with_body(body::to_json(&data))
}

fn now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    UnixMillis(since.as_millis() as i64)
}

fn unique_key(id: MessageId) -> String {
    format!("C0DE{:012X}{:016X}", id.producer, id.sequence)
}

/// `max_checks` replaces the broker's `transactionCheckMax` for a half message.
pub(crate) fn send_request(plan: SeededMessageGenerator, id: MessageId, max_checks: Option<u32>) -> Command {
    let mut properties: Properties =
        [(name::UNIQ_KEY, unique_key(id)), (name::WAIT, "true".into())].into_iter().collect();
    let mut sys_flag = sys_flag::TRANSACTION_NONE;
    if plan.kind(id).is_half() {
        properties.set(name::TRANSACTION_PREPARED, "true");
        properties.set(name::PRODUCER_GROUP, GROUP);
        if let Some(checks) = max_checks {
            properties.set(name::MAX_CHECKS, checks.to_string());
        }
        sys_flag = sys_flag::TRANSACTION_PREPARED;
    }
    let header = SendMessage {
        queue_id: plan.queue(id) as i32,
        sys_flag,
        born_timestamp: now(),
        properties: Some(properties.encode()),
        default_topic_queue_nums: Some(QUEUES as i32),
        ..SendMessage::new(GROUP.into(), TOPIC.into())
    };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(plan.body(id));
    header.encode_v2(&mut command.ext);
    command
}

pub(crate) fn verdict(kind: MessageKind) -> i32 {
    match kind {
        MessageKind::Commit | MessageKind::CommitOnCheck => sys_flag::TRANSACTION_COMMIT,
        MessageKind::Rollback | MessageKind::RollbackOnCheck => sys_flag::TRANSACTION_ROLLBACK,
        MessageKind::NeverDecided | MessageKind::Plain => sys_flag::TRANSACTION_NONE,
    }
}

pub(crate) fn end_request(id: MessageId, receipt: HalfReceipt, verdict: i32, from_check: bool) -> Command {
    let header = EndTransaction {
        topic: Some(TOPIC.into()),
        producer_group: GROUP.into(),
        tran_state_table_offset: receipt.half_offset,
        commit_log_offset: receipt.log_offset,
        commit_or_rollback: verdict,
        from_transaction_check: Some(from_check),
        msg_id: Some(unique_key(id).into()),
        transaction_id: Some(unique_key(id).into()),
        bname: None,
    };
    Command::request_with(request::END_TRANSACTION, &header)
}

/// Returns the response to a check, or `None` if the check is unreadable. The response is one-way, as in Apache's
/// client. The broker checks again if the verdict is lost.
pub(crate) fn check_response(plan: SeededMessageGenerator, check: &Command) -> Option<Command> {
    let id = SeededMessageGenerator::id_of(&StoredMessage::decode(&check.body).ok()?.message.body)?;
    let header = check.header::<CheckTransactionState>().ok()?;
    let receipt = HalfReceipt { half_offset: header.tran_state_table_offset, log_offset: header.commit_log_offset };
    Some(end_request(id, receipt, verdict(plan.kind(id)), true).oneway())
}
