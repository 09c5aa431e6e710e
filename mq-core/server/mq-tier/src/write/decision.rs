//! Decides which branch a node follows, what it does next, and what it may delete. Pure: the tables in `decision/`
//! list its cases.

use std::ops::Range;
use std::time::Duration;

use mq_protocol::ids::LogOffset;

use super::comparison::{Comparison, Survey};
use super::fork::ForkReason;
use super::pin::Pin;
use super::refresh::BucketState;
use crate::error::TierError;
use crate::format::object_keys::{BranchId, LogObject};
use crate::options::ArchiveRole;

/// What a node may do with the branch that it finds. Only `Writable` lets it upload or delete anything.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access {
    Writable,
    /// Either a newer branch may still prove to match the local log, or the log was restored and is not forked yet.
    ReadOnly,
    /// An object contradicts the log.
    Conflict(TierError),
    /// This newer branch has nothing in common with the log.
    Unrelated(BranchId),
    /// The bucket lacks this branch, which the node or its master has followed.
    Missing(BranchId),
}

#[derive(Debug)]
pub(super) enum BranchAction {
    Skip,
    /// Read from this branch if the search finds none to follow.
    KeepAsFallback,
    Follow,
    PinAndFollow,
}

/// The search for this log's branch, from the newest one back to the pinned one. It begins with [`Access::Writable`].
pub(super) struct BranchSearch {
    pub(super) role: ArchiveRole,
    pub(super) pin: Option<Pin>,
    /// The branch that a master of this log has followed.
    pub(super) expected: Option<BranchId>,
    pub(super) access: Access,
}

impl BranchSearch {
    pub(super) fn on_compared(&mut self, survey: &Survey, comparison: &Comparison) -> BranchAction {
        let own = survey.manifest.own;
        let (end, _) = survey.end();
        // Only a leader that has committed up to the branch's end can rule it out. Any other node may still find a
        // matching object as its log grows.
        let is_final = self.role == ArchiveRole::Leader && end <= survey.committed;
        // Trust the former master's branch without a matching object: all its uploads may predate the local log.
        let is_inherited = is_final && self.expected == Some(own.branch);
        let has_equal = comparison.last_equal.is_some_and(|equal| equal.branch == own.branch);
        let has_no_own_log = end <= own.start && (survey.floor..=survey.committed).contains(&own.start);
        let is_proven = comparison.conflict.is_none() && (is_inherited || has_equal || has_no_own_log);
        if let Some(conflict) = &comparison.conflict {
            self.restrict(Access::Conflict(conflict.clone()));
        }
        if let Some(pin) = self.pin.filter(|pin| pin.branch == own.branch) {
            let Some(restored_end) = pin.restored_end else { return BranchAction::Follow };
            // A restored log normally forks. But a restored slave may replicate from a master that continues the old
            // branch, which a matching object beyond the restored end proves.
            if is_proven && comparison.last_equal.is_some_and(|equal| equal.log.start > restored_end) {
                return BranchAction::PinAndFollow;
            }
            // The fork of a restored log resolves any conflict.
            self.access = Access::ReadOnly;
            return BranchAction::Follow;
        }
        if is_proven {
            return BranchAction::PinAndFollow;
        }
        self.restrict(if is_final { Access::Unrelated(own.branch) } else { Access::ReadOnly });
        if self.pin.is_none() && comparison.last_equal.is_some() {
            BranchAction::KeepAsFallback
        } else {
            BranchAction::Skip
        }
    }

    /// Ends a search that has found no branch to follow among the `listed` ones.
    pub(super) fn on_exhausted(&mut self, mut listed: impl Iterator<Item = BranchId>) {
        let unlisted = self.expected.filter(|expected| listed.all(|id| id != *expected));
        if let Some(missing) = self.pin.map(|pin| pin.branch).or(unlisted) {
            self.access = Access::Missing(missing);
        }
    }

    /// Sets the access, unless a conflict is already recorded. So the operator sees the conflict of the newest branch.
    fn restrict(&mut self, access: Access) {
        if matches!(self.access, Access::Writable | Access::ReadOnly) {
            self.access = access;
        }
    }
}

#[derive(Debug)]
pub(super) enum Step {
    Wait,
    /// List again at once, to verify more parts.
    Verify,
    Fork(ForkReason),
    /// Upload what is due, and delete covered tails.
    Upload,
}

/// `log` is the committed local log. Fails with the conflict or the damage that this node cannot resolve.
pub(super) fn next_step(
    state: &BucketState,
    role: ArchiveRole,
    pin: Option<Pin>,
    log: Range<LogOffset>,
) -> Result<Step, TierError> {
    if let Some(conflict) = &state.conflict {
        return if state.has_unverified { Ok(Step::Verify) } else { Err(conflict.clone()) };
    }
    if role == ArchiveRole::Follower {
        if let Some(damage) = &state.damage {
            return Err(damage.clone());
        }
        return Ok(if state.has_unverified { Step::Verify } else { Step::Wait });
    }
    // Do not fork before all parts are verified, because a fork inherits only verified parts.
    if state.has_unverified {
        return Ok(Step::Upload);
    }
    if pin.is_some_and(|pin| pin.restored_end.is_some()) {
        return Ok(Step::Fork(ForkReason::Requested));
    }
    let has_gap = state.cursor.as_ref().is_some_and(|cursor| cursor.parts_end < log.start);
    if !log.is_empty() && (state.newest.is_none() || has_gap) {
        return Ok(Step::Fork(ForkReason::Automatic));
    }
    Ok(Step::Upload)
}

/// Returns what may be deleted because verified parts hold the same bytes: the local log below the returned offset, and
/// the returned tail objects. `recent` is the range of the surveyed parts that are served to readers. It ends before a
/// part that was found damaged.
pub(super) fn redundant_copies(
    survey: &Survey,
    comparison: &Comparison,
    recent: Range<LogOffset>,
) -> (LogOffset, Vec<LogObject>) {
    assert_eq!(comparison.conflict, None, "nothing is deleted during a conflict");
    let verified = &comparison.chain[..comparison.verified];
    assert_eq!(survey.manifest.chain_length(survey.floor, verified), verified.len(), "verified parts have no hole");
    let verified_end = verified.last().map_or(recent.start, |last| last.log.end).min(recent.end);
    // The segment of the last object stays, so that a new replica has bytes to compare.
    let kept_from = comparison.last_equal.map_or(LogOffset::ZERO, |last| last.log.start);
    let covered_tails = survey.tails.iter().filter(|tail| tail.log.end <= verified_end).copied().collect();
    (survey.manifest.skip_gap(verified_end).min(kept_from), covered_tails)
}

/// `retention` is the longest one of the part's topics. A part whose log is still local does not expire.
pub(super) fn has_expired(part: &LogObject, age: Duration, retention: Duration, min_local: LogOffset) -> bool {
    age >= retention && part.log.end <= min_local
}

/// A branch of a later generation is not abandoned: it may be a fork whose manifest is still to come.
pub(super) fn is_abandoned(branch: BranchId, current: BranchId) -> bool {
    branch != current && branch.generation <= current.generation
}

#[cfg(test)]
mod tests;
