//! Takes the rights to a store and to a directory archive away from the machine's other accounts.
//!
//! A directory that also holds other things, such as a home directory or `/tmp`, keeps its mode. The broker restricts
//! only its own entries there.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use mq_tier::BucketLocation;
use tracing::{debug, warn};

use crate::config::BrokerConfig;

const GROUP_AND_OTHERS: u32 = 0o077;
/// This bit marks a directory that is meant for several accounts, even while it is empty.
const STICKY: u32 = 0o1000;
/// What a broker keeps at the top of its store.
const STORE_ENTRIES: [&str; 12] = [
    "abort",
    "checkback",
    "checkpoint",
    "commitlog",
    "config",
    "consumequeue",
    "endpoint.json",
    "index",
    "lock",
    "restore-unfinished",
    "timerlog",
    "timerwheel",
];

/// A failure is only logged, because a mounted volume may belong to another account, or have no modes.
pub(super) fn make_store_private(root: &Path) {
    // An entry may be a link to another disk, which the mode of the root does not protect.
    for name in STORE_ENTRIES {
        restrict_or_warn(&root.join(name));
    }
    if let Err(error) = is_dedicated(root).and_then(|is_dedicated| if is_dedicated { restrict(root) } else { Ok(()) }) {
        debug!(store = %root.display(), %error, "the store's directory keeps its mode");
    }
}

/// Restricts this broker's part of a directory archive. Other brokers may have their parts beside it.
pub(super) fn make_archive_private(config: &BrokerConfig) {
    if config.tier.is_enabled()
        && let Some(BucketLocation::Directory(archive)) = config.tier.bucket_settings.location()
    {
        restrict_or_warn(&archive.join(&config.cluster_name).join(&config.broker_name));
    }
}

/// Control records have the users' signing keys, so the log is private before its first byte, under any umask.
pub(super) fn make_log_private(config: &BrokerConfig) {
    let directory = config.store_root.join("commitlog");
    if let Err(error) = fs::create_dir_all(&directory).and_then(|()| restrict(&directory)) {
        warn!(%error, "other users of this machine may be able to read signing keys; run `chmod 700 {}`", directory.display());
    }
}

/// Returns true if the directory holds nothing but a store.
fn is_dedicated(root: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(root)? {
        let name = entry?.file_name();
        if !name.to_str().is_some_and(|name| STORE_ENTRIES.contains(&name)) {
            return Ok(false);
        }
    }
    Ok(fs::metadata(root)?.permissions().mode() & STICKY == 0)
}

fn restrict_or_warn(path: &Path) {
    if let Err(error) = restrict(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(%error, "other users of this machine may be able to read messages; run `chmod go= {}`", path.display());
    }
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
}
