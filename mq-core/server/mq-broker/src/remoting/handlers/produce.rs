//! The requests of producers: sends, replies, recalls and verdicts.

use std::time::Duration;

use bytes::BytesMut;
use mq_net::Encode;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, Header, HeaderError, SendMessage, SendMessageResponse};

use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::remoting::client::detached;
use crate::remoting::reply::{HandlerResult, RequestHead, Response, empty, fields};
use crate::service::{AppendBatch, Completion, EndTransactionRequest, Service, VerdictBatch};

/// Adds a send to the others of the same read.
pub(crate) fn add_send(
    service: &Service,
    from: &Connection,
    request: &Command,
    waited: Duration,
    batch: &mut AppendBatch<RequestHead>,
) -> Result<(), BrokerError> {
    service.add_send(from, &send_header(request)?, &request.body, waited, batch, RequestHead::new(request))
}

/// Adds a verdict to the others of the same read, or returns its completion if it is decided apart.
pub(crate) fn add_verdict(
    service: &Service,
    from: &Connection,
    request: &Command,
    batch: &mut VerdictBatch<RequestHead>,
) -> Result<Option<Completion<Response>>, BrokerError> {
    let is_store_unavailable = request.ext.get(EndTransaction::STORE_UNAVAILABLE).is_some();
    let verdict = EndTransactionRequest { header: request.header()?, is_store_unavailable };
    let apart = service.add_verdict(from, &verdict, batch, RequestHead::new(request))?;
    apart.map(|completion| completion.and_then(empty)).transpose()
}

pub(crate) fn reply(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    // A reply waits for its requester, and must not keep its receive buffer meanwhile.
    let request = detached(request);
    service.begin_reply(from, send_header(&request)?, request.body).and_then(fields)
}

pub(crate) fn recall(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.recall(from, request.header()?).and_then(fields)
}

fn send_header(request: &Command) -> Result<SendMessage, HeaderError> {
    let mut header = match request.code {
        request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE => SendMessage::decode(&request.ext)?,
        _ => SendMessage::decode_v2(&request.ext)?,
    };
    if request.code == request::SEND_BATCH_MESSAGE {
        header.batch = Some(true);
    }
    Ok(header)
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
