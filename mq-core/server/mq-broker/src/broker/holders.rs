//! The groups that hold disk space, as retention has last found them, and the rejection of sends that names them.

use std::sync::Arc;

use mq_protocol::retention::HeldMessages;
use mq_store::AppendPriority;

use super::Log;
use crate::error::{BrokerError, ErrorKind};

#[derive(Default)]
pub(crate) struct HolderReport {
    /// The groups that hold messages beyond the retention, with the most bytes first.
    pub(crate) holders: Vec<Holder>,
    /// `None`: the disk has room for the records with which all groups will acknowledge their backlogs.
    pub(crate) shortage: Option<AckShortage>,
}

pub(crate) struct Holder {
    pub(crate) group: Arc<str>,
    pub(crate) topics: Vec<HeldMessages>,
}

impl Holder {
    pub(crate) fn messages(&self) -> u64 {
        self.topics.iter().map(|held| held.messages).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.topics.iter().map(|held| held.bytes).sum()
    }

    /// Says how an operator releases the topic with the most bytes.
    fn advice(&self) -> String {
        let group = &self.group;
        match self.topics.iter().max_by_key(|held| held.bytes) {
            Some(HeldMessages { topic, is_abandoned: true, .. }) => format!(
                "none of its consumers subscribes to {topic}; give that topic up with `mq admin group unsubscribe {group} {topic}`"
            ),
            _ => release_advice(group),
        }
    }
}

/// The group with the largest backlog, while the rest of the disk is reserved for acknowledgements.
pub(crate) struct AckShortage {
    pub(crate) group: Arc<str>,
    pub(crate) messages: u64,
    /// For the backlogs of all groups.
    pub(crate) reserved_bytes: u64,
}

impl HolderReport {
    pub(crate) fn held_by(&self, group: &str) -> &[HeldMessages] {
        self.holders.iter().find(|holder| *holder.group == *group).map_or(&[], |holder| &holder.topics)
    }
}

/// Says how an operator makes a group release its messages.
pub(crate) fn release_advice(group: &str) -> String {
    format!("let it finish them, or give them up with `mq admin group update {group} --keep-unfinished false`")
}

impl Log {
    /// Fails if new messages of this size would take room that the accepted ones need.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), BrokerError> {
        let report = self.holders.load();
        if let Err(error) = self.store.check_reserve(AppendPriority::Send, bytes) {
            let rejection = self.send_rejection(error);
            let Some(holder) = report.holders.first() else { return Err(rejection) };
            let Holder { group, .. } = holder;
            let message = format!(
                "{rejection}. Consumer group {group} holds {} messages of about {} bytes beyond the retention: {}",
                holder.messages(),
                holder.bytes(),
                holder.advice()
            );
            return Err(BrokerError { message: message.into(), ..rejection });
        }
        let Some(AckShortage { group, messages, reserved_bytes }) = &report.shortage else { return Ok(()) };
        let holder = report.holders.iter().find(|holder| holder.group == *group);
        Err(BrokerError::new(
            ErrorKind::Unavailable,
            format!(
                "the disk is full: consumer groups need about {reserved_bytes} bytes of the remaining space to acknowledge \
                 their backlogs. The largest is that of {group}, with {messages} unread messages: free disk space, {}",
                holder.map_or_else(|| release_advice(group), Holder::advice)
            ),
        ))
    }
}
