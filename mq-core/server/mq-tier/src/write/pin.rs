//! The file that says which branch a node follows. It cannot be derived once the log has moved past the bucket.

use std::io;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::Backend;
use mq_store::backend::{open_if_exists, replace_file};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::TierError;
use crate::format::object_keys::BranchId;

const PATH: &str = "checkback/tier/state.json";
const MAX_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Pin {
    pub(crate) branch: BranchId,
    /// The log was restored from this branch up to here, so the first leader forks it.
    pub(crate) restored_end: Option<LogOffset>,
}

impl Pin {
    pub(crate) fn exists(backend: &dyn Backend) -> io::Result<bool> {
        Ok(open_if_exists(backend, PATH)?.is_some())
    }

    fn read(backend: &dyn Backend) -> io::Result<Option<Self>> {
        let Some(file) = open_if_exists(backend, PATH)? else { return Ok(None) };
        let mut json = vec![0; file.bytes()?.min(MAX_BYTES) as usize];
        file.read_at(0, &mut json)?;
        Ok(Some(serde_json::from_slice(&json)?))
    }

    pub(crate) fn write(self, backend: &dyn Backend) -> Result<(), TierError> {
        let json = serde_json::to_vec(&self).expect("a pin has a text and a number");
        let written = replace_file(backend, PATH, &json);
        written.map(drop).map_err(|error| TierError::Local(format!("{}: {error}", backend.locate(PATH))))
    }
}

pub(crate) struct PinFile {
    backend: Arc<dyn Backend>,
    pin: Mutex<Option<Pin>>,
    /// A write goes on when its step is cancelled, so the next one waits for it.
    writing: Mutex<()>,
}

impl PinFile {
    pub(crate) fn open(backend: Arc<dyn Backend>) -> Result<Self, TierError> {
        let unreadable = |error| {
            let path = backend.locate(PATH);
            TierError::Local(format!("{path}: {error} (without this file, the broker finds its branch by its log)"))
        };
        let pin = Mutex::new(Pin::read(&*backend).map_err(unreadable)?);
        Ok(Self { backend, pin, writing: Mutex::new(()) })
    }

    pub(crate) fn get(&self) -> Option<Pin> {
        *self.pin.lock()
    }

    /// Waits for the disk.
    pub(crate) fn set(&self, branch: BranchId) -> Result<(), TierError> {
        let _writing = self.writing.lock();
        let pin = Pin { branch, restored_end: None };
        pin.write(&*self.backend)?;
        *self.pin.lock() = Some(pin);
        Ok(())
    }
}
