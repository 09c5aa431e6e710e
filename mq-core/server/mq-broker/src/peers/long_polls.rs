//! The table of long polls behind `held_pulls` and `held_pops`. It keeps them by key, in order, each with its deadline
//! and connection.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use mq_protocol::ByteString;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::peers::connection::{Connection, ConnectionId};

/// The key of a long poll: a queue, or a group's messages.
pub(crate) trait LongPollKey: Clone + Eq + Hash {
    /// Returns further names by which the key is found.
    fn watches(&self) -> Vec<ByteString> {
        Vec::new()
    }
}

/// A request that waits for a message.
pub(crate) trait LongPoll {
    fn connection(&self) -> &Connection;
    /// Returns the request to its connection.
    fn wake(self);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct LongPollId(u64);

pub(crate) struct LongPolls<K, P> {
    /// Spares arrivals the lock while there are no long polls.
    count: AtomicUsize,
    table: Mutex<LongPollTable<K, P>>,
    earlier: Notify,
}

pub(crate) struct LongPollTable<K, P> {
    polls: HashMap<K, BTreeMap<LongPollId, (Instant, P)>>,
    watched: HashMap<ByteString, Vec<K>>,
    deadlines: BTreeMap<(Instant, LongPollId), K>,
    by_connection: HashMap<ConnectionId, BTreeMap<LongPollId, K>>,
    next: u64,
}

impl<K, P> Default for LongPolls<K, P> {
    fn default() -> Self {
        let table = LongPollTable {
            polls: HashMap::new(),
            watched: HashMap::new(),
            deadlines: BTreeMap::new(),
            by_connection: HashMap::new(),
            next: 0,
        };
        Self { count: AtomicUsize::new(0), table: Mutex::new(table), earlier: Notify::new() }
    }
}

impl<K: LongPollKey, P: LongPoll> LongPolls<K, P> {
    /// Holds a poll until `until` if `admit` allows it. Otherwise returns it. The caller must then check for messages
    /// once more, because one may have arrived before.
    pub(crate) fn hold<E>(
        &self,
        key: K,
        poll: P,
        until: Instant,
        admit: impl FnOnce(&LongPollTable<K, P>) -> Result<(), E>,
    ) -> Result<LongPollId, (E, P)> {
        let mut table = self.table.lock();
        if let Err(full) = admit(&table) {
            return Err((full, poll));
        }
        let id = LongPollId(table.next);
        table.next += 1;
        if poll.connection().is_closed() {
            // The connection is closed and removed already, and nobody needs the response.
            return Ok(id);
        }
        let is_first = table.deadlines.first_key_value().is_none_or(|((first, _), _)| until < *first);
        table.insert(key, id, until, poll);
        self.count.store(table.len(), Ordering::SeqCst);
        drop(table);
        // The caller checks for messages after this, and an arrival reads the count after it moved its queue. With a
        // full fence on both sides at least one of them sees the other.
        fence(Ordering::SeqCst);
        if is_first {
            self.earlier.notify_one();
        }
        Ok(id)
    }

    /// Removes a poll. `None`: it was woken meanwhile.
    pub(crate) fn take(&self, key: &K, id: LongPollId) -> Option<P> {
        self.change(|table| table.remove(key, id))
    }

    /// Removes all polls of a closed connection.
    pub(crate) fn forget(&self, connection: ConnectionId) {
        self.change(|table| {
            for (id, key) in table.by_connection.remove(&connection).unwrap_or_default() {
                table.remove(&key, id);
            }
        });
    }

    /// For an arrival, after it moved its queue.
    pub(crate) fn is_empty(&self) -> bool {
        fence(Ordering::SeqCst);
        self.count.load(Ordering::SeqCst) == 0
    }

    pub(crate) fn waiting(&self, key: &K) -> usize {
        self.table.lock().polls.get(key).map_or(0, BTreeMap::len)
    }

    /// Wakes polls whose deadline has passed, for as long as this is polled.
    pub(crate) async fn expire(&self) {
        loop {
            let first = self.table.lock().deadlines.first_key_value().map(|((deadline, _), _)| *deadline);
            match first {
                None => self.earlier.notified().await,
                Some(deadline) => tokio::select! {
                    () = sleep_until(deadline) => self.wake_until(Instant::now()),
                    () = self.earlier.notified() => {}
                },
            }
        }
    }

    fn wake_until(&self, now: Instant) {
        self.change(|table| {
            while let Some(((deadline, id), key)) = table.deadlines.first_key_value()
                && *deadline <= now
            {
                let id = *id;
                let key = key.clone();
                table.remove(&key, id).expect("every deadline has its poll").wake();
            }
        });
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut LongPollTable<K, P>) -> T) -> T {
        let mut table = self.table.lock();
        let result = change(&mut table);
        self.count.store(table.len(), Ordering::SeqCst);
        result
    }
}

impl<K: LongPollKey, P: LongPoll> LongPollTable<K, P> {
    pub(crate) fn len(&self) -> usize {
        self.deadlines.len()
    }

    pub(crate) fn count_for_connection(&self, connection: &Connection) -> usize {
        self.by_connection.get(&connection.id()).map_or(0, BTreeMap::len)
    }

    /// Returns the long polls of a key, the oldest first.
    pub(crate) fn at(&self, key: &K) -> impl ExactSizeIterator<Item = (LongPollId, &P)> {
        self.polls.get(key).map(BTreeMap::iter).unwrap_or_default().map(|(id, (_, poll))| (*id, poll))
    }

    /// Returns the keys that have this further name.
    pub(crate) fn watching(&self, name: &ByteString) -> &[K] {
        self.watched.get(name).map_or(&[], Vec::as_slice)
    }

    fn insert(&mut self, key: K, id: LongPollId, until: Instant, poll: P) {
        self.deadlines.insert((until, id), key.clone());
        self.by_connection.entry(poll.connection().id()).or_default().insert(id, key.clone());
        match self.polls.entry(key) {
            Entry::Occupied(mut waiting) => {
                waiting.get_mut().insert(id, (until, poll));
            }
            Entry::Vacant(vacant) => {
                for name in vacant.key().watches() {
                    self.watched.entry(name).or_default().push(vacant.key().clone());
                }
                vacant.insert(BTreeMap::from([(id, (until, poll))]));
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &K, id: LongPollId) -> Option<P> {
        let waiting = self.polls.get_mut(key)?;
        let (until, poll) = waiting.remove(&id)?;
        if waiting.is_empty() {
            self.polls.remove(key);
            for name in key.watches() {
                if let Entry::Occupied(mut keys) = self.watched.entry(name) {
                    keys.get_mut().retain(|watching| watching != key);
                    if keys.get().is_empty() {
                        keys.remove();
                    }
                }
            }
        }
        self.deadlines.remove(&(until, id)).expect("every poll has its deadline");
        if let Entry::Occupied(mut connection_polls) = self.by_connection.entry(poll.connection().id()) {
            connection_polls.get_mut().remove(&id);
            if connection_polls.get().is_empty() {
                connection_polls.remove();
            }
        }
        Some(poll)
    }

    #[cfg(test)]
    pub(crate) fn has_no_entries(&self) -> bool {
        let Self { polls, watched, deadlines, by_connection, .. } = self;
        polls.is_empty() && watched.is_empty() && deadlines.is_empty() && by_connection.is_empty()
    }
}
