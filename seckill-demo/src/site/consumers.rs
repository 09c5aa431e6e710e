//! The shop's consumer groups as an operator sees them: their backlogs, their dead letters, and the remedies for them.

use std::collections::BTreeSet;

use anyhow::Result;
use mq_admin::explain::Remedy;
use mq_admin::{Admin, DeadLetterState, QueueProgress};
use mq_client::{ReceivedMessage, TxnActionRequest, property};
use schemars::JsonSchema;
use serde::Serialize;
use shop_platform::events::TOPICS;

use crate::stack::control::SupervisorHandle;

/// The broker is asked about each listed dead letter, so the list has only the newest ones of a group.
const MAX_DEAD_LETTERS_PER_GROUP: u32 = 20;

#[derive(Clone)]
pub(super) struct ConsumerMonitor {
    pub(super) admin: Admin,
    pub(super) control: SupervisorHandle,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Backlog {
    group: String,
    /// The consumers that are connected.
    online: usize,
    /// Messages that the group has not acknowledged.
    waiting: u64,
    acknowledged: u64,
    /// Messages per second, over the last minute.
    rate: f64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct DeadLetter {
    /// The message's unique key.
    id: String,
    group: String,
    topic: Option<String>,
    order_id: Option<String>,
    /// The handler's error at the last attempt.
    error: Option<String>,
    dead_lettered_ms: i64,
    /// `null` once the message was sent again.
    remedy: Option<Remedy>,
}

impl ConsumerMonitor {
    pub(super) async fn backlogs(&self) -> Result<Vec<Backlog>> {
        let mut groups = BTreeSet::new();
        for broker in self.admin.masters().await? {
            for topic in TOPICS {
                groups.extend(self.admin.groups_of(&broker, topic).await?);
            }
        }
        let mut backlogs = Vec::new();
        for group in groups {
            let progress = self.admin.progress(&group, None).await?;
            let brokers = self.admin.consumers(&group).await?;
            backlogs.push(Backlog {
                group,
                online: brokers.iter().map(|(_, known)| known.connection_set.len()).max().unwrap_or(0),
                waiting: progress.queues.iter().map(QueueProgress::lag).sum(),
                acknowledged: progress.queues.iter().map(QueueProgress::finished).sum(),
                rate: progress.rate,
            });
        }
        Ok(backlogs)
    }

    /// Lists each message once for its group, however often it became a dead letter. Dismissed ones are left out.
    pub(super) async fn dead_letters(&self) -> Result<Vec<DeadLetter>> {
        let mut dead_letters = Vec::new();
        for group in self.admin.dead_letter_groups().await? {
            let mut known = BTreeSet::new();
            for dead_letter in self.admin.newest_dead_letters(&group, MAX_DEAD_LETTERS_PER_GROUP).await? {
                if !known.insert(dead_letter.message_id.clone()) {
                    continue;
                }
                let state = self.admin.dead_letter_state(&group, &dead_letter).await?.unwrap_or_default();
                if state != DeadLetterState::Dismissed {
                    dead_letters.push(describe(&group, &dead_letter, state));
                }
            }
        }
        Ok(dead_letters)
    }

    pub(super) async fn apply(&self, remedy: Remedy) -> Result<()> {
        match remedy {
            // The supervisor cannot map a group to its process, so it starts all stopped parts.
            Remedy::StartConsumer { .. } => self.control.start_all().await?,
            Remedy::Resend { group, id } => self.admin.resend_one(&group, &id).await?,
            Remedy::Check { broker, half } => {
                let action =
                    TxnActionRequest { half: Some(half), by: "visitor".to_owned(), ..TxnActionRequest::default() };
                for broker in self.admin.masters_named(Some(&broker)).await? {
                    self.admin.check_transaction(&broker, &action).await?;
                }
            }
        }
        Ok(())
    }
}

fn describe(group: &str, dead_letter: &ReceivedMessage, state: DeadLetterState) -> DeadLetter {
    let resend = Remedy::Resend { group: group.to_owned(), id: dead_letter.offset_message_id.to_string() };
    DeadLetter {
        id: dead_letter.message_id.to_string(),
        group: group.to_owned(),
        topic: dead_letter.original_topic().map(str::to_owned),
        order_id: dead_letter.property(property::KEYS).map(str::to_owned),
        error: dead_letter.property(property::HANDLER_ERROR).map(str::to_owned),
        dead_lettered_ms: dead_letter.store_timestamp.0,
        remedy: (state == DeadLetterState::Open).then_some(resend),
    }
}
