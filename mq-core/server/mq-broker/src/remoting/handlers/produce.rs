//! The requests of producers: sends, replies, recalls and verdicts.

use std::time::Duration;

use bytes::BytesMut;
use mq_net::Encode;
use mq_protocol::ByteString;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{
    EndTransaction, Header, HeaderError, RecallMessage, RecallMessageResponse, SendMessage, SendMessageResponse,
};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::message_id::offset_id;
use txn_coordinator::{EndError, Verdict};

use crate::broker::{REGION, TRACE_ON};
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::remoting::client::detached;
use crate::remoting::reply::{HandlerResult, RequestHead, Response, empty, fields};
use crate::service::{
    AppendBatch, Completion, RecallRequest, SendProperties, SendReceipt, SendRequest, Service, VerdictBatch,
    VerdictRequest,
};

/// Adds a send to the others of the same read.
pub(crate) fn add_send(
    service: &Service,
    from: &Connection,
    request: &Command,
    waited: Duration,
    batch: &mut AppendBatch<RequestHead>,
) -> Result<(), BrokerError> {
    let header = send_header(request)?;
    service.add_sends(from, &[send_request(request, &header)], waited, batch, RequestHead::new(request))
}

/// Adds a verdict to the others of the same read, or returns its completion if it is decided apart.
pub(crate) fn add_verdict(
    service: &Service,
    from: &Connection,
    request: &Command,
    batch: &mut VerdictBatch<RequestHead>,
) -> Result<Option<Completion<Response>>, BrokerError> {
    let header: EndTransaction = request.header()?;
    let bits = header.commit_or_rollback;
    let verdict = VerdictRequest {
        producer: None,
        producer_group: header.producer_group,
        // Remoting clients do not name the topic reliably.
        topic: None,
        unique_key: header.transaction_id.filter(|id| !id.is_empty()),
        position: Some((header.tran_state_table_offset, header.commit_log_offset)),
        verdict: Verdict::from_wire(bits).ok_or(EndError::NoVerdict(bits))?,
        is_check_response: header.from_transaction_check == Some(true),
        is_store_unavailable: request.ext.get(EndTransaction::STORE_UNAVAILABLE).is_some(),
    };
    let apart = service.add_verdict(from, verdict, batch, RequestHead::new(request))?;
    apart.map(|completion| completion.and_then(empty)).transpose()
}

pub(crate) fn reply(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    // A reply waits for its requester, and must not keep its receive buffer meanwhile.
    let request = detached(request);
    let header = send_header(&request)?;
    let delivered = service.reply(from, &send_request(&request, &header));
    delivered.and_then(|receipt| fields(receipt.map_or_else(response_without_record, send_response)))
}

pub(crate) fn recall(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let RecallMessage { producer_group, topic, recall_handle, .. } = request.header()?;
    let recalled = service.recall(from, RecallRequest { producer_group, topic, recall_handle });
    recalled.and_then(|msg_id| fields(RecallMessageResponse { msg_id, region: Some(ByteString::from_static(REGION)) }))
}

fn send_header(request: &Command) -> Result<SendMessage, HeaderError> {
    match request.code {
        request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE => SendMessage::decode(&request.ext),
        _ => SendMessage::decode_v2(&request.ext),
    }
}

fn send_request<'a>(request: &'a Command, header: &'a SendMessage) -> SendRequest<'a> {
    static NO_PROPERTIES: ByteString = ByteString::from_static("");
    SendRequest {
        producer_group: &header.producer_group,
        topic: &header.topic,
        queue_id: u32::try_from(header.queue_id).ok().map(QueueId),
        properties: SendProperties::parse(header.properties.as_ref().unwrap_or(&NO_PROPERTIES)),
        body: &request.body,
        is_batch: request.code == request::SEND_BATCH_MESSAGE || header.batch == Some(true),
        is_oneway: request.is_oneway(),
        flag: header.flag,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        reconsume_times: header.reconsume_times.unwrap_or(0),
        max_reconsume_times: header.max_reconsume_times,
        default_topic: header.default_topic.as_deref().unwrap_or_default(),
        default_topic_queues: u32::try_from(header.default_topic_queue_nums.unwrap_or(0)).unwrap_or(0),
    }
}

pub(crate) fn send_response(receipt: SendReceipt) -> SendMessageResponse {
    let mut ids = receipt.records.iter().map(|(at, _)| offset_id(receipt.store_host, *at));
    let mut msg_id = ids.next().unwrap_or_default();
    msg_id.reserve_exact(ids.len() * (msg_id.len() + 1));
    for id in ids {
        msg_id.push(',');
        msg_id.push_str(&id);
    }
    let (queue_offset, _) = receipt.position();
    SendMessageResponse {
        msg_id: msg_id.into(),
        queue_id: receipt.queue_id,
        queue_offset,
        transaction_id: receipt.unique_key,
        recall_handle: receipt.recall_handle,
        ..response_without_record()
    }
}

/// Returns the response for a message that is not in the log, with all fields that clients require.
fn response_without_record() -> SendMessageResponse {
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

/// The response to a send or an acknowledgement. A receipt is encoded without copying its fields into the command
/// first.
pub(crate) struct AppendResponse {
    pub(crate) head: Command,
    pub(crate) receipt: Option<SendMessageResponse>,
}

impl Encode for AppendResponse {
    fn encode(&self, out: &mut BytesMut) {
        match &self.receipt {
            Some(receipt) => self.head.encode_with(receipt, out),
            None => self.head.encode(out),
        }
    }
}

impl From<AppendResponse> for Response {
    fn from(AppendResponse { head, receipt }: AppendResponse) -> Self {
        match receipt {
            Some(receipt) => head.with_header(&receipt).into(),
            None => head.into(),
        }
    }
}
