//! Encodes the broker's requests to a client, and decodes the client's responses.

use mq_protocol::ByteString;
use mq_protocol::body::{ResetOffsetBodyForC, to_json, to_json_with_object_keys};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language};
use mq_protocol::header::{NotifyConsumerIdsChanged, NotifyUnsubscribeLite};

use crate::peers::client_request::{BrokerToClientRequest, ClientResponse, QueuedPushRequest};

pub(super) fn encode(push: QueuedPushRequest) -> Command {
    let command = Command { opaque: push.id, ..command(push.request) };
    if push.expects_response { command } else { command.oneway() }
}

fn command(pushed: BrokerToClientRequest) -> Command {
    match pushed {
        BrokerToClientRequest::CheckTransaction(check) => {
            Command::request_with(request::CHECK_TRANSACTION_STATE, &check.header).with_body(check.body)
        }
        BrokerToClientRequest::Rebalance { group } => {
            let header = NotifyConsumerIdsChanged { consumer_group: group };
            Command::request_with(request::NOTIFY_CONSUMER_IDS_CHANGED, &header)
        }
        BrokerToClientRequest::ResetOffsets { header, offsets, language } => {
            let body = match language {
                Language::CPP => to_json(&ResetOffsetBodyForC::from(&offsets)),
                _ => to_json_with_object_keys(&offsets),
            };
            Command::request_with(request::RESET_CONSUMER_CLIENT_OFFSET, &header).with_body(body)
        }
        BrokerToClientRequest::Reply { header, body } => {
            Command::request_with(request::PUSH_REPLY_MESSAGE_TO_CLIENT, &*header).with_body(body)
        }
        BrokerToClientRequest::UnsubscribeLite { lite_topic, group, client_id } => {
            let header = NotifyUnsubscribeLite { lite_topic, consumer_group: group, client_id };
            Command::request_with(request::NOTIFY_UNSUBSCRIBE_LITE, &header)
        }
        BrokerToClientRequest::Positions(header) => {
            Command::request_with(request::GET_CONSUMER_STATUS_FROM_CLIENT, &header)
        }
        BrokerToClientRequest::QueryRelay { body } => Command::request(request::QUERY_RELAY).with_body(body),
        BrokerToClientRequest::ChangeOutboxRow { body } => Command::request(request::CHANGE_OUTBOX_ROW).with_body(body),
        BrokerToClientRequest::RunningInfo { fields } => {
            Command { ext: fields, ..Command::request(request::GET_CONSUMER_RUNNING_INFO) }
        }
        BrokerToClientRequest::ConsumeDirectly { fields, broker_name, record } => {
            let mut command = Command::request(request::CONSUME_MESSAGE_DIRECTLY).with_body(record);
            for (name, value) in fields.iter().filter(|(name, _)| **name != *"brokerName") {
                command.ext.push(name.clone(), value.clone());
            }
            command.ext.push(ByteString::from_static("brokerName"), broker_name);
            command
        }
    }
}

pub(super) fn decode(command: Command) -> ClientResponse {
    let Command { code, remark, ext, body, .. } = command;
    let is_unsupported = code == response::REQUEST_CODE_NOT_SUPPORTED;
    ClientResponse {
        error_code: (code != response::SUCCESS).then_some(code),
        is_unsupported,
        remark,
        fields: ext,
        body,
    }
}
