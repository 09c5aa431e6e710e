//! Rejects values that a shell would read differently from Java's properties format, such as `"/data/mq"` and `~/mq`.
//!
//! Apache's broker and release 0.1.0 take them literally, so a store may be in a directory of either name. A guess could start
//! the broker on an empty store.

use std::path::Path;

use super::{ConfigError, is_secret};

/// The settings whose directory is created if it is missing.
const DATA_PATH_KEYS: [&str; 2] = ["storePathRootDir", "tieredStoreFilePath"];
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// A path for data that is probably not meant literally.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}. If an earlier start has stored data under this literal name, move it to the corrected path first")]
pub struct AmbiguousPathError(&'static str);

/// Checks a path at which a server creates its data if there is none.
pub fn check_data_path(path: &Path) -> Result<(), AmbiguousPathError> {
    find_ambiguity(&path.to_string_lossy()).map(AmbiguousPathError).map_or(Ok(()), Err)
}

pub(super) fn check_value(key: &'static str, value: &str) -> Result<(), ConfigError> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(ConfigError::Ambiguous { key, cause: "the value is not text in UTF-8" });
    }
    if DATA_PATH_KEYS.contains(&key) {
        let checked = check_data_path(Path::new(value));
        return checked.map_err(|cause| ConfigError::AmbiguousPath { key, value: value.to_owned(), cause });
    }
    let cause = if is_secret(key) { find_ambiguity_in_secret(value) } else { find_ambiguity(value) };
    cause.map_or(Ok(()), |cause| Err(ConfigError::Ambiguous { key, cause }))
}

fn find_ambiguity(value: &str) -> Option<&'static str> {
    let causes = [
        (value.starts_with(QUOTES), "quotes would be part of the value: remove them"),
        (
            value.starts_with('#') || has_trailing_comment(value),
            "a # comment would be part of the value: put it on a line of its own",
        ),
        (value.starts_with('~'), "~ is not expanded: write the full path"),
        (value.starts_with('$'), "a variable is not expanded: write its value"),
        (value.ends_with(['\r', '\n']), "a line break would be part of the value: remove it"),
    ];
    causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
}

/// A secret may begin with any character, and a password inside a JSON object may contain any.
fn find_ambiguity_in_secret(value: &str) -> Option<&'static str> {
    let is_json = value.starts_with('{') && value.ends_with('}');
    let is_quoted = value.starts_with(QUOTES) && value.ends_with(QUOTES);
    if is_quoted || (has_trailing_comment(value) && !is_json) { find_ambiguity(value) } else { None }
}

fn has_trailing_comment(value: &str) -> bool {
    value.match_indices('#').any(|(offset, _)| value[..offset].ends_with(char::is_whitespace))
}
