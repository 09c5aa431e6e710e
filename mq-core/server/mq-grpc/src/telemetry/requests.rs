//! Turns the broker's requests to a client into telemetry commands, and the client's commands into their responses.
//!
//! A command's nonce names the request, so nothing is remembered here.

use bytes::Bytes;
use mq_broker::{BrokerToClientRequest, ClientResponse, QueuedPushRequest};
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Code};
use mq_protocol::body::{self, ConsumeDirectlyResult, DirectResult};
use mq_protocol::codes::response;
use mq_protocol::record::StoredMessage;
use serde_json::json;

use crate::call::Call;
use crate::calls::transaction::check_command;
use crate::message::outgoing;

/// Returns the command for a request. `None`: the client need not hear of it, and it has its response already.
pub(super) fn command_for(call: &Call, push: QueuedPushRequest) -> Option<Command> {
    let nonce = || format!("{}-{}@{}", call.connection().id().0, push.id, call.broker.name());
    let response = match push.request {
        BrokerToClientRequest::CheckTransaction(check) => {
            let command = check_command(&check, call.broker.name(), call.service().config().max_message_bytes);
            return command.map(Command::RecoverOrphanedTransactionCommand);
        }
        BrokerToClientRequest::UnsubscribeLite { lite_topic, .. } => {
            let command = v2::NotifyUnsubscribeLiteCommand { lite_topic: lite_topic.to_string() };
            return Some(Command::NotifyUnsubscribeLiteCommand(command));
        }
        BrokerToClientRequest::RunningInfo { fields } => {
            // Not every client responds to the command, so it is sent only if the operator asks for the stacks.
            if fields.get("jstackEnable").is_some_and(|wanted| **wanted == *"true") {
                return Some(Command::PrintThreadStackTraceCommand(v2::PrintThreadStackTraceCommand {
                    nonce: nonce(),
                }));
            }
            running_info(call, None)
        }
        BrokerToClientRequest::ConsumeDirectly { record, .. } => match message_of(call, &record) {
            Ok(message) => {
                let command = v2::VerifyMessageCommand { nonce: nonce(), message: Some(message) };
                return Some(Command::VerifyMessageCommand(command));
            }
            Err(reason) => failure(response::SYSTEM_ERROR, format!("the stored message cannot be read: {reason}")),
        },
        BrokerToClientRequest::Rebalance { .. }
        | BrokerToClientRequest::ResetOffsets { .. }
        | BrokerToClientRequest::Reply { .. }
        | BrokerToClientRequest::QueryRelay { .. }
        | BrokerToClientRequest::ChangeOutboxRow { .. }
        | BrokerToClientRequest::Positions(_) => {
            failure(response::REQUEST_CODE_NOT_SUPPORTED, "gRPC clients do not know this request".into())
        }
    };
    call.connection().respond(push.id, response);
    None
}

/// Passes a client's response on to the operator who waits for it. Other commands are ignored.
pub(super) fn on_response(call: &Call, status: Option<v2::Status>, command: Command) {
    let (nonce, response) = match command {
        Command::ThreadStackTrace(trace) => (trace.nonce, running_info(call, trace.thread_stack_trace)),
        Command::VerifyMessageResult(result) => (result.nonce, consume_result(status.unwrap_or_default())),
        _ => return,
    };
    if let Some(id) = request_id(call, &nonce) {
        call.connection().respond(id, response);
    }
}

/// Returns the broker that sent the request to which the client replies.
pub(super) fn requesting_broker(reply: &v2::TelemetryCommand) -> Option<&str> {
    let nonce = match reply.command.as_ref()? {
        Command::ThreadStackTrace(trace) => &trace.nonce,
        Command::VerifyMessageResult(result) => &result.nonce,
        _ => return None,
    };
    Some(nonce.split_once('@')?.1)
}

/// Reads the request id from a nonce. `None`: the nonce is from another broker, or from an earlier session.
fn request_id(call: &Call, nonce: &str) -> Option<i32> {
    let (request, name) = nonce.split_once('@')?;
    let (session, id) = request.split_once('-')?;
    if name != call.broker.name() || session.parse() != Ok(call.connection().id().0) {
        return None;
    }
    id.parse().ok()
}

fn message_of(call: &Call, record: &Bytes) -> Result<v2::Message, String> {
    let stored = StoredMessage::decode(record).map_err(|error| error.to_string())?;
    let limit = call.service().config().max_message_bytes;
    let body = outgoing::inflated_body(&stored.message, limit).map_err(|error| error.to_string())?;
    Ok(outgoing::to_message(&stored, body, outgoing::BodyDigest::Md5))
}

/// Describes a consumer as a remoting consumer would describe itself, as far as the broker knows it.
fn running_info(call: &Call, stacks: Option<String>) -> ClientResponse {
    let (consumer, settings) = {
        let membership = call.session.membership();
        (membership.consumer.clone().unwrap_or_default(), membership.settings.clone())
    };
    let agent = settings.and_then(|settings| settings.user_agent.clone()).unwrap_or_default();
    let group = call.service().group_for_consumer(call.connection(), &consumer.group_name, None);
    // Apache's tools fail without a start time. The client has subscribed at its start, unless it changed its mind.
    let subscribed_at = consumer.subscription_data_set.first().map_or(0, |subscription| subscription.sub_version);
    let info = json!({
        "jstack": stacks,
        "mqPopTable": {},
        "mqTable": {},
        "properties": {
            "PROP_CLIENT_VERSION": agent.version,
            "PROP_CONSUMEORDERLY": group.is_ok_and(|group| group.consume_message_orderly).to_string(),
            "PROP_CONSUMER_START_TIMESTAMP": subscribed_at.to_string(),
            "PROP_CONSUME_TYPE": consumer.consume_type,
            "hostname": agent.hostname,
            "language": agent.language().as_str_name(),
            "platform": agent.platform,
            "protocol": "grpc",
        },
        "statusTable": {},
        "subscriptionSet": consumer.subscription_data_set,
    });
    ClientResponse { body: body::to_json(&info), ..ClientResponse::default() }
}

fn consume_result(status: v2::Status) -> ClientResponse {
    let consume_result = match status.code() {
        Code::Ok => DirectResult::Success,
        Code::FailedToConsumeMessage => DirectResult::Later,
        other => {
            let remark = format!("the client did not consume the message: {} {}", other.as_str_name(), status.message);
            return failure(response::REQUEST_CODE_NOT_SUPPORTED, remark);
        }
    };
    let result = ConsumeDirectlyResult { auto_commit: true, consume_result, ..ConsumeDirectlyResult::default() };
    ClientResponse { body: body::to_json(&result), ..ClientResponse::default() }
}

fn failure(code: i32, remark: String) -> ClientResponse {
    ClientResponse { error_code: Some(code), remark: Some(remark.into()), ..ClientResponse::default() }
}
