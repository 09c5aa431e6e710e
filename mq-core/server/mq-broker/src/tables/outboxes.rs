//! The outboxes that relays have served, so that a relay's absence is noticed, also after a restart of the broker. Each replica
//! has its own table.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use mq_protocol::body::{KnownOutbox, OutboxId, ProducerData};
use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::tables::config_file::{ConfigFile, ConfigSaveError};

const FILE: &str = "outboxes.json";
/// An outbox without a relay for this long counts as retired.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_OUTBOXES: usize = 10_000;
/// The SDK's ids have 32 digits.
const MAX_ID_BYTES: usize = 64;

#[derive(Default, Serialize, Deserialize)]
struct OutboxFile {
    outboxes: Vec<KnownOutbox>,
}

#[derive(Default)]
struct Outboxes {
    seen_at: BTreeMap<OutboxId, UnixMillis>,
    is_changed: bool,
}

pub(crate) struct KnownOutboxTable {
    /// The lock orders the writes of the file.
    file: Mutex<ConfigFile>,
    outboxes: Mutex<Outboxes>,
}

impl KnownOutboxTable {
    /// A damaged file does not stop the broker, because the next heartbeats restore what matters.
    pub(crate) fn open(directory: &Path) -> Self {
        let file = ConfigFile::new(directory, FILE);
        let saved = file.load::<OutboxFile>().unwrap_or_else(|error| {
            tracing::warn!(%error, "the known outboxes are lost, so a relay that is missing now is not reported");
            None
        });
        let seen_at =
            saved.unwrap_or_default().outboxes.into_iter().map(|known| (known.outbox, known.seen_at)).collect();
        Self { file: Mutex::new(file), outboxes: Mutex::new(Outboxes { seen_at, is_changed: false }) }
    }

    /// Records the outboxes of a heartbeat. A full table takes no new ones.
    pub(crate) fn note_heartbeat(&self, producers: &[ProducerData], now: UnixMillis) {
        for relay in producers.iter().filter(|producer| producer.checkback_relay) {
            let mut outboxes = self.outboxes.lock();
            for database in relay.checkback_databases.iter().filter(|id| id.len() <= MAX_ID_BYTES) {
                let id = OutboxId { group: relay.group_name.clone(), database: database.clone() };
                if outboxes.seen_at.len() < MAX_OUTBOXES || outboxes.seen_at.contains_key(&id) {
                    outboxes.seen_at.insert(id, now);
                    outboxes.is_changed = true;
                }
            }
        }
    }

    pub(crate) fn list(&self) -> Vec<KnownOutbox> {
        let outboxes = self.outboxes.lock();
        outboxes.seen_at.iter().map(|(id, at)| KnownOutbox { outbox: id.clone(), seen_at: *at }).collect()
    }

    /// Returns false if the outbox is unknown.
    pub(crate) fn remove(&self, id: &OutboxId) -> bool {
        let mut outboxes = self.outboxes.lock();
        let is_known = outboxes.seen_at.remove(id).is_some();
        outboxes.is_changed |= is_known;
        is_known
    }

    /// Drops the retired outboxes, and writes the file if the table has changed.
    pub(crate) fn save(&self, now: UnixMillis) -> Result<(), ConfigSaveError> {
        let file = self.file.lock();
        let is_changed = {
            let mut outboxes = self.outboxes.lock();
            let before = outboxes.seen_at.len();
            outboxes.seen_at.retain(|_, at| now.since(*at) < RETENTION);
            std::mem::take(&mut outboxes.is_changed) || outboxes.seen_at.len() < before
        };
        if !is_changed {
            return Ok(());
        }
        file.save(&OutboxFile { outboxes: self.list() }).inspect_err(|_| self.outboxes.lock().is_changed = true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outbox_survives_a_restart_until_it_is_retired() {
        let directory = tempfile::tempdir().expect("a directory");
        let producer = |group: &str, checkback_relay| ProducerData {
            group_name: group.to_owned(),
            checkback_databases: vec!["1".to_owned()],
            checkback_relay,
            ..ProducerData::default()
        };
        let seen_at = UnixMillis(1);
        let table = KnownOutboxTable::open(directory.path());
        table.note_heartbeat(&[producer("orders", true), producer("no-relay", false)], seen_at);
        let known = KnownOutbox { outbox: OutboxId { group: "orders".to_owned(), database: "1".to_owned() }, seen_at };
        for (age, expected) in [(RETENTION / 2, vec![known]), (RETENTION, vec![])] {
            table.save(seen_at.plus(age)).expect("saved");
            assert_eq!(KnownOutboxTable::open(directory.path()).list(), expected);
        }
    }
}
