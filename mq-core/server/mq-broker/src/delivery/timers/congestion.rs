//! Limits the messages of one timer slot (`timerCongestNumEachSlot`). Sends to a full slot are rejected.
//!
//! The driver reports what it has linked. Stored messages that are not linked yet do not count, so a slot may exceed
//! the limit a little.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use mq_protocol::ids::UnixMillis;
use parking_lot::RwLock;

use super::TimerRejection;

pub(crate) struct TimerSlotLimiter {
    limit: AtomicU64,
    /// The number of full slots. It is usually zero, and then sends skip the lookup.
    count: AtomicUsize,
    full: RwLock<HashMap<UnixMillis, u64>>,
}

impl TimerSlotLimiter {
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit: AtomicU64::new(limit), count: AtomicUsize::new(0), full: RwLock::default() }
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Sets the limit, which the driver applies from its next turn on.
    pub(crate) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Relaxed);
    }

    /// Rejects a message for a full slot.
    pub(crate) fn admit(&self, slot: UnixMillis) -> Result<(), TimerRejection> {
        if self.count.load(Relaxed) == 0 {
            return Ok(());
        }
        match self.full.read().get(&slot) {
            Some(messages) => Err(TimerRejection::SlotFull { messages: *messages, limit: self.limit() }),
            None => Ok(()),
        }
    }

    /// Reports the number of messages in a slot.
    pub(super) fn set_count(&self, slot: UnixMillis, messages: u64) {
        if messages < self.limit() && self.count.load(Relaxed) == 0 {
            return;
        }
        let mut full = self.full.write();
        if messages >= self.limit() {
            full.insert(slot, messages);
        } else {
            full.remove(&slot);
        }
        self.count.store(full.len(), Relaxed);
    }

    pub(super) fn forget_all(&self) {
        self.full.write().clear();
        self.count.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_slot_rejects_messages_until_it_has_room() {
        let congestion = TimerSlotLimiter::new(3);
        let slot = UnixMillis(5000);
        let other = UnixMillis(6000);
        for (messages, free) in [(2, true), (3, false), (7, false), (2, true), (3, false), (0, true)] {
            congestion.set_count(slot, messages);
            let rejection = TimerRejection::SlotFull { messages, limit: 3 };
            assert_eq!(congestion.admit(slot), if free { Ok(()) } else { Err(rejection) }, "{messages}");
            assert_eq!(congestion.admit(other), Ok(()));
        }
    }
}
