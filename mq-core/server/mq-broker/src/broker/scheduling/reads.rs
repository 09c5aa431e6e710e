//! Reads the messages of a scheduler's entries. Those in memory are read under the scheduler's lock, and others without.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use mq_net::LogThrottle;
use mq_protocol::record::StoredMessage;
use tracing::warn;

use super::subscription::ScheduledSubscription;
use crate::broker::{Broker, LogRead};
use crate::delivery::scheduler::{Entry, EntryId, Place};
use crate::error::BrokerError;

/// Limits of the messages that are copied at a time. A single message may exceed the bytes.
const MAX_COPIES: usize = 256;
const MAX_COPIED_BYTES: u64 = 1 << 20;
/// The copies are one append, so they must be a small part of a file of the log.
const COPIES_PER_FILE: u64 = 16;

pub(crate) enum EntryMessage {
    Found(Box<StoredMessage>),
    /// It has expired, or was deleted.
    Gone,
    /// It is damaged, or the archive is down. Its entry stays, and holds its key.
    Unreadable,
}

#[derive(Default)]
pub(crate) struct ReadMessages(HashMap<Place, EntryMessage>);

pub(super) fn max_copied_bytes(broker: &Broker) -> u64 {
    MAX_COPIED_BYTES.min(broker.log.store.segment_bytes() / COPIES_PER_FILE)
}

/// Returns as many of the entries as may be copied at a time.
pub(crate) fn first_entries<'e>(
    broker: &Broker,
    entries: impl Iterator<Item = (EntryId, &'e Entry)>,
) -> Vec<(EntryId, Entry)> {
    let mut room = max_copied_bytes(broker);
    let fits = |(_, entry): &(EntryId, &Entry)| {
        let has_room = room > 0;
        room = room.saturating_sub(entry.bytes.into());
        has_room
    };
    entries.take(MAX_COPIES).take_while(fits).map(|(id, entry)| (id, entry.clone())).collect()
}

impl ReadMessages {
    /// Reads the messages of the entries that are not dead.
    pub(crate) async fn of_entries(
        broker: &Arc<Broker>,
        subscription: &ScheduledSubscription,
        entries: &[(EntryId, Entry)],
    ) -> Self {
        let mut messages = Self::default();
        let alive = entries.iter().filter(|(_, entry)| !entry.state.is_dead());
        let missing = messages.read_in_memory(broker, subscription, alive.map(|(_, entry)| entry.place));
        messages.read(broker, subscription, missing).await;
        messages
    }

    pub(crate) fn get(&self, place: Place) -> &EntryMessage {
        self.0.get(&place).unwrap_or(&EntryMessage::Unreadable)
    }

    /// Reads the messages that are in memory, and returns the places of the others.
    pub(crate) fn read_in_memory(
        &mut self,
        broker: &Broker,
        subscription: &ScheduledSubscription,
        places: impl Iterator<Item = Place>,
    ) -> Vec<Place> {
        let mut missing = Vec::new();
        for place in places {
            let Place { source, offset } = place;
            let topic = subscription.topic_of(source.kind);
            if self.0.contains_key(&place) {
                continue;
            }
            if broker.log.is_in_memory(topic, source.queue, offset, 1)
                && let Ok(LogRead::Local(Some(stored))) = broker.log.message_in_queue(topic, source.queue, offset)
            {
                self.0.insert(place, EntryMessage::Found(Box::new(stored)));
            } else {
                missing.push(place);
            }
        }
        missing
    }

    /// Reads messages from wherever they are.
    pub(crate) async fn read(
        &mut self,
        broker: &Arc<Broker>,
        subscription: &ScheduledSubscription,
        places: Vec<Place>,
    ) {
        static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
        let group = &subscription.group;
        for place in places {
            let (topic, queue, offset) = (subscription.topic_of(place.source.kind), place.source.queue, place.offset);
            let name = topic.clone();
            let read = broker.run_blocking(move |broker| broker.log.message_in_queue(&name, queue, offset)).await;
            let read = match read {
                Ok(read) => read.wait().await,
                Err(error) => Err(BrokerError::from(error)),
            };
            let message = match read {
                Ok(Some(stored)) => EntryMessage::Found(Box::new(stored)),
                Ok(None) => {
                    warn!(%topic, %group, %queue, %offset, "an unfinished message is no longer in the log and is not delivered");
                    EntryMessage::Gone
                }
                Err(error) => {
                    if let Some(suppressed) = THROTTLE.count() {
                        warn!(
                            %error, %topic, %group, %queue, %offset, suppressed,
                            "an unfinished message cannot be read, and its key waits; if it is damaged, run `mq admin offset skip-one`"
                        );
                    }
                    EntryMessage::Unreadable
                }
            };
            self.0.insert(place, message);
        }
    }
}
