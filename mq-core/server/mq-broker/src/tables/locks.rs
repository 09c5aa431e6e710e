//! Queue locks for orderly consumption: one client of a group at a time may consume a queue. `now` is the broker's
//! uptime, so changes of the clock do not affect locks.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_protocol::body::MessageQueue;
use parking_lot::Mutex;

/// A lock expires after this time. Clients renew every 20 s.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct QueueLocks {
    groups: Mutex<HashMap<String, HashMap<MessageQueue, QueueLock>>>,
    /// True if a queue has got another owner, or none. A renewal is no change.
    changed: AtomicBool,
}

/// The locked queues of each group, with their clients.
pub(crate) type LockOwners = BTreeMap<String, Vec<(MessageQueue, String)>>;

struct QueueLock {
    client: String,
    renewed: Duration,
}

impl QueueLock {
    fn is_live(&self, now: Duration) -> bool {
        now.saturating_sub(self.renewed) <= LOCK_TIMEOUT
    }
}

impl QueueLocks {
    /// Locks or renews queues. Returns those that the client holds now.
    pub(crate) fn lock(
        &self,
        group: &str,
        client: &str,
        queues: Vec<MessageQueue>,
        now: Duration,
    ) -> Vec<MessageQueue> {
        let mut groups = self.groups.lock();
        let locks = groups.entry(group.to_owned()).or_default();
        let free =
            |queue: &MessageQueue| locks.get(queue).is_none_or(|lock| lock.client == client || !lock.is_live(now));
        let granted: Vec<_> = queues.into_iter().filter(free).collect();
        for queue in &granted {
            let former = locks.insert(queue.clone(), QueueLock { client: client.to_owned(), renewed: now });
            self.note(former.is_none_or(|former| former.client != client));
        }
        granted
    }

    /// Unlocks the queues that this client holds.
    pub(crate) fn unlock(&self, group: &str, client: &str, queues: &[MessageQueue]) {
        let mut groups = self.groups.lock();
        let Some(locks) = groups.get_mut(group) else { return };
        for queue in queues {
            if locks.get(queue).is_some_and(|lock| lock.client == client) {
                self.note(locks.remove(queue).is_some());
            }
        }
    }

    /// Unlocks everything that a client holds in a group when it leaves. A broken connection does not do this: the
    /// client may reconnect before its locks expire, while it still handles a batch.
    pub(crate) fn leave(&self, group: &str, client: &str) {
        if let Some(locks) = self.groups.lock().get_mut(group) {
            self.note(locks.extract_if(|_, lock| lock.client == client).count() > 0);
        }
    }

    /// Returns true if the group consumes in order now. Then its failed messages become dead letters, because a retry
    /// would break the order.
    pub(crate) fn holds_any(&self, group: &str, now: Duration) -> bool {
        self.holds(group, now, |_| true)
    }

    pub(crate) fn holds_in(&self, group: &str, topic: &str, now: Duration) -> bool {
        self.holds(group, now, |queue| queue.topic == topic)
    }

    fn holds(&self, group: &str, now: Duration, is_wanted: impl Fn(&MessageQueue) -> bool) -> bool {
        let is_held = |(queue, lock): (&MessageQueue, &QueueLock)| is_wanted(queue) && lock.is_live(now);
        self.groups.lock().get(group).is_some_and(|locks| locks.iter().any(is_held))
    }

    pub(crate) fn expire(&self, now: Duration) {
        self.groups.lock().retain(|_, locks| {
            self.note(locks.extract_if(|_, lock| !lock.is_live(now)).count() > 0);
            !locks.is_empty()
        });
    }

    fn note(&self, is_changed: bool) {
        self.changed.fetch_or(is_changed, Ordering::AcqRel);
    }

    /// Returns true if the owners have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.changed.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn owners(&self) -> LockOwners {
        let of_group = |locks: &HashMap<MessageQueue, QueueLock>| {
            let mut owners: Vec<_> = locks.iter().map(|(queue, lock)| (queue.clone(), lock.client.clone())).collect();
            owners.sort();
            owners
        };
        self.groups.lock().iter().map(|(group, locks)| (group.clone(), of_group(locks))).collect()
    }

    /// Takes a master's locks on its slave. They do not expire there, because renewals are not copied.
    pub(crate) fn copy(&self, owners: LockOwners) {
        let lock = |(queue, client)| (queue, QueueLock { client, renewed: Duration::MAX });
        *self.groups.lock() =
            owners.into_iter().map(|(group, owners)| (group, owners.into_iter().map(lock).collect())).collect();
    }

    /// Restarts the timeout of all locks, because their owners may have renewed them at the last master just now.
    pub(crate) fn renew_all(&self, now: Duration) {
        self.groups.lock().values_mut().flat_map(HashMap::values_mut).for_each(|lock| lock.renewed = now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(queue_id: u32) -> MessageQueue {
        MessageQueue { topic: "t".into(), broker_name: "b".into(), queue_id }
    }

    const NONE: [u32; 0] = [];

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn queue_lock_is_exclusive_until_released_or_expired() {
        let locks = QueueLocks::default();
        let take = |group, client, queues: &[u32], at| -> Vec<u32> {
            let queues = queues.iter().copied().map(queue).collect();
            locks.lock(group, client, queues, seconds(at)).iter().map(|queue| queue.queue_id).collect()
        };
        assert_eq!(take("g", "one", &[0, 1], 0), [0, 1]);
        assert_eq!(take("g", "two", &[1, 2], 1), [2]);
        assert_eq!(take("g", "one", &[0, 1], 2), [0, 1], "re-entrant, and renewed");
        assert_eq!(take("other group", "two", &[0], 2), [0]);
        locks.unlock("g", "two", &[queue(0)]);
        assert_eq!(take("g", "two", &[0], 3), NONE, "not the owner's to free");
        locks.unlock("g", "one", &[queue(0)]);
        assert_eq!(take("g", "two", &[0], 3), [0]);
        locks.leave("g", "two");
        locks.leave("other group", "nobody");
        assert_eq!(take("g", "three", &[0, 1, 2], 3), [0, 2], "all of the one that left, none of the others'");
        assert_eq!(take("other group", "three", &[0], 3), NONE);
        locks.leave("g", "three");
        assert_eq!(take("g", "two", &[1], 62), NONE, "sixty seconds after its renewal it lives");
        assert_eq!(take("g", "two", &[1], 63), [1]);
    }

    #[test]
    fn group_holds_no_lock_when_all_have_expired() {
        let locks = QueueLocks::default();
        assert!(!locks.holds_any("g", seconds(0)));
        locks.lock("g", "one", vec![queue(0)], seconds(0));
        assert!(locks.holds_any("g", seconds(60)));
        assert!(!locks.holds_any("g", seconds(61)));
        locks.expire(seconds(61));
        assert!(locks.groups.lock().is_empty());
    }
}
