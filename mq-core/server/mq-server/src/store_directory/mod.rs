//! What a server keeps in its `--store` for other processes on this machine: its lock, its address, and the nodes of `mq up`.

pub(crate) mod endpoint;
pub(crate) mod nodes;

use std::io::ErrorKind;
use std::path::Path;

use mq_store::{Backend, FileBackend};
use rustix::fs::Mode;

/// Makes all that this process and its children create from now on private to its owner. A umask also reaches the files
/// that libraries create, such as a SQLite database and the objects of a directory archive.
pub(crate) fn make_new_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Returns true if another process has the store open.
pub(crate) fn is_in_use(store: &Path) -> bool {
    let lock = || FileBackend::new(store).and_then(|backend| backend.lock("lock")).map(drop);
    store.join("lock").exists() && lock().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}
