//! Moves a group in its lite topics, for an operator. The index is locked for one lite topic at a time, so that
//! consumers go on meanwhile.

use mq_protocol::ids::{LogOffset, UnixMillis};

use super::parent::LiteParent;
use super::position::start_position;
use super::{LiteContext, LiteName, LiteStart};
use crate::error::BrokerError;

impl LiteStart {
    /// Reads the timestamp of a reset. A time below 0 is the end.
    pub(crate) fn of_reset(time: UnixMillis) -> Self {
        match time.0 {
            ..0 => Self::Tail(0),
            0 => Self::Offset(0),
            _ => Self::Time(time),
        }
    }
}

impl LiteParent {
    /// Returns the positions after a reset, in the lite topics that count for the group's lag.
    pub(crate) fn reset_positions(
        &self,
        context: LiteContext<'_>,
        group: &str,
        is_wildcard: bool,
        start: LiteStart,
    ) -> Result<Vec<(LiteName, LogOffset)>, BrokerError> {
        let mut positions = Vec::new();
        for progress in self.all_progress(context, group, is_wildcard)? {
            let position = start_position(context, &self.index.lock(), &progress.name, start)?;
            positions.push((progress.name, position));
        }
        Ok(positions)
    }

    /// Sets a group's position in a lite topic, and ends its batch in flight.
    pub(crate) fn seek(
        &self,
        context: LiteContext<'_>,
        group: &str,
        name: &LiteName,
        to: LogOffset,
    ) -> Result<(), BrokerError> {
        let _no_new_batch = self.index.lock();
        match self.group(group) {
            Some(mut group) => group.seek(context, name, to),
            None => Ok(context.offsets.set_position(group, name, to)?),
        }
    }

    /// Forgets the subscriptions and batches of a deleted group.
    pub(crate) fn forget_group(&self, group: &str) {
        self.groups.lock().remove(group);
    }
}
