//! The requests for scheduled delivery. Makes no decisions.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{self, MessageQueue, ReceivedRuns, SettleRequest, SettleResponse};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{ReceiveMessages, ReceiveMessagesResponse};
use mq_protocol::record;

use super::Source;
use crate::client::{ClientInner, FailoverRetryPolicy, RequestOptions};
use crate::error::{CallError, ClientError};
use crate::message::ReceivedMessage;

/// How long a response may take, besides the time for which the broker holds the request. It includes the download.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// A receive may take as long as its messages stay invisible, up to the time in which a frame must arrive.
const MAX_RECEIVE_TIMEOUT: Duration = Duration::from_secs(120);

impl ClientInner {
    /// Returns the runs, and the messages of all of them.
    pub(super) async fn receive(
        &self,
        source: &Source,
        header: &ReceiveMessages,
    ) -> Result<(ReceivedRuns, Vec<ReceivedMessage>), ClientError> {
        let command = Command::request_with(request::RECEIVE_MESSAGES, header);
        let timeout = source.options.invisible_time.clamp(RESPONSE_TIMEOUT, MAX_RECEIVE_TIMEOUT);
        self.call_source(source, &command, timeout, |response| decode_received(&source.queue, response)).await
    }

    /// Returns when a receive may find a message, or after the header's poll time.
    pub(super) async fn await_message(&self, source: &Source, header: &ReceiveMessages) -> Result<(), ClientError> {
        let command = Command::request_with(request::AWAIT_MESSAGE, header);
        self.call_source(source, &command, Duration::from_millis(header.poll_time) + RESPONSE_TIMEOUT, |_| Ok(())).await
    }

    pub(super) async fn settle(&self, source: &Source, steps: &SettleRequest) -> Result<SettleResponse, ClientError> {
        let command = Command::request(request::SETTLE_MESSAGES).with_body(body::to_json(steps));
        let decode = |response: &Command| serde_json::from_slice(&response.body).map_err(|error| error.to_string());
        self.call_source(source, &command, RESPONSE_TIMEOUT, decode).await
    }

    async fn call_source<T>(
        &self,
        source: &Source,
        command: &Command,
        timeout: Duration,
        decode: impl FnOnce(&Command) -> Result<T, String>,
    ) -> Result<T, ClientError> {
        let address = self.address_of(&source.queue, 0).await?;
        let options = RequestOptions::with_timeout(timeout, FailoverRetryPolicy::Always);
        let response = self.call_master_with(&address, command, options).await?;
        Ok(decode(&response).map_err(|reason| CallError::unreadable(&address, command.code, reason))?)
    }
}

fn decode_received(
    any_queue: &Arc<MessageQueue>,
    response: &Command,
) -> Result<(ReceivedRuns, Vec<ReceivedMessage>), String> {
    let ReceiveMessagesResponse { records_at } = response.header().map_err(|error| error.to_string())?;
    let runs = response.body.get(..records_at as usize).ok_or("the body ends before its records")?;
    let records = record::decode_all(&response.body.slice(runs.len()..)).map_err(|error| error.to_string())?;
    let runs: ReceivedRuns = serde_json::from_slice(runs).map_err(|error| error.to_string())?;
    if runs.receipts.iter().map(Vec::len).sum::<usize>() != records.len() || runs.receipts.iter().any(Vec::is_empty) {
        return Err("the receipts do not match the records".to_owned());
    }
    let mut queues = std::collections::BTreeMap::new();
    let message = |stored: record::StoredMessage| {
        let queue_id = stored.message.queue_id.0;
        let queue = || Arc::new(MessageQueue { queue_id, ..MessageQueue::clone(any_queue) });
        ReceivedMessage::new(stored, queues.entry(queue_id).or_insert_with(queue))
    };
    Ok((runs, records.into_iter().map(message).collect()))
}
