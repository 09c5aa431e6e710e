//! The reply to a request that was sent as a message. The broker pushes it to the waiting client and, like Apache's,
//! also stores it in the cluster's reply topic.

use mq_protocol::header::PushReplyMessage;
use mq_protocol::properties::{Properties, name};
use mq_protocol::topic;

use super::completion::ready;
use super::send_rules::prepare;
use super::{AppendBatch, Completion, CompletionResult, Operation, PendingResult, SendReceipt, SendRequest, Service};
use crate::broker::{Broker, Target};
use crate::error::BrokerError;
use crate::limits::CLIENT_RESPONSE_TIMEOUT;
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::clients::Clients;
use crate::peers::connection::{Connection, RequestSender};

impl Service {
    /// Delivers a reply message to the client that sent the request, and succeeds if that client got it. Returns a
    /// receipt if a copy of the reply was also stored. The buffers of `reply` stay allocated during the wait.
    pub(crate) fn reply(&self, from: &Connection, reply: &SendRequest<'_>) -> PendingResult<'_, Option<SendReceipt>> {
        self.run(from, Operation::Reply, |broker| {
            // The sender chooses the topic of the stored copy, so any but the reply topic needs permission to send.
            if **reply.topic != *topic::reply_topic(&broker.settings.config.cluster_name) {
                broker.authorize(from, Operation::Send.requirement(), [Target::Topic(reply.topic)])?;
            }
            let peer = from.sender();
            let prepared = prepare(broker, from, reply)?;
            if prepared.is_half() {
                return Err(BrokerError::reply_is_half());
            }
            let mut copy = AppendBatch::with_capacity(1);
            copy.push_sends(broker, from, (), [Ok(prepared)])?;
            let delivery = delivery(broker, peer, reply);
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                let delivered = deliver(&broker.peers.clients, delivery).await;
                store(&broker, peer, copy, delivered)
            }))
        })
    }
}

/// The reply for the requester, and the requester's id.
struct ReplyDelivery {
    client_id: String,
    request: BrokerToClientRequest,
}

fn delivery(broker: &Broker, from: RequestSender, reply: &SendRequest<'_>) -> Result<ReplyDelivery, BrokerError> {
    let mut properties = Properties::parse(reply.properties.text);
    let Some(client_id) = properties.get(name::REPLY_TO_CLIENT).map(ToString::to_string) else {
        return Err(BrokerError::reply_without_requester());
    };
    let now = broker.clock.now();
    properties.set(name::PUSH_REPLY_TIME, now.0.to_string());
    let pushed = PushReplyMessage {
        producer_group: reply.producer_group.clone(),
        topic: reply.topic.clone(),
        default_topic: Some(reply.default_topic.into()),
        default_topic_queue_nums: Some(reply.default_topic_queues.cast_signed()),
        queue_id: reply.queue_id.map_or(-1, |queue| queue.0.cast_signed()),
        sys_flag: reply.sys_flag,
        born_timestamp: reply.born_timestamp,
        flag: reply.flag,
        properties: Some(properties.encode()),
        reconsume_times: Some(reply.reconsume_times),
        unit_mode: Some(false),
        born_host: from.address.to_string().into(),
        store_host: broker.log.store_host.to_string().into(),
        store_timestamp: now,
    };
    let body = reply.body.clone();
    Ok(ReplyDelivery { client_id, request: BrokerToClientRequest::Reply { header: Box::new(pushed), body } })
}

async fn deliver(clients: &Clients, delivery: Result<ReplyDelivery, BrokerError>) -> Result<(), BrokerError> {
    let ReplyDelivery { client_id, request } = delivery?;
    let Some(requester) = clients.by_id(&client_id) else {
        return Err(BrokerError::requester_offline(&client_id));
    };
    match requester.call(request, CLIENT_RESPONSE_TIMEOUT).await {
        Ok(response) if response.error_code.is_none() => Ok(()),
        Ok(response) => Err(BrokerError::reply_rejected(&client_id, &response.remark.unwrap_or_default())),
        Err(error) => Err(BrokerError::reply_rejected(&client_id, &error.to_string())),
    }
}

/// Stores the copy, also of a reply that was not delivered.
fn store(
    broker: &Broker,
    from: RequestSender,
    copy: AppendBatch<()>,
    delivered: Result<(), BrokerError>,
) -> CompletionResult<Option<SendReceipt>> {
    let store_replies = broker.settings.live().store_replies;
    let stored = store_replies.then(|| copy.append_one(broker, from));
    delivered.inspect_err(|error| tracing::debug!(%error, "a reply did not reach its requester"))?;
    match stored {
        Some(Ok((receipt, waits_until))) => Ok(Completion::after_commit(waits_until, Some(receipt))),
        Some(Err(error)) => {
            tracing::warn!(%error, "a reply was delivered but not stored");
            ready(None)
        }
        None => ready(None),
    }
}
