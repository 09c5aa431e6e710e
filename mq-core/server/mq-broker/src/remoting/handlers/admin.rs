//! The requests by which operators change something.

use mq_auth::{ACCESS_KEY_FIELD, SIGNATURE_FIELD};
use mq_protocol::body::{SubscriptionGroupList, TopicConfigList, from_json};
use mq_protocol::catalog::CLUSTER_WIDE;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::ext::ExtFields;
use mq_protocol::header::{GroupForbidden, ResumeCheckHalf, TopicName};

use crate::error::{BrokerError, ErrorKind};
use crate::peers::client_request::ClientResponse;
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, Response, ResponseResult, empty, json, json_with_object_keys};
use crate::service::{Completion, ManualLogCleanupReport, Operation, Service};

/// Names the body of a request about transactions in an error.
pub(super) const TXN_BODY: &str = "transaction request";

/// A change applies to this broker only, unless the request says otherwise, because mqadmin addresses single brokers.
fn scoped(service: &Service, request: &Command) -> Service {
    if request.ext.get(CLUSTER_WIDE).is_some_and(|value| &**value == "true") {
        service.cluster_wide()
    } else {
        service.clone()
    }
}

pub(crate) fn put_topic(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    scoped(service, request).put_topic(from, request.header()?).and_then(empty)
}

pub(crate) fn put_topics(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let list: TopicConfigList = from_json("list of topics", &request.body)?;
    scoped(service, request).put_topics(from, list.topic_config_list).and_then(empty)
}

pub(crate) fn delete_topic(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let TopicName { topic } = request.header()?;
    scoped(service, request).delete_topic(from, topic).and_then(empty)
}

pub(crate) fn put_group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    scoped(service, request).put_groups(from, vec![from_json("subscription group", &request.body)?]).and_then(empty)
}

pub(crate) fn put_groups(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let list: SubscriptionGroupList = from_json("list of subscription groups", &request.body)?;
    scoped(service, request).put_groups(from, list.group_config_list).and_then(empty)
}

pub(crate) fn delete_group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    scoped(service, request).delete_group(from, request.header()?).and_then(empty)
}

pub(crate) fn set_readable(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: GroupForbidden = request.header()?;
    service.set_readable(from, header.clone()).and_then(move |readable| {
        json(serde_json::json!({ "group": &*header.group, "readable": readable, "topic": &*header.topic }))
    })
}

pub(crate) fn set_request_mode(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    scoped(service, request).set_request_mode(from, from_json("request mode", &request.body)?).and_then(empty)
}

pub(crate) fn reset_offsets(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.reset_offsets(from, request.header()?, request.header()?).and_then(json_with_object_keys)
}

pub(crate) fn unsubscribe_group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.unsubscribe_group(from, request.header()?).and_then(empty)
}

pub(crate) fn clone_offsets(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.clone_offsets(from, request.header()?).and_then(empty)
}

pub(crate) fn consume_directly(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.consume_directly(from, request.header()?, fields_for_consumer(request)).and_then(encode_client_response)
}

pub(crate) fn change_settings(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let text = std::str::from_utf8(&request.body)
        .map_err(|_| BrokerError::new(ErrorKind::InvalidArgument, "the settings are not UTF-8"))?;
    service.change_settings(from, text.to_owned()).and_then(with_remark)
}

pub(crate) fn clean_queues(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.clean_queues(from).and_then(empty)
}

pub(crate) fn clean_unused_topics(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service
        .clean_unused_topics(from)
        .and_then(|topics| with_remark(Some(format!("the messages of {topics} topics were removed"))))
}

/// Apache's response does not have the field `removedFiles`.
pub(crate) fn clean_log(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.clean_log(from).and_then(|ManualLogCleanupReport { removed_files, blocked_because }| {
        let mut remark = format!("{removed_files} files of the commit log were removed");
        if let Some(reason) = blocked_because {
            remark += &format!("; the oldest one stays, because {reason}");
        }
        let mut response = with_remark(Some(remark))?;
        response.head.ext.push("removedFiles", removed_files.to_string());
        Ok(response)
    })
}

pub(crate) fn fork_tier_branch(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.fork_tier_branch(from).and_then(json)
}

pub(crate) fn check_transaction(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.check_transaction(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn resolve_transaction(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.resolve_transaction(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn resume_transaction(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.resume_transaction(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn resume_transactions(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.resume_transactions(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn resume_half_message(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ResumeCheckHalf { msg_id, .. } = request.header()?;
    service.resume_half_message(from, msg_id).and_then(empty)
}

/// Apache's broker tells a slave how far it may read (908), or moves the state of pops from RocksDB to the log
/// (200056). A master ignores the first, and this broker always keeps that state in the log.
pub(crate) fn no_op(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.admit(from, Operation::NoOp, [])?;
    Ok(Completion::Ready(Response::success()))
}

/// Returns the fields of a request that is passed on to a consumer. The consumer could replay the operator's signature.
pub(super) fn fields_for_consumer(request: &Command) -> ExtFields {
    let mut fields = request.ext.clone();
    for credential in [ACCESS_KEY_FIELD, SIGNATURE_FIELD, "SecurityToken"] {
        fields.remove(credential);
    }
    fields
}

pub(crate) fn change_outbox_row(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.change_outbox_row(from, from_json("row change", &request.body)?).and_then(empty)
}

pub(crate) fn forget_outbox(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.forget_outbox(from, from_json("outbox id", &request.body)?).and_then(json)
}

pub(super) fn encode_client_response(response: ClientResponse) -> ResponseResult {
    let ClientResponse { error_code, remark, fields, body, .. } = response;
    let head = Response::new(error_code.unwrap_or(response::SUCCESS), remark).head;
    Ok(Command { ext: fields, body, ..head }.into())
}

fn with_remark(remark: Option<String>) -> ResponseResult {
    Ok(Response::new(response::SUCCESS, remark.map(Into::into)))
}
