//! The requests by which tools and slaves read topics, groups, clients, transactions and timers.

use bytes::Bytes;
use mq_protocol::body::{TopicList, from_json};
use mq_protocol::command::Command;
use mq_protocol::header::{
    ConsumerConnectionList, GetAllSubscriptionGroupResponse, GetAllTopicConfigResponse, GetTopicConfig, GroupName,
    ProducerConnectionList, TopicName, UncountedDeliveries,
};

use super::admin::{TXN_BODY, encode_client_response, fields_for_consumer};
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, MAX_BODY_BYTES, body, json, json_with_object_keys};
use crate::service::{Service, TablePage};

pub(crate) fn topics(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.topics(from, &request.header()?).and_then(|TablePage { table, total }| {
        Ok(json(table)?.with_header(&GetAllTopicConfigResponse { total_topic_num: Some(total) }))
    })
}

pub(crate) fn topic_summaries(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.topic_summaries(from, from_json("topic query", &request.body)?).and_then(json)
}

pub(crate) fn topic(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GetTopicConfig { topic, .. } = request.header()?;
    service.topic(from, &topic).and_then(|config| json(&*config))
}

pub(crate) fn topic_stats(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let TopicName { topic } = request.header()?;
    service.topic_stats(from, topic).and_then(json_with_object_keys)
}

pub(crate) fn groups_of_topic(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let TopicName { topic } = request.header()?;
    service.groups_of_topic(from, &topic).and_then(|groups| json(serde_json::json!({ "groupList": groups })))
}

pub(crate) fn queue_entries(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.queue_entries(from, request.header()?).and_then(json)
}

pub(crate) fn system_topics(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.system_topics(from).and_then(json)
}

pub(crate) fn groups(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.groups(from, &request.header()?).and_then(|TablePage { table, total }| {
        Ok(json(table)?.with_header(&GetAllSubscriptionGroupResponse { total_group_num: Some(total) }))
    })
}

pub(crate) fn group_summaries(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.group_summaries(from).and_then(json)
}

pub(crate) fn time_series(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.time_series(from, from_json("time series subject", &request.body)?).and_then(json)
}

pub(crate) fn group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GroupName { group } = request.header()?;
    service.group(from, &group).and_then(|config| json(&*config))
}

pub(crate) fn topics_of_group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GroupName { group } = request.header()?;
    service.topics_of_group(from, &group).and_then(|topic_list| json(TopicList { broker_addr: None, topic_list }))
}

pub(crate) fn subscription(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.subscription(from, request.header()?).and_then(json)
}

pub(crate) fn request_modes(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.request_modes(from).and_then(json)
}

pub(crate) fn all_offsets(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.all_offsets(from, MAX_BODY_BYTES).and_then(json)
}

pub(crate) fn correction_offsets(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.correction_offsets(from, request.header()?).and_then(json)
}

pub(crate) fn consume_stats(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.consume_stats(from, request.header()?).and_then(json_with_object_keys)
}

pub(crate) fn broker_consume_stats(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.broker_consume_stats(from, request.header()?).and_then(json_with_object_keys)
}

pub(crate) fn consume_time_spans(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.consume_time_spans(from, request.header()?).and_then(json)
}

pub(crate) fn is_popped(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.is_popped(from, from_json("message position", &request.body)?).and_then(json)
}

pub(crate) fn delivery_states(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.delivery_states(from, from_json("list of messages", &request.body)?).and_then(json)
}

pub(crate) fn consumer_connections(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ConsumerConnectionList { consumer_group } = request.header()?;
    service.consumer_connections(from, &consumer_group).and_then(json)
}

pub(crate) fn consumer_running_info(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service
        .consumer_running_info(from, &request.header()?, fields_for_consumer(request))
        .and_then(encode_client_response)
}

pub(crate) fn consumer_positions(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.consumer_positions(from, request.header()?).and_then(json_with_object_keys)
}

pub(crate) fn producer_connections(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ProducerConnectionList { producer_group } = request.header()?;
    service.producer_connections(from, &producer_group).and_then(json)
}

pub(crate) fn all_producers(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.all_producers(from).and_then(json)
}

pub(crate) fn transactions(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.list_transactions(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn transaction(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.show_transaction(from, from_json(TXN_BODY, &request.body)?).and_then(json)
}

pub(crate) fn audit(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.audit(from).and_then(json)
}

pub(crate) fn due_messages(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.due_messages(from).and_then(json)
}

pub(crate) fn delay_progress(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service
        .delay_progress(from)
        .and_then(|(offsets, from)| Ok(json(offsets)?.with_header(&UncountedDeliveries { from })))
}

pub(crate) fn timer_checkpoint(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.timer_checkpoint(from).and_then(|(checkpoint, from)| {
        Ok(body(Bytes::copy_from_slice(&checkpoint.encode()))?.with_header(&UncountedDeliveries { from: Some(from) }))
    })
}

pub(crate) fn timer_metrics(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.timer_metrics(from).and_then(json)
}

pub(crate) fn named_stats(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.named_stats(from, &request.header()?).and_then(json)
}

pub(crate) fn relays(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.relays(from).and_then(json)
}

pub(crate) fn query_relay(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.query_relay(from, &from_json("relay query", &request.body)?).and_then(json)
}
