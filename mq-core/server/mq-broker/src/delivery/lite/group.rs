//! What one group does with the lite topics of its parent: its subscriptions and its batches in flight. Both are in
//! memory only. The group's positions are in the table of offsets.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::lite::LiteGroupSettings;

use super::batch::{Batch, LiteDeliveryId};
use super::index::LiteIndex;
use super::subscriptions::{ReadyQueue, Subscriptions};
use super::{LiteContext, LiteName, LitePopRequest, LiteSubscriptionChange};
use crate::error::BrokerError;
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::connection::{Connection, ConnectionId};

/// The pause before another try at the lite topics whose messages could not be taken.
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) struct LiteGroup {
    name: String,
    pub(super) settings: LiteGroupSettings,
    pub(super) subscriptions: Subscriptions,
    /// The ready queue that all clients of a wildcard group share.
    shared_ready: ReadyQueue,
    pub(super) batches: HashMap<LiteName, Batch>,
    /// The lite topics that are offered again at `retry_at`.
    postponed: HashSet<LiteName>,
    retry_at: UnixMillis,
}

impl LiteGroup {
    pub(super) fn new(name: &str, settings: LiteGroupSettings, index: &LiteIndex) -> Self {
        let mut shared_ready = ReadyQueue::default();
        if settings.is_wildcard {
            index.names().for_each(|name| shared_ready.push(name));
        }
        Self {
            name: name.to_owned(),
            settings,
            subscriptions: Subscriptions::default(),
            shared_ready,
            batches: HashMap::new(),
            postponed: HashSet::new(),
            retry_at: UnixMillis(0),
        }
    }

    /// Tells the clients that may receive a lite topic to look at it.
    pub(super) fn offer(&mut self, name: &LiteName) {
        if self.settings.is_wildcard { self.shared_ready.push(name) } else { self.subscriptions.offer(name) }
    }

    /// Offers a lite topic again within [`RETRY_DELAY`]. Without a pause, a lasting error would keep a pop busy.
    pub(super) fn postpone(&mut self, name: LiteName, now: UnixMillis) {
        if self.postponed.is_empty() {
            self.retry_at = now.plus(RETRY_DELAY);
        }
        self.postponed.insert(name);
    }

    /// Returns the ready queue of a client that has joined.
    pub(super) fn ready_queue(&mut self, client: ConnectionId) -> &mut ReadyQueue {
        match self.subscriptions.get_mut(client) {
            Some(subscriber) if !self.settings.is_wildcard => &mut subscriber.ready,
            _ => &mut self.shared_ready,
        }
    }

    /// Changes the subscriptions of a client that has joined. Returns the lite topics that the group's settings rewind.
    pub(super) fn change_subscriptions(
        &mut self,
        client: ConnectionId,
        change: LiteSubscriptionChange,
        names: &HashSet<LiteName>,
    ) -> Vec<LiteName> {
        self.subscriptions.remove_closed();
        self.subscriptions.begin_change(client, change, names);
        let mut rewound = Vec::new();
        for name in names {
            let rivals = self.rivals(client, name);
            let rewinds = match change {
                LiteSubscriptionChange::Remove | LiteSubscriptionChange::RemoveAll => {
                    self.subscriptions.remove(client, name) && self.settings.rewinds_on_unsubscribe
                }
                // Some clients ignore that they have lost a lite topic, and list it again. That must not take it back.
                LiteSubscriptionChange::Replace if !rivals.is_empty() => {
                    self.evict(client, name);
                    false
                }
                LiteSubscriptionChange::Replace | LiteSubscriptionChange::Add(_) => {
                    rivals.iter().for_each(|rival| self.evict(*rival, name));
                    self.subscriptions.add(client, name);
                    !rivals.is_empty() && self.settings.rewinds_on_takeover
                }
            };
            if rewinds {
                rewound.push(name.clone());
            }
        }
        rewound
    }

    /// Returns the other subscribers of a lite topic that may have only one.
    fn rivals(&self, client: ConnectionId, name: &str) -> Vec<ConnectionId> {
        let subscribers = self.subscriptions.subscribers_of(name).iter().copied();
        subscribers.filter(|other| self.settings.is_exclusive && *other != client).collect()
    }

    fn evict(&mut self, client: ConnectionId, name: &str) {
        self.subscriptions.remove(client, name);
        if let Some(subscriber) = self.subscriptions.get(client) {
            // A client that misses this hears it again when it next lists its subscriptions.
            let _ = subscriber.connection.send(BrokerToClientRequest::UnsubscribeLite {
                lite_topic: name.into(),
                group: self.name.as_str().into(),
                client_id: subscriber.client_id.as_str().into(),
            });
        }
    }

    /// Joins the client. If it repeats its attempt id, the last response was lost, and its messages return.
    pub(super) fn begin_pop(&mut self, from: &Connection, request: &LitePopRequest, now: UnixMillis) {
        let subscriber = self.subscriptions.join(from, now);
        if let Some((_, lost)) = subscriber.last_attempt.take_if(|(id, _)| request.attempt_id.as_ref() == Some(&*id)) {
            for (name, id) in &lost {
                self.change(name, *id, UnixMillis(0), true);
            }
        }
    }

    /// Returns the next lite topic that was offered to the client, and to which it still subscribes.
    pub(super) fn next_ready(&mut self, client: ConnectionId) -> Option<LiteName> {
        loop {
            let name = self.ready_queue(client).pop()?;
            if self.settings.is_wildcard || self.subscriptions.subscribers_of(&name).contains(&client) {
                return Some(name);
            }
        }
    }

    /// Moves the group's position to its first unacknowledged message. Returns false if the delivery is not in flight.
    pub(super) fn ack(
        &mut self,
        context: LiteContext<'_>,
        name: &LiteName,
        id: LiteDeliveryId,
    ) -> Result<bool, BrokerError> {
        let Some(batch) = self.batches.get_mut(name).filter(|batch| batch.contains(id)) else { return Ok(false) };
        context.offsets.set_position(&self.name, name, batch.position_without(id))?;
        batch.retain(|other| other != id);
        let is_blocked = batch.blocks(context.now);
        if batch.is_empty() {
            self.batches.remove(name);
        }
        if !is_blocked {
            self.offer(name);
        }
        Ok(true)
    }

    /// Changes when a message is delivered again. Returns false if the delivery is not in flight.
    pub(super) fn change(&mut self, name: &LiteName, id: LiteDeliveryId, at: UnixMillis, is_suspended: bool) -> bool {
        let is_changed = self.batches.get_mut(name).is_some_and(|batch| batch.change(id, at, is_suspended));
        self.offer(name);
        is_changed
    }

    pub(super) fn seek(&mut self, context: LiteContext<'_>, name: &LiteName, to: LogOffset) -> Result<(), BrokerError> {
        context.offsets.set_position(&self.name, name, to)?;
        self.batches.remove(name);
        self.offer(name);
        Ok(())
    }

    /// Forgets closed connections, and offers the lite topics that no longer wait. Returns false if nothing is left.
    pub(super) fn tick(&mut self, now: UnixMillis) -> bool {
        self.subscriptions.remove_closed();
        let due = self.batches.iter().filter(|(_, batch)| !batch.blocks(now)).map(|(name, _)| name.clone());
        for name in &due.collect::<Vec<_>>() {
            self.offer(name);
        }
        if now >= self.retry_at {
            for name in &std::mem::take(&mut self.postponed) {
                self.offer(name);
            }
        }
        // A pop that was woken may have been cancelled before it took anything.
        self.subscriptions.ready_queues().chain([&mut self.shared_ready]).for_each(|ready| ready.wake());
        self.subscriptions.all().next().is_some() || !self.batches.is_empty()
    }

    /// Forgets the messages and lite topics that the index no longer has.
    pub(super) fn retain_indexed(&mut self, index: &LiteIndex) {
        let mut unblocked = Vec::new();
        self.batches.retain(|name, batch| {
            batch.retain(|id| id.log_offset >= index.floor);
            if batch.is_empty() {
                unblocked.push(name.clone());
            }
            !batch.is_empty() && index.contains(name)
        });
        unblocked.iter().for_each(|name| self.offer(name));
        for ready in self.subscriptions.ready_queues().chain([&mut self.shared_ready]) {
            ready.retain(|name| index.contains(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn postponed_lite_topic_is_offered_once_after_the_delay() {
        let settings = LiteGroupSettings {
            parent: "chat".to_owned(),
            is_exclusive: false,
            is_wildcard: true,
            quota: 1,
            rewinds_on_takeover: false,
            rewinds_on_unsubscribe: false,
        };
        let mut group = LiteGroup::new("g", settings, &LiteIndex::new(PathBuf::new()));
        group.postpone("a".into(), UnixMillis(0));
        for (elapsed, expected) in [(RETRY_DELAY / 2, None), (RETRY_DELAY, Some("a")), (RETRY_DELAY * 2, None)] {
            group.tick(UnixMillis(0).plus(elapsed));
            assert_eq!(group.shared_ready.pop().as_deref(), expected, "{elapsed:?}");
        }
    }
}
