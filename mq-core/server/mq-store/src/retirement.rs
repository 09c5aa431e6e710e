//! Removes the files and directories of empty queues that nobody uses any more.
//!
//! A queue never uses an offset twice, and its last file tells a start where it continues. A *retired* queue leaves that to the
//! list of queues, which is on disk before the file goes. Its offsets do not change, so each replica decides by itself, and a
//! message may arrive at any moment.

use crate::error::DiskError;
use crate::store::Store;

impl Store {
    /// Retires the empty queues of the topics for which `is_unused` returns true.
    pub fn retire_queues(&self, is_unused: impl Fn(&str) -> bool) -> Result<(), DiskError> {
        let core = &self.0.core;
        let mut queues = core.queues.all();
        queues.retain(|queue| is_unused(&queue.topic) && queue.retire());
        if queues.is_empty() {
            return Ok(());
        }
        let saved = core.try_save_queues();
        if !matches!(saved, Ok(true)) {
            queues.iter().for_each(|queue| queue.keep_files());
            return saved.map(drop);
        }
        queues.iter().try_for_each(|queue| {
            // Prevents a sync of a queue file that is about to be removed.
            let _settling = core.checkpoint_state.lock();
            queue.remove_retired_files()
        })
    }
}
