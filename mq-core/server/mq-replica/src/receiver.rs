//! Joins a master's frames to whole records, and stores them. Plain slaves and the slaves of a group share it.

use bytes::{Buf, BufMut, BytesMut};
use mq_protocol::ids::LogOffset;
use mq_store::Store;
use tokio::io::{AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::watch;

use crate::durable;
use crate::wire::{FRAME_BYTES, MAX_FRAME_BYTES, ReplicationConnectionError, read_with_timeout};

/// Limit of received bytes that wait for the disk, because each of their messages takes memory until then.
const MAX_UNSYNCED_BYTES: u64 = 32 << 20;
pub(crate) const READ_BYTES: usize = 256 << 10;

pub(crate) struct LogReceiver {
    store: Store,
    durable: watch::Receiver<LogOffset>,
}

impl LogReceiver {
    /// Nothing may be written to the store during this call.
    pub(crate) fn new(store: Store) -> Self {
        Self { durable: durable::watch(&store), store }
    }

    /// Completes once the log is durable up to `end`.
    pub(crate) async fn synced_to(&self, end: LogOffset) {
        // The store has the sender, so it lives as long as this receiver.
        let _ = self.durable.clone().wait_for(|_| self.store.durable() >= end).await;
    }

    /// Begins the frames of one connection.
    pub(crate) fn assembler(&self) -> RecordAssembler<'_> {
        RecordAssembler { receiver: self, bytes: BytesMut::new(), start: LogOffset::ZERO, blank_end: LogOffset::ZERO }
    }
}

/// Bytes that are not stored yet.
pub(crate) struct RecordAssembler<'r> {
    receiver: &'r LogReceiver,
    bytes: BytesMut,
    /// Their place in the log.
    start: LogOffset,
    /// The end of the last long blank, which was stored with its head alone. The frames below it are dropped.
    blank_end: LogOffset,
}

impl RecordAssembler<'_> {
    /// Reads the bytes of a frame, which belong at `at`, and returns them.
    pub(crate) async fn read(
        &mut self,
        input: &mut (impl AsyncRead + Unpin),
        at: LogOffset,
        size: u32,
    ) -> Result<&[u8], ReplicationConnectionError> {
        let before = self.bytes.len();
        if before == 0 {
            self.start = at;
        }
        let expected = self.start.plus(before as u64);
        if at != expected {
            return Err(ReplicationConnectionError::FrameMisplaced { at, expected });
        }
        if size > MAX_FRAME_BYTES {
            return Err(ReplicationConnectionError::FrameTooLarge(size));
        }
        self.bytes.reserve(size as usize);
        let mut room = (&mut self.bytes).limit(size as usize);
        while room.has_remaining_mut() {
            if read_with_timeout(input.read_buf(&mut room)).await? == 0 {
                return Err(ReplicationConnectionError::Closed);
            }
        }
        Ok(&self.bytes[before..])
    }

    /// Stores the whole records, unless more frames have arrived with which they are written together. Returns true if
    /// it did.
    pub(crate) async fn store_if_due(
        &mut self,
        input: &BufReader<impl AsyncRead>,
    ) -> Result<bool, ReplicationConnectionError> {
        if self.start < self.blank_end {
            self.bytes.clear();
            return Ok(true);
        }
        if !input.buffer().is_empty() && self.bytes.len() < FRAME_BYTES {
            return Ok(false);
        }
        let store = &self.receiver.store;
        let mut bytes = std::mem::take(&mut self.bytes).freeze();
        while !bytes.is_empty()
            && let taken @ 1.. = store.receive(self.start, &bytes)?
        {
            self.start = self.start.plus(taken as u64);
            if taken > bytes.len() {
                self.blank_end = self.start;
            }
            bytes.advance(taken.min(bytes.len()));
        }
        self.bytes = bytes.into();
        self.receiver.synced_to(LogOffset(store.end().0.saturating_sub(MAX_UNSYNCED_BYTES))).await;
        Ok(true)
    }
}
