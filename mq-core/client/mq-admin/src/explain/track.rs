//! The track of one stored message: one word for each group that reads its topic.

use mq_client::{ClientError, ReceivedMessage};
use serde::Serialize;

use super::collector;
use super::facts::{GroupFacts, RetryState};
use crate::Admin;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageTrack {
    pub group: String,
    pub state: TrackState,
    /// True if a consumer of the group is connected.
    pub online: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum TrackState {
    /// The group's offset is past the message, and no retry is open.
    Consumed,
    /// The group has consumers, and has not finished the message.
    Waiting,
    NoConsumer,
    /// The group's subscription excludes the message.
    Filtered,
    /// A delivery failed, and the next one is not finished.
    Retried,
    DeadLetter,
}

impl Admin {
    /// Returns what each group did with a message. Groups that broadcast are left out, because only their members know.
    pub async fn track(&self, message: &ReceivedMessage) -> Result<Vec<MessageTrack>, ClientError> {
        let groups = collector::groups_of(self, message).await?.into_iter().filter(|facts| !facts.broadcast);
        let track = |facts: GroupFacts| MessageTrack {
            state: state(&facts, message.queue_offset.0),
            online: facts.consumers > 0,
            group: facts.group,
        };
        Ok(groups.map(track).collect())
    }
}

fn state(facts: &GroupFacts, offset: u64) -> TrackState {
    if facts.is_dead() {
        TrackState::DeadLetter
    } else if facts.retries.last().is_some_and(|retry| !matches!(retry.state, RetryState::Done)) {
        TrackState::Retried
    } else if facts.excluded_by.is_some() {
        TrackState::Filtered
    } else if facts.committed.is_some_and(|next| next > offset) && facts.popped.is_none() {
        TrackState::Consumed
    } else if facts.consumers > 0 {
        TrackState::Waiting
    } else {
        TrackState::NoConsumer
    }
}
