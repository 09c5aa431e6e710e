//! Translates between a group's position in a lite topic and the messages there.
//!
//! Both directions may wait for the disk, so they know nothing of the group's state in memory.

use mq_protocol::ids::LogOffset;

use super::batch::Batch;
use super::index::LiteIndex;
use super::{LiteContext, LiteStart};
use crate::error::BrokerError;

/// Reads the places of the messages after a group's position. `None`: there are none.
pub(super) fn next_batch(
    context: LiteContext<'_>,
    index: &LiteIndex,
    group: &str,
    name: &str,
    limit: usize,
) -> Result<Option<Batch>, BrokerError> {
    let Some(topic) = index.topic(name, context.offsets)? else { return Ok(None) };
    let position = context.offsets.position(group, name);
    let offset = topic.offset_at(position.unwrap_or_default())?;
    let batch = Batch::new(offset, &topic.messages(offset, limit)?);
    if batch.is_some() && position.is_none() {
        // Without room for it, no acknowledgement would succeed, and dead letters would repeat without end.
        context.offsets.set_position(group, name, LogOffset::ZERO)?;
    }
    Ok(batch)
}

/// Returns the position at which a subscription begins. One after the last message means the end.
pub(super) fn start_position(
    context: LiteContext<'_>,
    index: &LiteIndex,
    name: &str,
    start: LiteStart,
) -> Result<LogOffset, BrokerError> {
    let Some(topic) = index.topic(name, context.offsets)? else { return Ok(index.end) };
    let offset = match start {
        LiteStart::Offset(offset) => offset,
        LiteStart::Tail(messages) => topic.end().saturating_sub(messages),
        LiteStart::Position(at) => topic.offset_at(at)?,
        LiteStart::Time(time) => {
            let mut range = topic.offset_at(LogOffset::ZERO)?..topic.end();
            while !range.is_empty() {
                let middle = range.start.midpoint(range.end);
                let is_earlier = match topic.place(middle)?.map(|at| context.store.read(at)).transpose() {
                    // The time of a damaged message is unknown. This answer skips no message that is wanted.
                    Err(error) if error.damaged_at().is_some() => false,
                    stored => stored?.flatten().is_none_or(|stored| stored.store_timestamp < time),
                };
                range = if is_earlier { middle + 1..range.end } else { range.start..middle };
            }
            range.start
        }
    };
    Ok(topic.place(offset)?.unwrap_or(index.end))
}
