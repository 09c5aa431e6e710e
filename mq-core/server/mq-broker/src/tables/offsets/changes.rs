//! The format of offset changes in their journal (`checkback/offset-journal`).
//!
//! ```text
//! 2 offset    offset u64, queue u32, lengths u16 u16, group, topic
//! 3 topic     length u16, topic                                deletes all offsets of the topic
//! 4 group     length u16, group                                deletes all offsets of the group
//! 5 queue     queue u32, lengths u16 u16, group, topic         deletes one offset
//! ```

use bytes::{Buf, BufMut};
use mq_protocol::ids::{QueueId, QueueOffset};

use crate::tables::journal::JournalFileSpec;

pub(crate) const JOURNAL: JournalFileSpec = JournalFileSpec { path: "checkback/offset-journal", magic: b"CBOFFS01" };
/// Limit of changes in memory. Beyond it only the table has them, and should be saved.
const MAX_WAITING_BYTES: usize = 4 << 20;

const OFFSET: u8 = 2;
const TOPIC: u8 = 3;
const GROUP: u8 = 4;
const QUEUE: u8 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetChange<'c> {
    Offset { group: &'c str, topic: &'c str, queue: QueueId, offset: QueueOffset },
    TopicDeleted(&'c str),
    GroupDeleted(&'c str),
    OffsetDeleted { group: &'c str, topic: &'c str, queue: QueueId },
}

/// Changes that wait to be written to the journal.
#[derive(Default)]
pub(crate) struct OffsetChangeBuffer {
    bytes: Vec<u8>,
    overflowed: bool,
}

impl OffsetChangeBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.overflowed
    }

    /// Returns true if the limit was exceeded. The journal then lacks changes until the table is saved.
    pub(crate) fn overflowed(&self) -> bool {
        self.overflowed
    }

    /// Discards the waiting changes and keeps no more.
    pub(crate) fn overflow(&mut self) {
        *self = Self { bytes: Vec::new(), overflowed: true };
    }

    pub(crate) fn add(&mut self, change: OffsetChange<'_>) {
        if self.bytes.len() >= MAX_WAITING_BYTES {
            self.overflow();
        }
        if self.overflowed {
            return;
        }
        let buffer = &mut self.bytes;
        match change {
            OffsetChange::Offset { group, topic, queue, offset } => {
                let (Some(group_bytes), Some(topic_bytes)) = (length(group), length(topic)) else { return };
                buffer.put_u8(OFFSET);
                buffer.put_u64(offset.0);
                buffer.put_u32(queue.0);
                buffer.put_u16(group_bytes);
                buffer.put_u16(topic_bytes);
                buffer.put_slice(group.as_bytes());
                buffer.put_slice(topic.as_bytes());
            }
            OffsetChange::TopicDeleted(name) => put_name(buffer, TOPIC, name),
            OffsetChange::GroupDeleted(name) => put_name(buffer, GROUP, name),
            OffsetChange::OffsetDeleted { group, topic, queue } => {
                let (Some(group_bytes), Some(topic_bytes)) = (length(group), length(topic)) else { return };
                buffer.put_u8(QUEUE);
                buffer.put_u32(queue.0);
                buffer.put_u16(group_bytes);
                buffer.put_u16(topic_bytes);
                buffer.put_slice(group.as_bytes());
                buffer.put_slice(topic.as_bytes());
            }
        }
    }

    /// Exchanges the waiting changes for an empty buffer, which is reused. The table is being saved, or the limit was
    /// not exceeded.
    pub(crate) fn swap(&mut self, room: &mut Vec<u8>) {
        room.clear();
        std::mem::swap(&mut self.bytes, room);
        self.overflowed = false;
    }
}

fn length(name: &str) -> Option<u16> {
    u16::try_from(name.len()).ok()
}

fn put_name(buffer: &mut Vec<u8>, kind: u8, name: &str) {
    if let Some(bytes) = length(name) {
        buffer.put_u8(kind);
        buffer.put_u16(bytes);
        buffer.put_slice(name.as_bytes());
    }
}

pub(crate) fn read(mut frame: &[u8]) -> impl Iterator<Item = OffsetChange<'_>> {
    std::iter::from_fn(move || next(&mut frame))
}

fn next<'r>(rest: &mut &'r [u8]) -> Option<OffsetChange<'r>> {
    match rest.try_get_u8().ok()? {
        OFFSET => {
            let offset = rest.try_get_u64().ok()?;
            let queue = rest.try_get_u32().ok()?;
            let group_bytes = rest.try_get_u16().ok()?;
            let topic_bytes = rest.try_get_u16().ok()?;
            let group = name(rest, group_bytes)?;
            let topic = name(rest, topic_bytes)?;
            Some(OffsetChange::Offset { group, topic, queue: QueueId(queue), offset: QueueOffset(offset) })
        }
        TOPIC => {
            let bytes = rest.try_get_u16().ok()?;
            Some(OffsetChange::TopicDeleted(name(rest, bytes)?))
        }
        GROUP => {
            let bytes = rest.try_get_u16().ok()?;
            Some(OffsetChange::GroupDeleted(name(rest, bytes)?))
        }
        QUEUE => {
            let queue = QueueId(rest.try_get_u32().ok()?);
            let group_bytes = rest.try_get_u16().ok()?;
            let topic_bytes = rest.try_get_u16().ok()?;
            Some(OffsetChange::OffsetDeleted {
                group: name(rest, group_bytes)?,
                topic: name(rest, topic_bytes)?,
                queue,
            })
        }
        _ => None,
    }
}

fn name<'r>(rest: &mut &'r [u8], bytes: u16) -> Option<&'r str> {
    let (name, behind) = rest.split_at_checked(bytes.into())?;
    *rest = behind;
    str::from_utf8(name).ok()
}
