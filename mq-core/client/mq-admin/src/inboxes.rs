//! Asks the inboxes of connected consumers about a message, and has a consumer repeat an effect on purpose. Every
//! request goes through a broker to the consumer.

use std::collections::BTreeMap;
use std::slice;
use std::time::{Duration, Instant};

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::{
    Connection, ConsumeDirectlyResult, ConsumeType, ConsumerConnections, DirectResult, INBOX_PROPERTY, InboxStatus,
    RelayQuery,
};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::ConsumeMessageDirectly;
use mq_protocol::ids::QueueOffset;

use crate::{Admin, Master, QueueOffsetReset, RelaySurvey, from_json};

/// Limit of the group members that are asked until one responds.
const MAX_QUERIED_MEMBERS: usize = 3;
/// A broker waits 10 s for the consumer that handles a message once more. Its response says what became of the message,
/// so this client waits longer than the broker, whatever its request timeout is.
const CONSUME_DIRECTLY_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit of messages that a reset looks up in the inbox.
const MAX_SAMPLE: u64 = 200;
/// How long these look-ups may take. Each waits for seconds if the consumer does not respond.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connected consumers of a group, by broker.
pub struct GroupConsumers<'a> {
    admin: &'a Admin,
    group: &'a str,
    brokers: BTreeMap<String, (Master, ConsumerConnections)>,
}

/// The outcome of repeating a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InboxRepeatOutcome {
    Handled,
    /// The effect did not happen again, for this reason.
    Failed(String),
    /// The outcome is unknown: the handler may have run, or may still run.
    NoResponse(String),
}

/// The number of messages about which an inbox responded, and how many of them it skips.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InboxSkipCounts {
    pub sampled: u64,
    pub skips: u64,
}

impl<'a> GroupConsumers<'a> {
    pub async fn fetch(admin: &'a Admin, group: &'a str) -> Result<Self, ClientError> {
        let by_name = |(master, connected): (Master, _)| (master.name.clone(), (master, connected));
        let brokers = admin.consumers_by_master(group).await?.into_iter().map(by_name).collect();
        Ok(Self { admin, group, brokers })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.brokers.is_empty()
    }

    /// Returns true if the consumers at the message's broker pop, so that the broker cannot pass a message to one of them.
    /// [`Admin::redeliver`] reaches those.
    #[must_use]
    pub fn only_pop(&self, message: &ReceivedMessage) -> bool {
        self.brokers.get(&message.queue.broker_name).is_some_and(|(_, members)| match members.consume_type {
            ConsumeType::ConsumePop => true,
            ConsumeType::ConsumeActively => members.connection_set.iter().any(|client| client.grpc_version.is_some()),
            ConsumeType::ConsumePassively => false,
        })
    }

    /// Asks the group's inboxes about a message. `None`: no inbox responded.
    pub async fn inbox(&self, message: &ReceivedMessage) -> Option<InboxStatus> {
        let (master, members) = self.brokers.get(&message.queue.broker_name)?;
        self.admin.group_inbox(master, self.group, slice::from_ref(members), message).await
    }

    /// Has one of them handle a message at once, as [`Admin::repeat`] does.
    pub async fn repeat(&self, message: &ReceivedMessage, by: &str) -> InboxRepeatOutcome {
        let no_consumer = || {
            InboxRepeatOutcome::Failed(format!(
                "no consumer of {} is connected to the broker of the message",
                self.group
            ))
        };
        let Some((master, members)) = self.brokers.get(&message.queue.broker_name) else { return no_consumer() };
        match self.admin.repeat(master, self.group, slice::from_ref(members), message, by).await {
            Ok(None) => no_consumer(),
            Ok(Some(done)) => match done.consume_result {
                DirectResult::Success | DirectResult::Commit => InboxRepeatOutcome::Handled,
                _ => InboxRepeatOutcome::Failed(done.remark.unwrap_or_else(|| "its handler failed".to_owned())),
            },
            Err(error) if error.may_have_happened() => InboxRepeatOutcome::NoResponse(error.to_string()),
            Err(error) => InboxRepeatOutcome::Failed(error.to_string()),
        }
    }

    /// Asks the inboxes about the messages that come again after a reset, at even distances in all queues. Only Rust's
    /// consumers report their inbox themselves. The relays report the others, also while no consumer is connected.
    pub async fn sample(&self, moves: &[QueueOffsetReset]) -> InboxSkipCounts {
        let relays = Box::pin(self.survey_relays()).await.unwrap_or_default();
        if self.is_empty() && relays.outboxes.is_empty() {
            return InboxSkipCounts::default();
        }
        let step = moves.iter().map(QueueOffsetReset::redelivered).sum::<u64>().div_ceil(MAX_SAMPLE);
        let deadline = Instant::now() + SAMPLE_TIMEOUT;
        let mut sample = InboxSkipCounts::default();
        let mut ahead = 0;
        for reset in moves {
            while ahead < reset.redelivered() && Instant::now() < deadline {
                let message = self.admin.message_in(&reset.queue, QueueOffset(reset.to.0 + ahead)).await;
                ahead += step;
                // Messages that cannot be read, or about which no inbox responds, do not count.
                let Ok(Some(message)) = message else { continue };
                let mut status = self.inbox(&message).await;
                if status.is_none() {
                    status =
                        Box::pin(self.admin.relayed_inbox(&relays, self.group, &message)).await.unwrap_or_default();
                }
                let skips = match status {
                    None | Some(InboxStatus::Unknown { .. }) => continue,
                    Some(InboxStatus::NotThere { .. }) => false,
                    Some(InboxStatus::Done { .. } | InboxStatus::KeyTaken { .. }) => true,
                };
                sample.sampled += 1;
                sample.skips += u64::from(skips);
            }
            ahead = ahead.saturating_sub(reset.redelivered());
        }
        sample
    }

    async fn survey_relays(&self) -> Result<RelaySurvey, ClientError> {
        let masters = self.admin.masters().await?;
        self.admin.survey_relays(&masters, &RelayQuery::OldestRows).await
    }
}

impl Admin {
    /// Asks the inbox of one connected consumer about the message with this offset id. `None`: the consumer has no
    /// inbox.
    pub async fn inbox(
        &self,
        broker: &Master,
        group: &str,
        client: &str,
        offset_id: &str,
    ) -> Result<Option<InboxStatus>, ClientError> {
        let info = self.query_member(broker, group, client, Some(offset_id.into())).await?;
        let response = info.properties.get(INBOX_PROPERTY);
        Ok(response.and_then(|response| mq_protocol::body::from_json("inbox", response.as_bytes()).ok()))
    }

    /// Asks the inboxes of a group about a message of this broker. Members may have different databases, so an inbox
    /// with a row decides. Otherwise the first inbox does. `None`: no member that responds has an inbox.
    pub async fn group_inbox(
        &self,
        broker: &Master,
        group: &str,
        members: &[ConsumerConnections],
        message: &ReceivedMessage,
    ) -> Option<InboxStatus> {
        let mut first = None;
        // Only the SDK has an inbox, and it speaks remoting.
        for client in push_consumers(members).filter(|client| client.grpc_version.is_none()).take(MAX_QUERIED_MEMBERS) {
            match self.inbox(broker, group, &client.client_id, &message.offset_message_id).await {
                Ok(Some(done @ InboxStatus::Done { .. })) => return Some(done),
                Ok(Some(taken @ InboxStatus::KeyTaken { .. })) => first = Some(taken),
                Ok(Some(response)) => {
                    first.get_or_insert(response);
                }
                _ => {}
            }
        }
        first
    }

    /// Has a connected consumer of the group handle a message of this broker at once, also where its inbox has the
    /// effect already. The broker audits it under the name `by`. `None`: no consumer that takes messages so is
    /// connected. After an error that [leaves it open](ClientError::may_have_happened) the effect may be there.
    pub async fn repeat(
        &self,
        broker: &Master,
        group: &str,
        members: &[ConsumerConnections],
        message: &ReceivedMessage,
        by: &str,
    ) -> Result<Option<ConsumeDirectlyResult>, ClientError> {
        let Some(client) = push_consumers(members).next() else { return Ok(None) };
        let header = ConsumeMessageDirectly {
            consumer_group: group.into(),
            client_id: Some(client.client_id.as_str().into()),
            msg_id: Some(message.offset_message_id.clone()),
            broker_name: Some(broker.name.as_str().into()),
            topic: Some(message.topic.clone()),
            repeats: Some(true),
            by: Some(by.into()),
        };
        let command = Command::request_with(request::CONSUME_MESSAGE_DIRECTLY, &header);
        let response = self.0.call_broker(&broker.address, command, CONSUME_DIRECTLY_TIMEOUT).await?;
        from_json(&broker.address, request::CONSUME_MESSAGE_DIRECTLY, &response).map(Some)
    }
}

/// Returns the clients to which a broker can pass a message.
fn push_consumers(members: &[ConsumerConnections]) -> impl Iterator<Item = &Connection> {
    let push_consumers = members.iter().filter(|members| members.consume_type == ConsumeType::ConsumePassively);
    push_consumers.flat_map(|members| &members.connection_set)
}
