//! Corrects the log by its checksums, which identify a single wrong byte of a range and its original value.

use std::sync::Arc;

use super::repair::{DamagedRange, damaged_ranges};
use crate::backend::{self, Backend};
use crate::checksums::wrong_byte;
use crate::error::{DiskError, IoResultPathExt};
use crate::segments::{self, path_of};

/// Returns the number of corrected bytes. The checksums have to belong to this log. It fails at a range that cannot be
/// read.
pub(super) fn correct_log(backend: &Arc<dyn Backend>, segment_bytes: u64) -> Result<u64, DiskError> {
    let mut corrected = 0;
    for base in backend::list_bases(&**backend, segments::DIRECTORY).at_path(&**backend, segments::DIRECTORY)? {
        let path = path_of(base);
        let file = backend.open(&path).at_path(&**backend, &path)?;
        let before = corrected;
        for DamagedRange { log, crc } in damaged_ranges(&**backend, base, segment_bytes)? {
            let within = log.start - base;
            let mut bytes = vec![0; (log.end - log.start) as usize];
            file.read_at(within, &mut bytes).at_path(&**backend, &path)?;
            if let Some(wrong) = wrong_byte(bytes.len(), crc32fast::hash(&bytes), crc) {
                let right = bytes[wrong.index] ^ wrong.bits;
                file.write_at(within + wrong.index as u64, &[right]).at_path(&**backend, &path)?;
                corrected += 1;
            }
        }
        if corrected > before {
            file.sync().at_path(&**backend, &path)?;
        }
    }
    Ok(corrected)
}
