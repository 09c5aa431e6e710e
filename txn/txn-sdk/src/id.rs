//! The identity of one transaction: a time-ordered UUID that travels as a property of the message.

use std::{fmt, str::FromStr, time::Duration};

use mq_protocol::ids::UnixMillis;
use uuid::{Builder, Uuid};

/// The property that carries the id. UNIQ_KEY stays as Java lays it out, because tools decode a time from it.
pub const TRANSACTION_ID_PROPERTY: &str = mq_client::property::SDK_TRANSACTION;

/// The property that carries the [`DatabaseId`].
pub(crate) const DATABASE_PROPERTY: &str = mq_client::property::SDK_DATABASE;

/// The bytes of a [`DatabaseId`] from this index on are random, and a copy keeps them in its new id.
const ORIGIN_START: usize = 10;
/// How long after a new identity a transaction may still name the old one: it may have an old snapshot, and clocks differ.
const NEW_IDENTITY_MARGIN: Duration = Duration::from_secs(3600);

/// The name of a database with the SDK's tables. The first instance that opens the database gives it. A missing marker
/// proves something only in the database to which the transaction belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseId(Uuid);

impl DatabaseId {
    pub(crate) fn generate() -> Self {
        Self(TransactionId::generate().0)
    }

    /// Returns a new id for a copy of this database. It has the present time, and shows its origin.
    pub(crate) fn for_copy(self) -> Self {
        let mut bytes = Self::generate().0.into_bytes();
        bytes[ORIGIN_START..].copy_from_slice(&self.as_bytes()[ORIGIN_START..]);
        Self(Uuid::from_bytes(bytes))
    }

    pub(crate) fn has_same_origin(self, other: Self) -> bool {
        self.as_bytes()[ORIGIN_START..] == other.as_bytes()[ORIGIN_START..]
    }

    /// Says whether this database may still have had the id `old` when a transaction published in it.
    pub(crate) fn may_have_replaced(self, old: Self, transaction: TransactionId) -> bool {
        self.has_same_origin(old) && transaction.born() < TransactionId(self.0).born().plus(NEW_IDENTITY_MARGIN)
    }

    pub(crate) fn from_slice(bytes: &[u8]) -> Option<Self> {
        Uuid::from_slice(bytes).ok().map(Self)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        Uuid::try_parse(text).ok().map(Self)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Display for DatabaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.simple(), f)
    }
}

/// The key of a transaction in the marker table. Its first 48 bits are the time at which the transaction began. The row,
/// the checkback and the clean-up all use this time, whatever their clocks say.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId(Uuid);

impl TransactionId {
    /// Makes a new id with the present time.
    #[must_use]
    pub fn generate() -> Self {
        #[cfg(feature = "simulation")]
        if let Some(now) = crate::clock::simulated::time() {
            return Self::numbered(now, crate::clock::simulated::next_id_number());
        }
        Self(Uuid::now_v7())
    }

    #[cfg(feature = "simulation")]
    fn numbered(born: UnixMillis, number: u64) -> Self {
        let mut tail = [0; 10];
        tail[2..].copy_from_slice(&number.to_be_bytes());
        Self(Builder::from_unix_timestamp_millis(u64::try_from(born.0).unwrap_or(0), &tail).into_uuid())
    }

    /// Makes a new id with a given time, for an import or a test.
    #[must_use]
    pub fn born_at(born: UnixMillis) -> Self {
        let random = *Uuid::new_v4().as_bytes();
        let tail = random.last_chunk().expect("a UUID has sixteen bytes");
        Self(Builder::from_unix_timestamp_millis(u64::try_from(born.0).unwrap_or(0), tail).into_uuid())
    }

    /// Returns the time at which the transaction began, by the clock of its process.
    #[must_use]
    pub fn born(&self) -> UnixMillis {
        Self::time_in(self.as_bytes())
    }

    /// Reads the six bytes of milliseconds with which a UUID of version 7 begins. It accepts a damaged row's id, too.
    pub(crate) fn time_in(id: &[u8]) -> UnixMillis {
        UnixMillis(id.iter().chain(&[0; 6]).take(6).fold(0, |millis, byte| millis << 8 | i64::from(*byte)))
    }

    /// Returns the bytes of the UUID, as the marker table stores them.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// Returns the smallest id with the time `born`. All older ids sort below it.
    pub(crate) fn lower_bound(born: UnixMillis) -> [u8; 16] {
        let millis = u64::try_from(born.0).unwrap_or(0).to_be_bytes();
        let mut bound = [0; 16];
        bound[..6].copy_from_slice(&millis[2..]);
        bound
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The text is not an id that the SDK made.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("not a version 7 UUID")]
pub struct InvalidTransactionId;

impl TryFrom<&[u8]> for TransactionId {
    type Error = InvalidTransactionId;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        match Uuid::from_slice(bytes) {
            Ok(id) if id.get_version_num() == 7 => Ok(Self(id)),
            _ => Err(InvalidTransactionId),
        }
    }
}

impl FromStr for TransactionId {
    type Err = InvalidTransactionId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match Uuid::try_parse(text) {
            Ok(id) if id.get_version_num() == 7 => Ok(Self(id)),
            _ => Err(InvalidTransactionId),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_keeps_its_timestamp_and_sorts_by_it() {
        for millis in [0, 1, 1_700_000_000_000, (1 << 48) - 1] {
            let id = TransactionId::born_at(UnixMillis(millis));
            let read: TransactionId = id.to_string().parse().unwrap();
            assert_eq!((read, read.born()), (id, UnixMillis(millis)));
            assert!(TransactionId::lower_bound(UnixMillis(millis)) <= *id.as_bytes());
            assert!(*id.as_bytes() < TransactionId::lower_bound(UnixMillis(millis + 1)) || millis == (1 << 48) - 1);
        }
    }

    #[test]
    fn foreign_ids_are_rejected() {
        for text in ["", "7F0000010A1B18B4AAC2", "6ba7b810-9dad-11d1-80b4-00c04fd430c8", &Uuid::new_v4().to_string()] {
            assert_eq!(text.parse::<TransactionId>(), Err(InvalidTransactionId), "{text:?}");
        }
    }
}
