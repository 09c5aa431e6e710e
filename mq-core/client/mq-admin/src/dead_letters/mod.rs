//! Finds, resends and dismisses the dead letters of a group. Each broker keeps the states of its own dead letters and does the
//! work, so this module only repeats a request on one broker after the other.

mod apache;
mod scan;

use std::cmp::Reverse;
use std::ops::ControlFlow;

use mq_client::{ClientError, Filter, QueueOffset, ReceivedMessage};
use mq_protocol::body::to_json;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::dead_letter::{
    DeadLetterFilter, DeadLetterId, DeadLetterListRequest, DeadLetterPage, DeadLetterRow, DeadLetterSelection,
    DeadLetterState, RedeliveryRequest,
};
use mq_protocol::ids::QueueId;
use mq_protocol::topic;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Admin, Master, none_if_unsupported};
pub use scan::{DeadLetterAction, DeadLetterOutcome, DeadLetterPosition, DeadLetterScan};

/// A dead letter without its body, and its broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub broker: Master,
    pub row: DeadLetterRow,
}

impl Admin {
    /// Returns the groups that have ever had a dead letter, sorted.
    pub async fn dead_letter_groups(&self) -> Result<Vec<String>, ClientError> {
        let topics = self.topics().await?;
        let groups = topics.iter().filter_map(|name| name.strip_prefix(topic::DLQ_PREFIX));
        let mut groups: Vec<String> = groups.map(str::to_owned).collect();
        groups.sort_unstable();
        Ok(groups)
    }

    /// Selects dead letters of a group on all brokers that have a master.
    pub async fn dead_letters(&self, group: &str, filter: DeadLetterFilter) -> Result<DeadLetterScan<'_>, ClientError> {
        Ok(DeadLetterScan::new(self, self.masters().await?, group, &filter))
    }

    /// Resends the open dead letters with this key (one of KEYS, or a unique key), and returns their number. Fails if there is
    /// none.
    pub async fn resend(&self, group: &str, key: &str) -> Result<u64, ClientError> {
        let filter = DeadLetterFilter { key: Some(key.to_owned()), ..DeadLetterFilter::default() };
        let scan = self.dead_letters(group, filter).await?;
        match resend_all(scan).await? {
            0 => Err(ClientError::Invalid(format!("group {group} has no open dead letter with the key {key}"))),
            resent => Ok(resent),
        }
    }

    /// Resends the dead letter with this offset id. Fails unless it is open.
    pub async fn resend_one(&self, group: &str, offset_id: &str) -> Result<(), ClientError> {
        let mut scan = self.dead_letters(group, DeadLetterFilter::default()).await?;
        scan.restrict_to(&[offset_id.to_owned()]).await?;
        match resend_all(scan).await? {
            0 => Err(ClientError::Invalid(format!("dead letter {offset_id} was resent or dismissed already"))),
            _ => Ok(()),
        }
    }

    /// Resends the open dead letters that this message has become in a group, and returns their number.
    pub async fn resend_letters_of(&self, group: &str, message: &ReceivedMessage) -> Result<u64, ClientError> {
        let (key, topic) = (Some(message.message_id.to_string()), Some(message.topic.to_string()));
        resend_all(self.dead_letters(group, DeadLetterFilter { key, topic, ..DeadLetterFilter::default() }).await?)
            .await
    }

    /// Delivers a stored message again, to this group alone. An inbox that has the message skips it.
    pub async fn redeliver(&self, group: &str, message: &ReceivedMessage) -> Result<(), ClientError> {
        let body = RedeliveryRequest { group: group.to_owned(), log_offset: message.log_offset };
        let command = Command::request(request::REDELIVER_MESSAGE).with_body(to_json(&body));
        self.send_to(self.masters_named(Some(&message.queue.broker_name)).await?, &command).await
    }

    /// Returns the state of a message of the group's dead-letter topic. `None`: its broker does not report one.
    pub async fn dead_letter_state(
        &self,
        group: &str,
        dead_letter: &ReceivedMessage,
    ) -> Result<Option<DeadLetterState>, ClientError> {
        let ids = Some(vec![id_of(dead_letter)]);
        let filter = DeadLetterFilter { states: DeadLetterState::ALL.into(), ids, ..DeadLetterFilter::default() };
        let selection = DeadLetterSelection { group: group.to_owned(), filter, cursor: None };
        let body = DeadLetterListRequest { selection, limit: 1 };
        let masters = self.masters_named(Some(&dead_letter.queue.broker_name)).await?;
        let Some(master) = masters.first() else { return Ok(None) };
        let page: Option<DeadLetterPage> = self.ask_if_supported(master, request::LIST_DEAD_LETTERS, &body).await?;
        Ok(page.and_then(|page| page.rows.first().map(|row| row.state)))
    }

    /// Returns the whole message of a listed dead letter.
    pub async fn read_dead_letter(&self, dead_letter: &DeadLetter) -> Result<Option<ReceivedMessage>, ClientError> {
        let DeadLetter { broker, row } = dead_letter;
        Ok(self.0.message_at(&broker.address, &broker.name, row.log_offset).await?)
    }

    /// Returns the newest dead letters of a group in any state, newest first.
    pub async fn newest_dead_letters(&self, group: &str, limit: u32) -> Result<Vec<ReceivedMessage>, ClientError> {
        let stats = self.topic_stats(&topic::dead_letter_topic(group)).await?;
        let mut dead_letters = Vec::new();
        for (queue, offsets) in stats.offset_table {
            let from = offsets.max_offset.saturating_sub(limit.into()).max(offsets.min_offset);
            let keep = |dead_letter: ReceivedMessage| {
                let is_last = dead_letter.queue_offset.0 + 1 >= offsets.max_offset;
                dead_letters.push(dead_letter);
                if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            self.scan(&queue.0, QueueOffset(from), &Filter::all(), limit, keep).await?;
        }
        dead_letters.sort_by_key(|dead_letter| Reverse(dead_letter.store_timestamp));
        dead_letters.truncate(limit as usize);
        Ok(dead_letters)
    }

    /// Sends a request with a JSON body. `None`: the broker does not know the request.
    async fn ask_if_supported<T: DeserializeOwned>(
        &self,
        master: &Master,
        code: i32,
        body: &impl Serialize,
    ) -> Result<Option<T>, ClientError> {
        none_if_unsupported(self.read(master, Command::request(code).with_body(to_json(body))).await)
    }
}

/// Returns the number of resent dead letters.
async fn resend_all(mut scan: DeadLetterScan<'_>) -> Result<u64, ClientError> {
    let mut outcome = DeadLetterOutcome::default();
    while !scan.is_done() {
        scan.change_next(DeadLetterAction::Resend, &mut outcome).await?;
    }
    outcome.failure.map_or(Ok(outcome.changed), |failure| Err(ClientError::Invalid(failure)))
}

fn id_of(dead_letter: &ReceivedMessage) -> DeadLetterId {
    DeadLetterId { queue: QueueId(dead_letter.queue.queue_id), offset: dead_letter.queue_offset }
}
