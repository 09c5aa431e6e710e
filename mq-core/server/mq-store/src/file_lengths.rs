//! Finds the file lengths of an existing store. The run that created the store chose them. The configured lengths apply
//! only where there are no files yet. It looks at file names, lengths and free room, and reads no contents.
//!
//! A file that lost its end, or was incomplete when the power failed, must not decide the length. So a length counts
//! only if another file follows, or if the file ends with unused room.

use std::collections::BTreeMap;
use std::io;

use crate::backend::{self, Backend, File};
use crate::error::{DiskError, IoResultPathExt};
use crate::options::{QUEUE_ENTRY_BYTES, StoreOptions};
use crate::{queue, segments};

/// How many files of one kind are checked. All have the same length, so a few suffice.
const MAX_SAMPLED_FILES: usize = 64;
/// Unused room at the end of a complete log segment. A truncated segment ends with bytes of a message.
const LOG_ROOM_BYTES: u64 = 512;

/// The options, with the file lengths that the store already has.
pub(crate) fn detect(backend: &dyn Backend, options: &StoreOptions) -> Result<StoreOptions, DiskError> {
    let log = ("mappedFileSizeCommitLog", options.segment_bytes);
    let segment_bytes = in_directory(backend, segments::DIRECTORY, LOG_ROOM_BYTES, log)?;
    let queues = queue_files(backend).at_path(backend, queue::DIRECTORY)?;
    let queue_file_bytes = options.queue_file_entries * QUEUE_ENTRY_BYTES;
    let queue_file_entries =
        existing_length("mappedFileSizeConsumeQueue", queue_file_bytes, &queues) / QUEUE_ENTRY_BYTES;
    Ok(StoreOptions { segment_bytes, queue_file_entries, ..options.clone() })
}

/// The length of the log's files, for a caller after [`detect`]. It does not warn again.
pub(crate) fn detect_segment_bytes(backend: &dyn Backend, configured: u64) -> Result<u64, DiskError> {
    let lengths =
        complete_lengths(backend, segments::DIRECTORY, LOG_ROOM_BYTES).at_path(backend, segments::DIRECTORY)?;
    Ok(most_frequent(configured, &lengths))
}

/// The file length in one directory, or the `configured` value of `key` if there are no files. A file that is not full
/// has at least `room_bytes` of unused room at its end.
pub(crate) fn in_directory(
    backend: &dyn Backend,
    directory: &str,
    room_bytes: u64,
    (key, configured): (&str, u64),
) -> Result<u64, DiskError> {
    Ok(existing_length(key, configured, &complete_lengths(backend, directory, room_bytes).at_path(backend, directory)?))
}

fn queue_files(backend: &dyn Backend) -> io::Result<Vec<u64>> {
    let mut files = Vec::new();
    for topic in backend.list(queue::DIRECTORY)?.into_iter().filter(|entry| entry.is_directory) {
        for queue in backend.list(&format!("{}/{}", queue::DIRECTORY, topic.name))? {
            if files.len() >= MAX_SAMPLED_FILES {
                return Ok(files);
            }
            files.extend(complete_lengths(
                backend,
                &format!("{}/{}/{}", queue::DIRECTORY, topic.name, queue.name),
                QUEUE_ENTRY_BYTES,
            )?);
        }
    }
    files.retain(|bytes: &u64| bytes.is_multiple_of(QUEUE_ENTRY_BYTES));
    Ok(files)
}

/// The lengths of the complete, non-empty files of a directory.
fn complete_lengths(backend: &dyn Backend, directory: &str, room_bytes: u64) -> io::Result<Vec<u64>> {
    let bases = backend::list_bases(backend, directory)?;
    let mut files = Vec::new();
    for (index, base) in bases.iter().copied().enumerate().take(MAX_SAMPLED_FILES) {
        let file = backend.open(&format!("{directory}/{}", backend::offset_name(base)))?;
        let bytes = file.bytes()?;
        let is_followed = bases.get(index + 1) == Some(&(base + bytes));
        let is_whole = bytes > room_bytes
            && base.is_multiple_of(bytes)
            && (is_followed || is_blank(&*file, bytes - room_bytes, room_bytes)?)
            && !is_blank(&*file, 0, room_bytes)?;
        if is_whole {
            files.push(bytes);
        }
    }
    Ok(files)
}

fn is_blank(file: &dyn File, at: u64, bytes: u64) -> io::Result<bool> {
    let mut found = vec![0; bytes as usize];
    file.read_at(at, &mut found)?;
    Ok(found.iter().all(|byte| *byte == 0))
}

/// The length of the existing files. Warns if it differs from the `configured` one.
fn existing_length(key: &str, configured: u64, lengths: &[u64]) -> u64 {
    let found = most_frequent(configured, lengths);
    if found != configured {
        tracing::warn!(
            "the files of this store have {found} bytes, so {key}={configured} has no effect; set {key}={found}, which \
             Apache RocketMQ needs to open the store"
        );
    }
    found
}

/// The most frequent length. On a tie the configured one wins, then the longer one.
fn most_frequent(configured: u64, lengths: &[u64]) -> u64 {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    lengths.iter().for_each(|bytes| *counts.entry(*bytes).or_default() += 1);
    let rank = |(bytes, count): &(u64, usize)| (*count, *bytes == configured, *bytes);
    counts.into_iter().max_by_key(rank).map_or(configured, |(bytes, _)| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_files_decide_and_the_configuration_where_there_are_none() {
        for (lengths, expected) in [
            (&[][..], 600),
            (&[300], 300),
            (&[300, 600], 600),
            (&[300, 900], 900),
            (&[300, 300, 600], 300),
            (&[900, 900, 900], 900),
        ] {
            assert_eq!(most_frequent(600, lengths), expected, "{lengths:?}");
        }
    }
}
