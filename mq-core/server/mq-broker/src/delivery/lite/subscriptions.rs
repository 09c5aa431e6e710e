//! Which clients of a group subscribe to which lite topics, and which of those may have a message for each client.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::ids::UnixMillis;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::batch::LiteDeliveryId;
use super::{LiteName, LiteSubscriptionChange};
use crate::peers::connection::{Connection, ConnectionId};

/// Lite topics that may have a message to deliver, in the order of their turns. A pop checks each name that it takes.
#[derive(Default)]
pub(super) struct ReadyQueue {
    order: VecDeque<LiteName>,
    members: HashSet<LiteName>,
    /// Wakes one waiting pop.
    pub(super) notify: Arc<Notify>,
}

impl ReadyQueue {
    pub(super) fn push(&mut self, name: &LiteName) {
        if self.members.insert(name.clone()) {
            self.order.push_back(name.clone());
            self.wake();
        }
    }

    pub(super) fn pop(&mut self) -> Option<LiteName> {
        let name = self.order.pop_front()?;
        self.members.remove(&name);
        Some(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Wakes a pop if there is a name for it.
    pub(super) fn wake(&self) {
        if !self.order.is_empty() {
            self.notify.notify_one();
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.order.retain(|name| is_kept(name));
        self.members.retain(|name| is_kept(name));
    }
}

pub(super) struct Subscriber {
    pub(super) connection: Connection,
    /// Empty until the client has subscribed.
    pub(super) client_id: String,
    pub(super) names: HashSet<LiteName>,
    /// The names that the client has added since it last listed all of them.
    pub(super) unlisted: HashSet<LiteName>,
    pub(super) ready: ReadyQueue,
    pub(super) last_request: UnixMillis,
    /// The attempt id of the client's last successful pop, and what that delivered.
    pub(super) last_attempt: Option<(ByteString, Vec<(LiteName, LiteDeliveryId)>)>,
}

type SubscribersByName = HashMap<LiteName, SmallVec<[ConnectionId; 2]>>;

#[derive(Default)]
pub(super) struct Subscriptions {
    subscribers: HashMap<ConnectionId, Subscriber>,
    by_name: SubscribersByName,
}

impl Subscriptions {
    /// Returns the subscriber of a connection. Its first request adds it.
    pub(super) fn join(&mut self, from: &Connection, now: UnixMillis) -> &mut Subscriber {
        let subscriber = self.subscribers.entry(from.id()).or_insert_with(|| Subscriber {
            connection: from.clone(),
            client_id: String::new(),
            names: HashSet::new(),
            unlisted: HashSet::new(),
            ready: ReadyQueue::default(),
            last_request: now,
            last_attempt: None,
        });
        subscriber.last_request = now;
        subscriber
    }

    pub(super) fn get(&self, id: ConnectionId) -> Option<&Subscriber> {
        self.subscribers.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Subscriber> {
        self.subscribers.get_mut(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Subscriber> {
        self.subscribers.values()
    }

    pub(super) fn count(&self) -> usize {
        self.all().map(|subscriber| subscriber.names.len()).sum()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &LiteName> {
        self.by_name.keys()
    }

    pub(super) fn subscribers_of(&self, name: &str) -> &[ConnectionId] {
        self.by_name.get(name).map_or(&[], SmallVec::as_slice)
    }

    /// Notes which names are unlisted after a change, and removes those that it drops without naming them.
    pub(super) fn begin_change(&mut self, id: ConnectionId, change: LiteSubscriptionChange, names: &HashSet<LiteName>) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        match change {
            LiteSubscriptionChange::Add(_) => subscriber.unlisted.extend(names.iter().cloned()),
            LiteSubscriptionChange::Remove => {}
            LiteSubscriptionChange::Replace => {
                let unlisted = std::mem::take(&mut subscriber.unlisted);
                let omitted = subscriber.names.extract_if(|name| !names.contains(name) && !unlisted.contains(name));
                omitted.for_each(|name| unlink(&mut self.by_name, id, &name));
            }
            LiteSubscriptionChange::RemoveAll => {
                subscriber.unlisted.clear();
                subscriber.names.drain().for_each(|name| unlink(&mut self.by_name, id, &name));
            }
        }
    }

    pub(super) fn add(&mut self, id: ConnectionId, name: &LiteName) {
        if self.subscribers.get_mut(&id).is_some_and(|subscriber| subscriber.names.insert(name.clone())) {
            self.by_name.entry(name.clone()).or_default().push(id);
        }
    }

    /// Returns false if the client did not subscribe to the name.
    pub(super) fn remove(&mut self, id: ConnectionId, name: &str) -> bool {
        unlink(&mut self.by_name, id, name);
        self.subscribers.get_mut(&id).is_some_and(|subscriber| {
            subscriber.unlisted.remove(name);
            subscriber.names.remove(name)
        })
    }

    pub(super) fn remove_closed(&mut self) {
        for (id, subscriber) in self.subscribers.extract_if(|_, subscriber| subscriber.connection.is_closed()) {
            subscriber.names.iter().for_each(|name| unlink(&mut self.by_name, id, name));
        }
    }

    /// Puts a lite topic into the ready queue of each of its subscribers. The first to pop gets its messages.
    pub(super) fn offer(&mut self, name: &LiteName) {
        for id in self.by_name.get(name).into_iter().flatten() {
            if let Some(subscriber) = self.subscribers.get_mut(id) {
                subscriber.ready.push(name);
            }
        }
    }

    pub(super) fn ready_queues(&mut self) -> impl Iterator<Item = &mut ReadyQueue> {
        self.subscribers.values_mut().map(|subscriber| &mut subscriber.ready)
    }
}

/// Removes a client from the subscribers of a name, and the name with its last subscriber.
fn unlink(by_name: &mut SubscribersByName, id: ConnectionId, name: &str) {
    if let Some(ids) = by_name.get_mut(name) {
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            by_name.remove(name);
        }
    }
}
