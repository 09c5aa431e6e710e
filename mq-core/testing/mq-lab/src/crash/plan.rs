//! Derives each message of a crash test from the seed: its queue, its bytes, and the end of its transaction. So a
//! message can be checked without storing what was sent.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub const TOPIC: &str = "crash";
pub const QUEUES: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageId {
    pub producer: u16,
    pub sequence: u32,
}

impl std::fmt::Display for MessageId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.producer, self.sequence)
    }
}

/// How a message is sent, and how its transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MessageKind {
    Plain,
    Commit,
    Rollback,
    CommitOnCheck,
    RollbackOnCheck,
    /// Every check gets the verdict "unknown", so the message is parked.
    NeverDecided,
}

impl MessageKind {
    #[must_use]
    pub fn is_half(self) -> bool {
        self != Self::Plain
    }

    /// Returns true if consumers finally see the message.
    #[must_use]
    pub fn is_visible(self) -> bool {
        matches!(self, Self::Plain | Self::Commit | Self::CommitOnCheck)
    }

    /// Returns true if the producer ends the transaction right after the half message is stored.
    #[must_use]
    pub fn ends_at_once(self) -> bool {
        matches!(self, Self::Commit | Self::Rollback)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct SeededMessageGenerator {
    pub seed: u64,
}

impl SeededMessageGenerator {
    #[must_use]
    pub fn kind(&self, id: MessageId) -> MessageKind {
        match self.rng(id).random_range(0..100) {
            0..62 => MessageKind::Plain,
            62..78 => MessageKind::Commit,
            78..88 => MessageKind::Rollback,
            88..93 => MessageKind::CommitOnCheck,
            93..98 => MessageKind::RollbackOnCheck,
            _ => MessageKind::NeverDecided,
        }
    }

    #[must_use]
    pub fn queue(&self, id: MessageId) -> u32 {
        id.sequence % QUEUES
    }

    /// The id as text, and then bytes that depend on seed and id.
    #[must_use]
    pub fn body(&self, id: MessageId) -> Bytes {
        let mut rng = self.rng(id);
        let _kind: u32 = rng.random_range(0..100);
        let mut body = format!("{id} ").into_bytes();
        let filler = rng.random_range(0..1500);
        body.extend((0..filler).map(|_| rng.random::<u8>()));
        body.into()
    }

    /// The id at the start of a body, if there is one.
    #[must_use]
    pub fn id_of(body: &[u8]) -> Option<MessageId> {
        let end = body.iter().take(24).position(|byte| *byte == b' ')?;
        let (producer, sequence) = std::str::from_utf8(&body[..end]).ok()?.split_once('/')?;
        Some(MessageId { producer: producer.parse().ok()?, sequence: sequence.parse().ok()? })
    }

    /// Returns true if `body` is exactly the body of this id.
    #[must_use]
    pub fn is_intact(&self, id: MessageId, body: &[u8]) -> bool {
        self.body(id) == body
    }

    fn rng(&self, id: MessageId) -> SmallRng {
        let id = u64::from(id.producer) << 32 | u64::from(id.sequence);
        SmallRng::seed_from_u64(self.seed.rotate_left(17) ^ id.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }
}
