//! Points at which a test can kill the process. They exist only with the feature `failpoints`. `mq` also needs that
//! feature of `mq-process` to arm them, and `mq-testkit/faults` enables both.
//!
//! `FAILPOINTS="store-before-flush=return(kill)"` arms one. `return(kill)` ends the process at the point.
//! `return(power-cut)` first drops every byte above the durable mark, like a power failure. The crate `fail` can count:
//! `3*off->return(kill)` skips the first three.
//!
//! | point | where |
//! |---|---|
//! | `store-after-append` | the group is written, but neither synced nor acknowledged |
//! | `store-before-flush` | the flusher is about to sync |
//! | `store-after-flush` | the group is synced and the durable mark moved, but no listener was notified |
//! | `store-torn-group` | only the first record of a group is on disk; both modes do the same |

use crate::append::AppendedRecordOffsets;
use crate::core::StoreCore;
use crate::segments::Segments;

/// A failpoint for other crates: `return` ends the process there. Does nothing without the feature.
#[inline]
pub fn failpoint(name: &str) {
    points::reach(name);
}

#[cfg(not(feature = "failpoints"))]
mod points {
    use super::{AppendedRecordOffsets, Segments, StoreCore};

    #[inline]
    pub(super) fn reach(_name: &str) {}
    pub(crate) fn hit(_name: &str, _core: &StoreCore) {}
    pub(crate) fn torn_group(_segments: &Segments, _from: u64, _end: u64, _groups: &[AppendedRecordOffsets]) {}
}

#[cfg(feature = "failpoints")]
mod points {
    use super::{AppendedRecordOffsets, Segments, StoreCore};

    enum FailpointCrashKind {
        Kill,
        PowerCut,
    }

    pub(super) fn reach(name: &str) {
        if armed(name).is_some() {
            std::process::abort();
        }
    }

    fn armed(name: &str) -> Option<FailpointCrashKind> {
        fail::fail_point!(name, |mode| Some(match mode.as_deref() {
            Some("power-cut") => FailpointCrashKind::PowerCut,
            _ => FailpointCrashKind::Kill,
        }));
        None
    }

    pub(crate) fn hit(name: &str, core: &StoreCore) {
        match armed(name) {
            None => return,
            Some(FailpointCrashKind::Kill) => {}
            Some(FailpointCrashKind::PowerCut) => core.cut_power(),
        }
        std::process::abort();
    }

    /// Called under the append lock, so that no other append follows.
    pub(crate) fn torn_group(segments: &Segments, from: u64, end: u64, groups: &[AppendedRecordOffsets]) {
        let Some(group) = groups.iter().find(|group| group.records.len() > 1) else { return };
        if armed("store-torn-group").is_some() {
            let second = group.records[1].0.0;
            segments.zero(second, end).expect("the failpoint can cut the log");
            segments.sync(from, end).expect("the failpoint can sync the log");
            std::process::abort();
        }
    }
}

pub(crate) use points::{hit, torn_group};
