//! Explains what happened to the messages of a business key. One timeline has outbox rows, half messages, checks, verdicts, visible
//! messages, and each group's deliveries, retries and dead letters. Each missing step has a likely cause.
//!
//! `collector` asks the brokers, and through them the relays and a connected consumer of each group. `analysis` draws
//! conclusions and does no IO. If nobody reports an inbox, the group's committed position and its traces show whether
//! a message had its effect. Searches by key also cover the archive in object storage.

mod analysis;
mod collector;
mod facts;
mod track;

use std::collections::BTreeMap;

use mq_client::ClientError;
use mq_protocol::ids::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::Admin;
pub use track::{MessageTrack, TrackState};

/// The result of [`Admin::explain`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Explanation {
    pub key: String,
    /// The topic of each message, by its unique key.
    pub topics: BTreeMap<String, String>,
    /// The tag of each visible message that has one, by its unique key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Past events, ordered by time.
    pub timeline: Vec<TimelineStep>,
    /// Events that will happen without an operator, now or later.
    pub waiting: Vec<PendingStep>,
    /// Missing events, and their likely causes.
    pub missing: Vec<MissingStep>,
    /// The topics and outboxes that were searched, in English.
    pub searched: Vec<String>,
    /// The places that may have further steps, each with the reason why it was not searched. A broker or an archive that could not
    /// be searched is a missing step instead.
    pub unsearched: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TimelineStep {
    /// When it happened. A step without a time of its own has the time of the step that led to it.
    #[cfg_attr(feature = "schema", schemars(with = "i64"))]
    pub at: UnixMillis,
    pub stage: Stage,
    /// The message's unique key.
    pub message: String,
    /// An English sentence for people. Programs read `stage` and `detail`.
    pub what: String,
    /// What has happened, where the stage has several cases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<StepDetail>,
    /// The consumer's own description of what it has committed. `what` includes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// The id or address of the client that acted, if the broker reports it. `what` names the client's group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// When the wait ends, if this step began one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<i64>"))]
    pub until: Option<UnixMillis>,
    pub source: StepSource,
    /// The consumer group that the step is about, if that group has no problem with the message. A view may fold such steps.
    #[serde(skip)]
    pub untroubled_group: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum StepDetail {
    /// A producer has sent the half message. Its database commits afterwards, if at all.
    SentBeforeCommit,
    /// A relay has sent the half message for a row of an outbox, which the database had committed before.
    SentAfterCommit,
    /// The broker has asked a producer for the verdict.
    CheckSent,
    Committed,
    RolledBack,
    /// A group's position is past the message, and no trace or inbox confirms that it was handled.
    MaybeSkipped,
}

/// A delayed message before its delivery time, or a delivery that is not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PendingStep {
    pub stage: Stage,
    /// The message's unique key.
    pub message: String,
    pub what: String,
    /// When it happens. `None`: now, or the broker does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<i64>"))]
    pub due: Option<UnixMillis>,
}

impl PendingStep {
    /// Returns true for a delayed message that is not due yet. Every other pending step is work in progress.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        self.stage == Stage::Delayed
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MissingStep {
    pub stage: Stage,
    /// The message's unique key; empty where there is no message.
    pub message: String,
    pub why: String,
    /// The last error of the consumer's handler, if its client reports it. `why` includes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// When it is retried automatically, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<i64>"))]
    pub due: Option<UnixMillis>,
    /// What an operator can do. Empty if there is nothing to do.
    pub fix: String,
    /// The fix for programs. `None` if a person has to look or to decide first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<Remedy>,
}

/// An action that brings a missing step about. None of them decides a transaction or repeats an effect that an inbox has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "action", rename_all = "camelCase")]
pub enum Remedy {
    /// Start a consumer of this group.
    StartConsumer { group: String },
    /// Send the group's dead letter with this offset id again.
    Resend { group: String, id: String },
    /// Have the broker ask the producer about this half message now.
    Check { broker: String, half: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// What made the producer send the message.
    Cause,
    /// The row of an outbox that is not published yet.
    Outbox,
    Half,
    Check,
    /// An action of an operator.
    Operator,
    Parked,
    Verdict,
    Delayed,
    Visible,
    Delivery,
    Retry,
    /// The message's row in the consumer's inbox.
    Inbox,
    DeadLetter,
    /// The search itself. If this step is missing, the explanation leaves out a broker or the archive.
    Search,
}

/// The source of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum StepSource {
    /// A message in the log.
    Log,
    /// The broker's tables: transactions, positions, connections.
    Broker,
    /// A client's own report in the trace topic.
    Trace,
    /// A connected consumer, from its database.
    Consumer,
    /// A connected relay, from its database.
    Relay,
}

impl Admin {
    /// Explains what happened to the messages with this key (of KEYS, or a unique key), in one topic or in all topics
    /// of users.
    pub async fn explain(&self, key: &str, topic: Option<&str>) -> Result<Explanation, ClientError> {
        self.explain_since(key, topic, UnixMillis(0)).await
    }

    /// Like [`Admin::explain`], but only for messages that were stored at `since` or later.
    pub async fn explain_since(
        &self,
        key: &str,
        topic: Option<&str>,
        since: UnixMillis,
    ) -> Result<Explanation, ClientError> {
        // The future is large, and callers should not have to carry it.
        let facts = Box::pin(collector::collect(self, key, topic, since)).await?;
        Ok(analysis::analyze(&facts))
    }
}
