//! Data that waits to be written to one socket: small replies in one buffer, and message slices of the log without a
//! copy.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};
use mq_protocol::command::Command;

use crate::stream::WriteHalf;

/// Limit of slices in one vectored write.
const MAX_SLICES: usize = 64;
/// Bodies up to this size are copied, because that is cheaper than keeping them.
const COPIED_BYTES: usize = 4 << 10;
/// Limit of the buffer that a connection keeps for reuse.
const KEPT_BYTES: usize = 16 << 10;

/// A frame that can share a buffer with other small ones.
pub trait Encode {
    fn encode(&self, out: &mut BytesMut);
}

impl Encode for Command {
    fn encode(&self, out: &mut BytesMut) {
        Command::encode(self, out);
    }
}

/// The bytes that wait to be written to one socket.
#[derive(Default)]
pub struct WriteQueue {
    chunks: VecDeque<Bytes>,
    /// The last buffer, to which small replies are still added.
    tail: BytesMut,
    bytes: usize,
}

impl WriteQueue {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, response: &impl Encode) {
        let before = self.tail.len();
        response.encode(&mut self.tail);
        self.bytes += self.tail.len() - before;
    }

    /// Adds replies that were encoded earlier.
    pub fn push_encoded(&mut self, replies: BytesMut) {
        self.bytes += replies.len();
        if self.tail.is_empty() {
            self.tail = replies;
        } else {
            self.tail.extend_from_slice(&replies);
        }
    }

    /// Adds a response with the body `slices`, which are copied only if they are small.
    pub fn push_slices(&mut self, head: &Command, slices: impl IntoIterator<Item = Bytes>, body_bytes: usize) {
        let before = self.tail.len();
        head.encode_without_body(body_bytes, &mut self.tail);
        self.bytes += self.tail.len() - before + body_bytes;
        if body_bytes <= COPIED_BYTES {
            slices.into_iter().for_each(|slice| self.tail.extend_from_slice(&slice));
            return;
        }
        self.chunks.push_back(self.tail.split().freeze());
        self.chunks.extend(slices);
    }

    /// Writes until everything is written or the socket is full.
    pub(crate) fn write_to(&mut self, socket: &WriteHalf) -> io::Result<()> {
        while self.bytes > 0 {
            let written = if self.chunks.is_empty() {
                socket.write_now(&[IoSlice::new(&self.tail)])?
            } else {
                let mut slices = [IoSlice::new(&[]); MAX_SLICES];
                let pending = self.chunks.iter().map(|chunk| &chunk[..]).chain([&self.tail[..]]);
                let used = slices.iter_mut().zip(pending).map(|(slot, bytes)| *slot = IoSlice::new(bytes)).count();
                socket.write_now(&slices[..used])?
            };
            let Some(written) = written else { return Ok(()) };
            self.advance(written);
        }
        Ok(())
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while let Some(chunk) = self.chunks.front_mut() {
            if written < chunk.len() {
                chunk.advance(written);
                return;
            }
            written -= chunk.len();
            self.chunks.pop_front();
        }
        self.tail.advance(written);
        if self.tail.is_empty() && self.tail.capacity() > KEPT_BYTES {
            self.tail = BytesMut::new();
        }
    }
}
