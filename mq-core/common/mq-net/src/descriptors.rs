//! The share of the process's file descriptors that connections may take.

use rustix::process::{Resource, getrlimit};

/// The number of connections that a server accepts at once: `max`, unless that is more than `eighths` eighths of the
/// file descriptors that this process may have. The rest is for files and for connections that the process opens
/// itself.
#[must_use]
pub fn max_connections(max: usize, eighths: u64) -> usize {
    let share = getrlimit(Resource::Nofile).current.map(|all| all / 8 * eighths);
    share.and_then(|share| usize::try_from(share).ok()).map_or(max, |share| share.min(max))
}
