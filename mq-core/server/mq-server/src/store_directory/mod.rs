//! What a server keeps in its `--store` for other processes on this machine: its lock, its address, and the nodes of `mq up`.

pub(crate) mod endpoint;
pub(crate) mod nodes;

use std::io::ErrorKind;
use std::path::Path;

use mq_store::{Backend, FileBackend};

/// Returns true if another process has the store open.
pub(crate) fn is_in_use(store: &Path) -> bool {
    let lock = || FileBackend::new(store).and_then(|backend| backend.lock("lock")).map(drop);
    store.join("lock").exists() && lock().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}
