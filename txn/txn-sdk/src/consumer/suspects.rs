//! Remembers the messages whose transaction lost its connection, because one of them may crash the database. The outage
//! that follows postpones them, so this list outlives a delivery. It is kept only in memory.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use mq_client::ReceivedMessage;
use parking_lot::Mutex;

/// Limits the map, because an entry is never removed if another consumer takes over the message's queue. A full map is
/// cleared, which only restarts the counts.
const MAX_SUSPECTS: usize = 100_000;

/// The number of connections that each suspect has lost while it was alone in its transaction.
#[derive(Default)]
pub(super) struct SuspectMessages(Mutex<HashMap<u64, u32>>);

impl SuspectMessages {
    pub(super) fn record_lost_connection(&self, batch: &[&ReceivedMessage]) {
        let mut counts = self.0.lock();
        if counts.len() >= MAX_SUSPECTS {
            counts.clear();
        }
        for message in batch {
            *counts.entry(key(message)).or_default() += u32::from(batch.len() == 1);
        }
    }

    /// Returns `None` if the message is no suspect.
    pub(super) fn lost_connections(&self, message: &ReceivedMessage) -> Option<u32> {
        self.0.lock().get(&key(message)).copied()
    }

    pub(super) fn remove(&self, message: &ReceivedMessage) {
        self.0.lock().remove(&key(message));
    }
}

/// Clients reuse ids, so the position is part of the key.
fn key(message: &ReceivedMessage) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&*message.message_id, message.log_offset.0).hash(&mut hasher);
    hasher.finish()
}
