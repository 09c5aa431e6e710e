//! The reserve: the end of the last log file, once the disk has no room for another one. That space is allocated
//! already, so other programs cannot take it. It is kept for the records that finish accepted work, such as verdicts
//! and acknowledgements.

use std::sync::atomic::Ordering;

use mq_protocol::ids::LogOffset;
use mq_protocol::record::Message;

use crate::append::AppendedRecordOffsets;
use crate::error::AppendError;
use crate::store::Store;

/// Appends that have to leave a part of the reserve. [`Store::append`] itself may use all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendPriority {
    /// New messages leave a quarter of the file. The next file is created when half is used, so a master with a full
    /// disk has time to hand over before it rejects them.
    Send,
    /// Copies of accepted messages, such as delayed messages and retries, leave an eighth of the file.
    Delivery,
    /// Deliveries that have to be made before a due file can be deleted leave a 64th, because that deletion makes room.
    OverdueDelivery,
    /// The broker's own records leave nothing. A check tells whether several appends fit together.
    Control,
}

impl AppendPriority {
    fn reserved_bytes(self, segment_bytes: u64) -> u64 {
        match self {
            Self::Send => segment_bytes / 4,
            Self::Delivery => segment_bytes / 8,
            Self::OverdueDelivery => segment_bytes / 64,
            Self::Control => 0,
        }
    }
}

impl Store {
    /// Checks that `bytes` more bytes of this kind leave their part of the reserve. It takes no lock, so concurrent
    /// appends may exceed the limit by one batch each.
    ///
    /// # Errors
    /// [`AppendError::ReserveReached`] or [`AppendError::ReplicasFull`] until there is room for the next file.
    pub fn check_reserve(&self, kind: AppendPriority, bytes: usize) -> Result<(), AppendError> {
        let core = &self.0.core;
        if self.end().0 + bytes as u64 + kind.reserved_bytes(self.segment_bytes()) <= core.segments.limit() {
            return Ok(());
        }
        core.segments.check_next()?;
        if core.are_replicas_full.load(Ordering::Relaxed) { Err(AppendError::ReplicasFull) } else { Ok(()) }
    }

    /// Appends like [`Store::append`], within the limit of [`AppendPriority::Delivery`]. At that limit, `needed_from`
    /// is asked for the oldest record that the caller keeps in the log until it can go on. If that record lies in an
    /// overdue file, the limit of [`AppendPriority::OverdueDelivery`] applies.
    pub fn append_deliveries<G: AsRef<[Message]>>(
        &self,
        groups: &[G],
        needed_from: impl FnOnce() -> Option<LogOffset>,
    ) -> Result<Vec<AppendedRecordOffsets>, AppendError> {
        let bytes = groups.iter().flat_map(|group| group.as_ref()).map(Message::record_bytes).sum();
        if let Err(error) = self.check_reserve(AppendPriority::Delivery, bytes) {
            let overdue_end = LogOffset(self.0.core.overdue_end.load(Ordering::Relaxed));
            if overdue_end == LogOffset::ZERO || needed_from().is_none_or(|at| at >= overdue_end) {
                return Err(error);
            }
            self.check_reserve(AppendPriority::OverdueDelivery, bytes)?;
        }
        self.append(groups)
    }

    /// Sets the end of the oldest file if that file is due for deletion but still needed, and zero otherwise.
    pub fn set_overdue_end(&self, end: LogOffset) {
        self.0.core.overdue_end.store(end.0, Ordering::Relaxed);
    }

    /// Says whether too few replicas have room for the next file. Nothing in that file could be committed, so the store
    /// then keeps its reserve as if its own disk were full.
    pub fn set_replicas_full(&self, are_full: bool) {
        self.0.core.are_replicas_full.store(are_full, Ordering::Relaxed);
    }

    /// Returns the last value of [`Store::set_replicas_full`].
    #[must_use]
    pub fn replicas_full(&self) -> bool {
        self.0.core.are_replicas_full.load(Ordering::Relaxed)
    }
}
