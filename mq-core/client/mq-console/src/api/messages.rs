//! One message: its row in a list, its page with the track of each group, and sending and resending it.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{Extension, Path};
use mq_admin::explain::MessageTrack;
use mq_admin::{GroupConsumers, InboxRepeatOutcome};
use mq_client::{Producer, ReceivedMessage, TRACE_TOPIC, property};
use mq_protocol::message_id::parse_offset_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{TopicPath, operator};
use crate::console::{Console, REQUEST_TIMEOUT};
use crate::error_text::sentence;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, ProblemKind, confirmed};
use crate::tables::{ActionResponse, Table};

const PREVIEW_CHARS: usize = 200;
/// Limit of the body on a message's page.
const SHOWN_BODY_BYTES: usize = 64 << 10;
const PRODUCER_GROUP: &str = "mq-console";

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Message {
    /// The unique key, which all copies of the message share.
    id: String,
    /// The id of this stored copy.
    offset_id: String,
    /// The topic in which this copy is stored.
    topic: String,
    broker: String,
    queue: u32,
    offset: u64,
    tags: Option<String>,
    keys: Option<String>,
    born_at: i64,
    pub(super) stored_at: i64,
    /// The number of failed deliveries.
    failures: i32,
    body_bytes: usize,
    /// The first 200 characters of the body.
    preview: String,
    /// False if the body is no text, and is shown in hex digits.
    is_text: bool,
}

impl From<&ReceivedMessage> for Message {
    fn from(message: &ReceivedMessage) -> Self {
        let text = text_of(&message.body);
        Self {
            id: message.message_id.to_string(),
            offset_id: message.offset_message_id.to_string(),
            topic: message.queue.topic.clone(),
            broker: message.queue.broker_name.clone(),
            queue: message.queue.queue_id,
            offset: message.queue_offset.0,
            tags: message.tags().map(str::to_owned),
            keys: message.property(property::KEYS).map(str::to_owned),
            born_at: message.born_timestamp.0,
            stored_at: message.store_timestamp.0,
            failures: message.reconsume_times,
            body_bytes: message.body.len(),
            preview: text.map_or_else(
                || hex_of(&message.body, PREVIEW_CHARS / 2),
                |text| text.chars().take(PREVIEW_CHARS).collect(),
            ),
            is_text: text.is_some(),
        }
    }
}

fn text_of(body: &[u8]) -> Option<&str> {
    str::from_utf8(body).ok().filter(|text| !text.contains('\0'))
}

fn hex_of(body: &[u8], max_bytes: usize) -> String {
    hex::encode(&body[..body.len().min(max_bytes)])
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessagePath {
    offset_id: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessageDetails {
    message: Message,
    /// The first 64 KiB of the body.
    body: String,
    is_cut: bool,
    properties: BTreeMap<String, String>,
    command: String,
    track: Table<MessageTrack>,
    /// The right that the user lacks for the track, which is empty then.
    track_denial: Option<String>,
}

pub(super) async fn find(console: &Console, offset_id: &str) -> Result<Option<ReceivedMessage>, ApiError> {
    if parse_offset_id(offset_id).is_none() {
        return Err(ApiError::invalid(format!("{offset_id} is no offset id; a unique key needs its topic")));
    }
    Ok(console.admin.find_message(offset_id).await?)
}

async fn existing(console: &Console, offset_id: &str) -> Result<ReceivedMessage, ApiError> {
    let missing =
        || ApiError::not_found(format!("no broker has a message with the offset id {offset_id}, or it was removed"));
    find(console, offset_id).await?.ok_or_else(missing)
}

pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(MessagePath { offset_id }): Path<MessagePath>,
) -> ApiResult<MessageDetails> {
    let message = existing(&console, &offset_id).await?;
    let explain = console.lines.mq("explain").argument(&message.message_id).option("topic", &message.topic).end();
    let (rows, track_denial) = match console.admin.track(&message).await {
        Err(error) if error.is_denied() => (Vec::new(), Some(sentence(&error))),
        rows => (rows?, None),
    };
    Ok(Json(MessageDetails {
        message: Message::from(&message),
        body: match text_of(&message.body) {
            Some(text) => text[..text.floor_char_boundary(SHOWN_BODY_BYTES)].to_owned(),
            None => hex_of(&message.body, SHOWN_BODY_BYTES),
        },
        is_cut: message.body.len() > SHOWN_BODY_BYTES,
        properties: message.properties.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        command: console.lines.admin("message get").argument(&offset_id).end(),
        track: Table { rows, command: explain },
        track_denial,
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RedeliverMessageRequest {
    group: String,
    /// The group's name.
    confirm: String,
    /// The operator's name, for the audit.
    by: Option<String>,
}

/// Has a connected consumer of one group handle the message now, even if its inbox has the effect already. Consumers
/// that pop get it as a retry instead, which their inbox may skip.
pub(crate) async fn resend(
    Extension(console): Extension<Console>,
    Path(MessagePath { offset_id }): Path<MessagePath>,
    JsonBody(RedeliverMessageRequest { group, confirm, by }): JsonBody<RedeliverMessageRequest>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    let message = existing(&console, &offset_id).await?;
    // Otherwise the dead letter would stay open, and be sent a second time.
    let resent = match console.admin.resend_letters_of(&group, &message).await {
        Err(error) if error.is_denied() => 0,
        resent => resent?,
    };
    if resent > 0 {
        let command = console.lines.admin("message resend").argument(&group).option("key", &message.message_id).end();
        let done = format!("group {group} gets its dead letter of this message again");
        return Ok(Json(ActionResponse { done, command: Some(command) }));
    }
    let consumers = GroupConsumers::fetch(&console.admin, &group).await?;
    if consumers.only_pop(&message) {
        console.admin.redeliver(&group, &message).await?;
        let command = console.lines.admin("message redeliver").argument(&group).argument(&offset_id).end();
        let done = format!("group {group} gets the message again; an inbox that has it skips it");
        return Ok(Json(ActionResponse { done, command: Some(command) }));
    }
    match consumers.repeat(&message, &operator(by.as_deref())).await {
        InboxRepeatOutcome::Handled => {
            let line = console.lines.admin("message repeat --apply").argument(&group);
            let command = line.option("key", &message.message_id).option("topic", &message.topic).end();
            Ok(Json(ActionResponse {
                done: format!("group {group} has handled the message again"),
                command: Some(command),
            }))
        }
        InboxRepeatOutcome::Failed(why) => {
            Err(ApiError::new(ProblemKind::Rejected, format!("the message was not handled: {why}")))
        }
        InboxRepeatOutcome::NoResponse(why) => {
            let why = format!(
                "the consumer did not respond and may have handled the message, so check before you repeat it: {why}"
            );
            Err(ApiError::new(ProblemKind::Unreachable, why))
        }
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct NewMessage {
    body: String,
    #[serde(default, deserialize_with = "crate::tables::non_empty")]
    tags: Option<String>,
    keys: Option<Vec<String>>,
    properties: Option<BTreeMap<String, String>>,
    delay_seconds: Option<u32>,
    /// With true, the console writes a trace of the send.
    trace: Option<bool>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SendResponse {
    id: String,
    offset_id: String,
    broker: String,
    queue: u32,
    offset: u64,
}

pub(crate) async fn send(
    Extension(console): Extension<Console>,
    Path(TopicPath { topic }): Path<TopicPath>,
    JsonBody(new): JsonBody<NewMessage>,
) -> ApiResult<SendResponse> {
    let mut message = mq_client::Message::new(topic, new.body);
    if let Some(tags) = new.tags {
        message = message.tags(tags);
    }
    if let Some(keys) = new.keys.filter(|keys| !keys.is_empty()) {
        message = message.keys(keys);
    }
    if let Some(seconds @ 1..) = new.delay_seconds {
        message = message.delay(Duration::from_secs(seconds.into()));
    }
    let message =
        new.properties.into_iter().flatten().fold(message, |message, (name, value)| message.property(name, value));
    let trace = (new.trace == Some(true)).then(|| TRACE_TOPIC.into());
    let builder = Producer::builder("").client(console.admin.client().clone()).group(PRODUCER_GROUP);
    let producer = builder.send_timeout(REQUEST_TIMEOUT).options(|options| options.trace = trace).build().await?;
    let receipt = producer.send(message).await;
    producer.close().await;
    let receipt = receipt?;
    Ok(Json(SendResponse {
        id: receipt.message_id.to_string(),
        offset_id: receipt.offset_message_id.to_string(),
        broker: receipt.queue.broker_name.clone(),
        queue: receipt.queue.queue_id,
        offset: receipt.queue_offset.0,
    }))
}
