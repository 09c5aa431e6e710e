//! The schedulers of all groups and topics, and the journal that they share. A master reads it when it begins to lead,
//! and then applies each change as it appends it. A log is only truncated under a broker that has not led, so no change
//! outlives its record.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::Message;
use mq_store::{AppendError, AppendPriority, ReadError};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::subscription::ScheduledSubscription;
use crate::broker::Broker;
use crate::control::SchedulerRecord;
use crate::delivery::scheduler::Change;

/// About the size of an entry in a record without its error, and that of a record without entries.
const ENTRY_BYTES: u64 = 64;
const RECORD_BYTES: u64 = 512;
/// A start reads all changes since the last renewal. So one is due after this many more than it would append.
const CHANGES_PER_RENEWAL: usize = 50_000;
const CHANGES_PER_RENEWED_ENTRY: usize = 4;
/// A renewal appends so many entries at a time, because the group's receives wait for it.
const RENEWAL_STEP: usize = 256;

#[derive(Default)]
pub(crate) struct SchedulerTable {
    groups: RwLock<HashMap<ByteString, HashMap<ByteString, Arc<ScheduledSubscription>>>>,
    base: AtomicU64,
    /// The changes since `base`.
    changes: AtomicUsize,
    /// The entries of all schedulers.
    pub(super) entries: AtomicUsize,
    renewal: Mutex<()>,
    /// Notified when there is a new scheduler.
    pub(crate) created: Notify,
}

impl SchedulerTable {
    pub(crate) fn get(&self, group: &str, topic: &str) -> Option<Arc<ScheduledSubscription>> {
        self.groups.read().get(group)?.get(topic).cloned()
    }

    /// A new one is stored with its first change.
    pub(crate) fn get_or_create(&self, group: &str, topic: &str) -> Arc<ScheduledSubscription> {
        let mut groups = self.groups.write();
        let create = || {
            self.created.notify_one();
            Arc::new(ScheduledSubscription::new(group.into(), topic.into()))
        };
        groups.entry(group.into()).or_default().entry(topic.into()).or_insert_with(create).clone()
    }

    pub(super) fn remove(&self, group: &str, topic: &str) {
        let mut groups = self.groups.write();
        if let Some(topics) = groups.get_mut(group) {
            topics.remove(topic);
            if topics.is_empty() {
                groups.remove(group);
            }
        }
    }

    pub(crate) fn of_group(&self, group: &str) -> Vec<Arc<ScheduledSubscription>> {
        self.groups.read().get(group).map(|topics| topics.values().cloned().collect()).unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<Arc<ScheduledSubscription>> {
        self.groups.read().values().flat_map(HashMap::values).cloned().collect()
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.all().iter().map(|subscription| subscription.lock().scheduler.in_flight()).sum()
    }

    /// Returns about how many bytes a renewal appends.
    pub(crate) fn renewal_bytes(&self) -> u64 {
        self.entries.load(Relaxed) as u64 * ENTRY_BYTES + (self.all().len() as u64 + 1) * RECORD_BYTES
    }

    pub(crate) fn is_renewal_due(&self) -> bool {
        let changes = self.changes.load(Relaxed);
        changes > CHANGES_PER_RENEWAL
            && changes > CHANGES_PER_RENEWAL + CHANGES_PER_RENEWED_ENTRY * (self.renewal_bytes() / ENTRY_BYTES) as usize
    }
}

impl Broker {
    /// Reads the journal before this broker leads. It may wait for the disk.
    pub(in crate::broker) fn lead_schedulers(&self) -> Result<(), ReadError> {
        let (table, store) = (&self.schedulers, &self.log.store);
        let Some(base) = SchedulerRecord::committed_base(store)? else { return Ok(()) };
        table.base.store(base.0, Relaxed);
        for offset in SchedulerRecord::offsets(store, base) {
            let Some(record) = SchedulerRecord::read(store, offset)? else { continue };
            table.changes.fetch_add(record.changes.len(), Relaxed);
            if !record.changes.is_empty() {
                let subscription = table.get_or_create(&record.group, &record.topic);
                subscription.apply(self, &mut subscription.lock(), record.changes);
            }
        }
        for subscription in table.all() {
            subscription.resume(self);
        }
        Ok(())
    }

    /// Appends a record with its copies, and returns their end. The caller applies the changes.
    pub(super) fn journal(
        &self,
        group: &str,
        topic: &str,
        changes: Vec<Change>,
        copies: Vec<Message>,
    ) -> Result<(LogOffset, Vec<Change>), AppendError> {
        let base = QueueOffset(self.schedulers.base.load(Relaxed));
        let record = SchedulerRecord { copies: copies.len(), base, group: group.into(), topic: topic.into(), changes };
        let mut messages = vec![record.message(self.log.store_host, self.clock.now())];
        messages.extend(copies);
        let appended = self.log.store.append(&[messages])?;
        self.schedulers.changes.fetch_add(record.changes.len(), Relaxed);
        Ok((appended[0].end, record.changes))
    }

    /// Appends the whole state again, so that the records before it are no longer needed once it is committed. Changes
    /// go on meanwhile. Only later records name the new base, because a crash may keep just the first ones.
    pub(crate) fn renew_schedulers(&self) -> Result<(), AppendError> {
        let (table, store) = (&self.schedulers, &self.log.store);
        let _one_at_a_time = table.renewal.lock();
        store.check_reserve(AppendPriority::Control, table.renewal_bytes() as usize)?;
        let (base, replaced) = (SchedulerRecord::end(store), table.changes.load(Relaxed));
        for subscription in table.all() {
            let mut state = subscription.lock();
            let mut changes = state.scheduler.snapshot_without_entries();
            let mut last = None;
            while !state.is_closed {
                for (id, entry) in state.scheduler.entries(last).take(RENEWAL_STEP) {
                    changes.push(Change::Put(id, entry.clone()));
                    last = Some(id);
                }
                if changes.is_empty() {
                    break;
                }
                for part in super::subscription::split(std::mem::take(&mut changes)) {
                    self.journal(&subscription.group, &subscription.topic, part, Vec::new())?;
                }
                parking_lot::MutexGuard::bump(&mut state);
            }
        }
        table.base.store(base.0, Relaxed);
        table.changes.fetch_sub(replaced, Relaxed);
        self.journal("", "", Vec::new(), Vec::new()).map(drop)
    }
}
