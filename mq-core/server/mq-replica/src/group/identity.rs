//! The file that makes a store directory a replica: its group, its token, and the epochs of its log.

use std::io;
use std::sync::Arc;

use mq_protocol::group::EpochStart;
use mq_protocol::ids::{DirectoryToken, Epoch, LogOffset};
use mq_protocol::random::random_u64;
use mq_store::Backend;
use mq_store::backend::{open_if_exists, replace_file};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::EpochTable;

const PATH: &str = "checkback/replica/identity.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreIdentity {
    /// The broker name.
    pub group: String,
    pub token: DirectoryToken,
    /// True from `mq cluster init` until this replica has committed its first record.
    pub bootstrap: bool,
    pub epochs: EpochTable,
}

impl StoreIdentity {
    /// Returns the identity of an empty directory that joins a group.
    #[must_use]
    pub fn joining(group: &str) -> Self {
        let token = DirectoryToken(random_u64());
        Self { group: group.to_owned(), token, bootstrap: false, epochs: EpochTable::default() }
    }

    /// Returns the identity of a directory that begins a group. `former` is the one that it has, if it was a replica
    /// before.
    #[must_use]
    pub fn bootstrapping(group: &str, former: Option<Self>) -> Self {
        let mut identity = former.unwrap_or_else(|| Self::joining(group));
        if identity.epochs.all().is_empty() {
            identity.epochs.open(EpochStart { epoch: Epoch(0), start: LogOffset::ZERO, nonce: random_u64() });
        }
        Self { bootstrap: true, ..identity }
    }

    /// Returns `None` for a directory that is no replica.
    pub fn read(backend: &dyn Backend) -> io::Result<Option<Self>> {
        let Some(file) = open_if_exists(backend, PATH)? else { return Ok(None) };
        let mut bytes = vec![0; usize::try_from(file.bytes()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes)?;
        serde_json::from_slice(&bytes).map(Some).map_err(|error| io::Error::other(format!("{PATH}: {error}")))
    }

    /// Returns once the identity is on disk.
    pub fn write(&self, backend: &dyn Backend) -> io::Result<()> {
        replace_file(backend, PATH, &serde_json::to_vec_pretty(self)?).map(drop)
    }

    pub fn remove(backend: &dyn Backend) -> io::Result<()> {
        backend.remove(PATH)
    }
}

/// The identity of a running replica.
pub(super) struct IdentityFile {
    backend: Arc<dyn Backend>,
    saved: Mutex<StoreIdentity>,
    /// Held during a write, so that readers need not wait for the disk.
    writing: Mutex<()>,
}

impl IdentityFile {
    pub(super) fn new(backend: Arc<dyn Backend>, saved: StoreIdentity) -> Self {
        Self { backend, saved: Mutex::new(saved), writing: Mutex::default() }
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&StoreIdentity) -> R) -> R {
        read(&self.saved.lock())
    }

    /// Returns once the change is on disk.
    pub(super) fn change(&self, change: impl FnOnce(&mut StoreIdentity)) -> io::Result<()> {
        let _turn = self.writing.lock();
        let mut changed = self.read(StoreIdentity::clone);
        change(&mut changed);
        if self.read(|saved| *saved != changed) {
            changed.write(&*self.backend)?;
            *self.saved.lock() = changed;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_differ_when_fastrand_has_the_same_seed() {
        let [first, second] = [(); 2].map(|()| {
            fastrand::seed(7);
            StoreIdentity::bootstrapping("broker-a", None)
        });
        assert_ne!(first.token, second.token);
        assert_ne!(first.epochs, second.epochs);
    }
}
