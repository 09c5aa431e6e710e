//! The offsets of broadcast consumers. Each consumer reads all messages and keeps its own offsets, in a file if it
//! wants to.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mq_protocol::body::MessageQueue;
use mq_protocol::ids::QueueOffset;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::ClientError;

#[derive(Default)]
pub(super) struct LocalOffsets {
    file: Option<PathBuf>,
    offsets: Mutex<BTreeMap<MessageQueue, QueueOffset>>,
    /// Held during a save, because both the rebalance and the commit task save.
    saving: Mutex<()>,
}

#[derive(Serialize, Deserialize)]
struct LocalOffsetEntry {
    queue: MessageQueue,
    offset: QueueOffset,
}

impl LocalOffsets {
    /// Opens the file and reads the offsets. A missing file has none. If neither the file nor its `.bak` can be read,
    /// this is an error, because the consumer would otherwise read everything again.
    pub(super) fn open(file: Option<PathBuf>) -> Result<Self, ClientError> {
        let Some(path) = file else { return Ok(Self::default()) };
        let failed = |reason: String| ClientError::LocalOffsets { path: path.display().to_string(), reason };
        let parse = |bytes: &[u8]| serde_json::from_slice(bytes).map_err(|error| error.to_string());
        let found = mq_files::read_table(&path, parse).map_err(|error| failed(error.to_string()))?;
        let rows: Vec<LocalOffsetEntry> = found.map(|found| found.table).unwrap_or_default();
        let offsets = rows.into_iter().map(|row| (row.queue, row.offset)).collect();
        Ok(Self { file: Some(path), offsets: Mutex::new(offsets), saving: Mutex::default() })
    }

    pub(super) fn get(&self, queue: &MessageQueue) -> Option<QueueOffset> {
        self.offsets.lock().get(queue).copied()
    }

    pub(super) fn set(&self, queue: &MessageQueue, offset: QueueOffset) {
        self.offsets.lock().insert(queue.clone(), offset);
    }

    /// Saves the offsets and waits for the disk. After a crash there is either the old file or the new one.
    pub(super) fn save(&self) -> Result<(), ClientError> {
        let Some(path) = &self.file else { return Ok(()) };
        let _saving = self.saving.lock();
        let rows: Vec<LocalOffsetEntry> = self
            .offsets
            .lock()
            .iter()
            .map(|(queue, offset)| LocalOffsetEntry { queue: queue.clone(), offset: *offset })
            .collect();
        let failed = |reason: String| ClientError::LocalOffsets { path: path.display().to_string(), reason };
        let text = serde_json::to_vec_pretty(&rows).map_err(|error| failed(error.to_string()))?;
        mq_files::replace_table(path, &text).map_err(|error| failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_survive_in_their_file_and_damage_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("offsets.json");
        let queue = MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id: 1 };
        let offsets = LocalOffsets::open(Some(path.clone())).expect("missing is empty");
        assert_eq!(offsets.get(&queue), None);
        offsets.set(&queue, QueueOffset(7));
        offsets.save().expect("writable");
        assert_eq!(LocalOffsets::open(Some(path.clone())).expect("readable").get(&queue), Some(QueueOffset(7)));
        std::fs::write(&path, "{").expect("writable");
        assert_eq!(LocalOffsets::open(Some(path.clone())).expect("its .bak").get(&queue), Some(QueueOffset(7)));
        std::fs::write(mq_files::backup_of(&path), "{").expect("writable");
        assert!(matches!(LocalOffsets::open(Some(path)), Err(ClientError::LocalOffsets { .. })));
    }
}
