//! SendMessage and RecallMessage.
//!
//! The messages of one call are stored with one append and succeed or fail together, because clients repeat the whole
//! call if any of them fails.

use std::sync::Arc;

use bytes::Bytes;
use mq_broker::limits::MAX_BATCH_MESSAGES;
use mq_broker::{ErrorKind, RecallRequest, SendReceipt};
use mq_grpc_api::v2::{self, Code, MessageType};
use mq_protocol::ByteString;
use mq_protocol::body::TopicConfig;
use mq_protocol::cluster::{KeyPlacement, MOVING};

use crate::call::Call;
use crate::message::incoming::{Destination, IncomingMessage};
use crate::message::message_type::check_accepted;
use crate::message::queue_choice::{has_placement_key, placement_keys};
use crate::message::transaction_id::{HalfLocation, TransactionId};
use crate::rejection::{Rejection, ok_status};
use crate::resource::topic_name;

pub(crate) async fn send_message(
    call: &Call,
    request: v2::SendMessageRequest,
) -> Result<v2::SendMessageResponse, Rejection> {
    let service = call.service();
    let topic = find_or_create_topic(call, common_topic(&request.messages)?).await?;
    let placement = owned_placement(call, &topic.topic_name, &request.messages).await?;
    let destination = Destination {
        topic: &topic,
        sender: &call.session.producer,
        placement: placement.as_deref(),
        default_queue: fastrand::u32(0..topic.write_queue_nums.max(1)),
        max_body_bytes: service.config().max_message_bytes,
        now: service.now(),
    };
    let mut messages = destination.convert(request.messages)?;
    if messages.iter().any(|message| message.message_type == MessageType::Transaction) {
        call.join_as_checker(&topic.topic_name).await?;
    }
    let stored = {
        let topic = ByteString::from(topic.topic_name.as_str());
        let sends: Vec<_> = messages.iter().map(|message| message.to_send(&topic)).collect();
        service.send(call.connection(), &sends)
    };
    // The limits of open requests do not count inflated bodies, so these are freed before the wait for the log.
    for message in &mut messages {
        message.body = Bytes::new();
    }
    let receipts = stored.await?;
    let entries = messages
        .into_iter()
        .zip(receipts)
        .map(|(message, receipt)| result_entry(call.broker.name(), message, receipt))
        .collect();
    Ok(v2::SendMessageResponse { status: Some(ok_status()), entries })
}

pub(crate) async fn recall_message(
    call: &Call,
    request: v2::RecallMessageRequest,
) -> Result<v2::RecallMessageResponse, Rejection> {
    let name = topic_name(request.topic.as_ref())?;
    let topic = call.service().topic_for_producer(call.connection(), name)?;
    check_accepted(&topic, MessageType::Delay)?;
    let recall = RecallRequest {
        producer_group: Some(name.into()),
        topic: name.into(),
        recall_handle: request.recall_handle.into(),
    };
    let unique_key = call.service().recall(call.connection(), recall).await?;
    Ok(v2::RecallMessageResponse { status: Some(ok_status()), message_id: unique_key.to_string() })
}

/// Returns the topic's placement if a message needs it. Fails if another broker owns one of the keys.
async fn owned_placement(
    call: &Call,
    topic: &str,
    messages: &[v2::Message],
) -> Result<Option<Arc<KeyPlacement>>, Rejection> {
    if !has_placement_key(messages) {
        return Ok(None);
    }
    let placement = find_or_pin_placement(call, topic).await?;
    let own = call.broker.name();
    for key in placement_keys(messages) {
        let (name, _) = placement.queue_of(key);
        // The service layer rejects the keys that have moved away from this broker.
        if name != own && call.broker.view().resolve(name) != own {
            let message = format!("{MOVING} the message's key is placed on {name}, and this is {own}; send it again");
            return Err(Rejection::new(Code::TooManyRequests, message));
        }
    }
    Ok(Some(placement))
}

/// The client must have been authorized for the topic.
pub(crate) async fn find_or_pin_placement(call: &Call, topic: &str) -> Result<Arc<KeyPlacement>, Rejection> {
    if let Some(placement) = call.service().pinned_placement(topic) {
        return Ok(placement);
    }
    // The error is ignored, because another broker may have the topic. `key_placement` fails if none has it.
    let _ = find_or_create_topic(call, topic).await;
    Ok(call.service().key_placement(call.connection(), topic).await?)
}

/// Returns the topic that all messages of a call must have.
pub(crate) fn common_topic(messages: &[v2::Message]) -> Result<&str, Rejection> {
    let count = messages.len();
    if !(1..=MAX_BATCH_MESSAGES).contains(&count) {
        let message = format!("the call has {count} messages, and must have 1 to {MAX_BATCH_MESSAGES}");
        return Err(Rejection::new(Code::MessageCorrupted, message));
    }
    let topic = topic_name(messages[0].topic.as_ref())?;
    if !messages.iter().all(|message| message.topic.as_ref().is_some_and(|other| other.name == topic)) {
        return Err(Rejection::new(Code::MessageCorrupted, "the messages have several topics; use one call for each"));
    }
    Ok(topic)
}

/// The client's query for the route has usually created the topic. But it may have been deleted since.
async fn find_or_create_topic(call: &Call, name: &str) -> Result<Arc<TopicConfig>, Rejection> {
    match call.service().topic_for_producer(call.connection(), name) {
        Err(missing) if missing.kind() == ErrorKind::TopicNotFound => {
            match call.service().route(call.connection(), name).await {
                // The name servers are down. "Topic not found" lets routing try a broker that has the topic.
                Err(error) if error.kind() == ErrorKind::Unavailable && call.broker.has_other_brokers() => {
                    Err(missing.into())
                }
                route => Ok(route?.config.ok_or(missing)?),
            }
        }
        found => Ok(found?),
    }
}

fn result_entry(broker_name: &str, message: IncomingMessage, receipt: SendReceipt) -> v2::SendResultEntry {
    let position @ (queue_offset, _) = receipt.position();
    let id = TransactionId { message_id: &message.id, location: Some(HalfLocation { broker_name, position }) };
    let transaction_id = if message.message_type == MessageType::Transaction { id.to_string() } else { String::new() };
    v2::SendResultEntry {
        status: Some(ok_status()),
        message_id: message.id,
        transaction_id,
        offset: queue_offset.0.cast_signed(),
        recall_handle: receipt.recall_handle.as_deref().unwrap_or_default().to_owned(),
    }
}
