//! The reply to a request that was sent as a message. The broker pushes it to the waiting client and, like Apache's,
//! also stores it in the cluster's reply topic.

use std::net::SocketAddr;

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::header::{PushReplyMessage, SendMessage, SendMessageResponse};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::{Properties, name};
use mq_protocol::topic;
use mq_store::Clock;

use super::access::charge_send;
use super::append::{PreparedAppend, append_one};
use super::completion::ready;
use super::{Completion, CompletionResult, Operation, PendingResult, ReplicationOutcome, SendReceipt, Service, send};
use crate::broker::{Broker, REGION, TRACE_ON, Target};
use crate::error::BrokerError;
use crate::limits::CLIENT_RESPONSE_TIMEOUT;
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::clients::Clients;
use crate::peers::connection::{Connection, RequestSender};

impl Service {
    /// Delivers a reply. It succeeds if the requester got it, whether or not the copy was stored. It keeps `header` and
    /// `body` while it waits for the requester.
    pub fn reply(&self, from: &Connection, header: SendMessage, body: Bytes) -> PendingResult<'_, SendReceipt> {
        let outcome = self.begin_reply(from, header, body).and_then(Ok);
        let service = self.clone();
        let receipt = Completion::from_future(async move {
            let (fields, replication) = service.complete_with_replication(outcome).await?;
            ready(SendReceipt { fields, is_under_replicated: replication == ReplicationOutcome::Insufficient })
        });
        PendingResult::new(self, Ok(receipt))
    }

    /// Like [`Service::reply`], for a session, whose own commit queue reports missing copies.
    pub(crate) fn begin_reply(
        &self,
        from: &Connection,
        header: SendMessage,
        body: Bytes,
    ) -> PendingResult<'_, SendMessageResponse> {
        self.run(from, Operation::Reply, |broker| {
            // The copy is stored in whatever topic the header names.
            if *header.topic != *topic::reply_topic(&broker.settings.config.cluster_name) {
                broker.authorize(from, Operation::Send.requirement(), [Target::Topic(&header.topic)])?;
            }
            let peer = from.sender();
            let prepared = send::prepare(broker, from, &header, &body)?;
            if prepared.is_half() {
                return Err(BrokerError::reply_is_half());
            }
            charge_send(broker, from, prepared.message_count(), body.len())?;
            let delivery = delivery(broker.log.store_host, &*broker.clock, peer, header, body);
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                let delivered = deliver(&broker.peers.clients, delivery).await;
                store(&broker, peer, prepared, delivered)
            }))
        })
    }
}

/// The reply for the requester, and the requester's id.
struct ReplyDelivery {
    client_id: String,
    request: BrokerToClientRequest,
}

fn delivery(
    store_host: SocketAddr,
    clock: &dyn Clock,
    from: RequestSender,
    header: SendMessage,
    body: Bytes,
) -> Result<ReplyDelivery, BrokerError> {
    let mut properties = Properties::parse(&header.properties.unwrap_or_default());
    let Some(client_id) = properties.get(name::REPLY_TO_CLIENT).map(ToString::to_string) else {
        return Err(BrokerError::reply_without_requester());
    };
    let now = clock.now();
    properties.set(name::PUSH_REPLY_TIME, now.0.to_string());
    let pushed = PushReplyMessage {
        producer_group: header.producer_group,
        topic: header.topic,
        default_topic: Some(header.default_topic.unwrap_or_default()),
        default_topic_queue_nums: Some(header.default_topic_queue_nums.unwrap_or(0)),
        queue_id: header.queue_id,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        flag: header.flag,
        properties: Some(properties.encode()),
        reconsume_times: header.reconsume_times,
        unit_mode: header.unit_mode,
        born_host: from.address.to_string().into(),
        store_host: store_host.to_string().into(),
        store_timestamp: now,
    };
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
    prepared: PreparedAppend,
    delivered: Result<(), BrokerError>,
) -> CompletionResult<SendMessageResponse> {
    let store_replies = broker.settings.live().store_replies;
    let stored = store_replies.then(|| append_one(broker, from, prepared, |receipt| receipt.fields()));
    delivered.inspect_err(|error| tracing::debug!(%error, "a reply did not reach its requester"))?;
    match stored {
        Some(Ok(stored)) => Ok(Completion::after_commit(stored.waits_until, stored.value)),
        Some(Err(error)) => {
            tracing::warn!(%error, "a reply was delivered but not stored");
            ready(receipt_without_record())
        }
        None => ready(receipt_without_record()),
    }
}

/// Returns the receipt of a reply that is not in the log, in the form that clients read.
fn receipt_without_record() -> SendMessageResponse {
    SendMessageResponse {
        msg_id: ByteString::from_static("0"),
        queue_id: QueueId(0),
        queue_offset: QueueOffset(0),
        transaction_id: None,
        batch_uniq_id: None,
        recall_handle: None,
        region: Some(ByteString::from_static(REGION)),
        trace_on: Some(TRACE_ON),
    }
}
