//! The track of one stored message: one word for each group that reads its topic.

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::DeliveryWait;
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
    let unfinished = if facts.consumers > 0 { TrackState::Waiting } else { TrackState::NoConsumer };
    if let Some(DeliveryWait::Retry { failed_attempts: 1.., .. }) = facts.wait {
        TrackState::Retried
    } else if facts.wait.is_some() {
        unfinished
    } else if facts.is_dead() {
        TrackState::DeadLetter
    } else if facts.retries.last().is_some_and(|retry| !matches!(retry.state, RetryState::Done)) {
        TrackState::Retried
    } else if facts.excluded_by.is_some() {
        TrackState::Filtered
    } else if facts.committed.is_some_and(|next| next > offset) && facts.popped.is_none() {
        TrackState::Consumed
    } else {
        unfinished
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::body::KeyHolderState;

    use super::*;

    #[test]
    fn waiting_message_is_not_consumed_although_the_offset_is_past_it() {
        let behind_key = DeliveryWait::Key { message_id: None, state: KeyHolderState::DeadLetter, error: None };
        for (wait, consumers, expected) in [
            (None, 1, TrackState::Consumed),
            (Some(DeliveryWait::Consumer), 1, TrackState::Waiting),
            (Some(DeliveryWait::Consumer), 0, TrackState::NoConsumer),
            (Some(DeliveryWait::Retry { at: 0, failed_attempts: 1 }), 1, TrackState::Retried),
            (Some(DeliveryWait::Retry { at: 0, failed_attempts: 0 }), 1, TrackState::Waiting),
            (Some(behind_key), 1, TrackState::Waiting),
        ] {
            let facts = GroupFacts { wait, consumers, committed: Some(5), ..GroupFacts::default() };
            assert_eq!(state(&facts, 4), expected, "{facts:?}");
        }
    }
}
