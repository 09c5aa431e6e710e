//! Checks the small files beside the log: the durable mark, Apache's checkpoint, and the checksums of files that are
//! replaced whole.

use super::{RepairAdvice, Severity, VerifyFinding, VerifyReport};
use crate::backend::Backend;
use crate::checkpoint::{CHECKPOINT, CHECKPOINT_BYTES, DurableMarkValidity, LastShutdownState, MARK};
use crate::error::{DiskError, IoResultPathExt};
use crate::queue::{QUEUE_LIST, SavedQueueList};

pub(super) fn check(
    backend: &dyn Backend,
    last_run: &LastShutdownState,
    report: &mut VerifyReport,
) -> Result<(), DiskError> {
    let finding = |severity, path: &str, bytes, what: &str, advice| VerifyFinding {
        severity,
        path: backend.locate(path),
        bytes: Some(bytes),
        what: what.to_owned(),
        affects: Vec::new(),
        advice,
    };
    if let Some(file) = crate::backend::open_if_exists(backend, CHECKPOINT).at_path(backend, CHECKPOINT)? {
        let bytes = file.bytes().at_path(backend, CHECKPOINT)?;
        if bytes != CHECKPOINT_BYTES {
            let what = format!("it has {bytes} bytes instead of {CHECKPOINT_BYTES}");
            report.add(finding(Severity::Derived, CHECKPOINT, 0..bytes, &what, RepairAdvice::StartOrRebuild));
        }
    }
    if SavedQueueList::load(backend)? == SavedQueueList::Unreadable {
        let what = "its checksum does not match, so the offsets of deleted topics are lost once their deletion has left the log";
        report.add(VerifyFinding {
            bytes: None,
            ..finding(Severity::Derived, QUEUE_LIST, 0..0, what, RepairAdvice::Start)
        });
    }
    match last_run.mark {
        DurableMarkValidity::Missing | DurableMarkValidity::Trusted => {}
        DurableMarkValidity::Unreadable => {
            report.add(finding(Severity::Derived, MARK, 0..68, "its checksum does not match", RepairAdvice::Start));
        }
        DurableMarkValidity::OtherCheckpoint => {
            let what = "this store did not write its last version";
            report.add(finding(Severity::Doubt, CHECKPOINT, 0..40, what, RepairAdvice::StartOrRebuild));
        }
        DurableMarkValidity::OtherAbort => {
            let what = "another process used this directory after this store";
            report.add(finding(Severity::Doubt, "abort", 0..20, what, RepairAdvice::Start));
        }
    }
    Ok(())
}
