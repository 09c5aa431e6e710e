//! The empty file by which a master remembers over a restart that a slave has been connected.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_store::Backend;
use mq_store::backend::{open_if_exists, replace_file};
use tokio::task::spawn_blocking;
use tracing::warn;

const PATH: &str = "checkback/replica/slave-seen";

pub struct SlaveMarkerFile {
    backend: Arc<dyn Backend>,
    exists: AtomicBool,
}

impl SlaveMarkerFile {
    /// Looks for the file in a store's directory.
    pub fn open(backend: Arc<dyn Backend>) -> io::Result<Self> {
        let exists = AtomicBool::new(open_if_exists(&*backend, PATH)?.is_some());
        Ok(Self { backend, exists })
    }

    pub(crate) fn exists(&self) -> bool {
        self.exists.load(Ordering::Relaxed)
    }

    /// Creates the file durably. A failure is only logged, because a master with a full disk must still serve its slaves.
    pub(crate) async fn create(&self) {
        if self.exists.swap(true, Ordering::Relaxed) {
            return;
        }
        let backend = self.backend.clone();
        let created = spawn_blocking(move || replace_file(&*backend, PATH, &[]).map(drop)).await;
        if let Err(error) = created.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            self.exists.store(false, Ordering::Relaxed);
            warn!(%error, "cannot write {PATH}; set inSyncReplicas=2, or a restarted master acknowledges single copies");
        }
    }
}
