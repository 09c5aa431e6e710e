//! Decides whether two deliveries are one message: the key of its inbox row, and what the rows in the inbox mean for it.
//! Pure; knows no database.

use std::{fmt, iter, sync::Arc};

use mq_client::{ReceivedMessage, property};
use mq_protocol::{fingerprint::inbox_fingerprint, ids::UnixMillis};

use super::InboxError;
use crate::database::{RowColumns, SqlValue};

/// Longest key, tag and unique id of a message. Longer ones are rejected, because cutting them could make two of them
/// equal.
const MAX_KEY_BYTES: usize = 1024;
/// Longest group and topic. With this limit, every database can index group, topic, tag and key together.
const MAX_NAME_BYTES: usize = 255;

/// What makes two deliveries the same message.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum DedupeKey {
    /// The message's unique id together with its [fingerprint](inbox_fingerprint). Redeliveries, retries of the
    /// send, dead letters that are sent again and copies of one row of an outbox share both. A message that reuses an id
    /// with another body, tag or keys is a different message. Its other properties do not count.
    #[default]
    Message,
    /// The message's one KEYS entry (an order number): **only the first of all messages with this entry has an
    /// effect**, in each topic and tag. A message without KEYS falls back to [`DedupeKey::Message`]; one with several
    /// is rejected, because only a [function](DedupeKey::by) can choose.
    Business,
    /// The key that a function returns for the message.
    By(KeyFunction),
}

type KeyFunction = Arc<dyn Fn(&ReceivedMessage) -> Option<String> + Send + Sync>;

impl DedupeKey {
    /// Uses the key that `choose` returns. Only the first message of each key has an effect. A message for which
    /// `choose` returns `None` is rejected: it is retried, and in the end goes to the dead-letter topic.
    pub fn by(choose: impl Fn(&ReceivedMessage) -> Option<String> + Send + Sync + 'static) -> Self {
        Self::By(Arc::new(choose))
    }

    /// `own_key` is the key for [`DedupeKey::Message`].
    fn row_key(&self, message: &ReceivedMessage, own_key: &InboxRowKey) -> Result<InboxRowKey, InboxError> {
        let mut keys = message.keys();
        let key = match (self, keys.next(), keys.next()) {
            (Self::By(choose), ..) => InboxRowKey::business(choose(message).ok_or(InboxError::NoKey)?),
            (Self::Business, Some(_), Some(_)) => return Err(InboxError::SeveralKeys),
            (Self::Business, Some(key), None) => InboxRowKey::business(key.to_owned()),
            (Self::Business, None, _) | (Self::Message, ..) => own_key.clone(),
        };
        if key.name.is_empty() { Err(InboxError::NoKey) } else { Ok(key) }
    }
}

impl fmt::Debug for DedupeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Message => "Message",
            Self::Business => "Business",
            Self::By(_) => "By",
        })
    }
}

/// The key of an inbox row.
#[derive(Clone, Debug, PartialEq, Eq)]
struct InboxRowKey {
    /// The business key or the id, as operators see it.
    name: String,
    /// The value of the column `message_key`.
    stored: String,
    /// True if no other message has this key.
    is_unique: bool,
}

impl InboxRowKey {
    fn business(name: String) -> Self {
        Self { stored: name.clone(), name, is_unique: false }
    }

    fn unique(id: &str, fingerprint: u32) -> Self {
        Self { name: id.to_owned(), stored: format!("{id}#{fingerprint:08x}"), is_unique: true }
    }

    fn is_valid(&self) -> bool {
        !self.name.is_empty() && self.stored.len() <= MAX_KEY_BYTES
    }
}

/// The key of a message's inbox row, and the other key under which a row of the message may be.
#[derive(Debug)]
pub(super) struct InboxLookupKeys {
    group: String,
    topic: String,
    tag: String,
    key: InboxRowKey,
    message_id: String,
    fingerprint: i64,
    /// The key of a row that a consumer with another [`DedupeKey`], or an operator's repeat, may have written for this message.
    earlier: Option<InboxRowKey>,
}

/// What the inbox has for a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum InboxMatch {
    /// The message had its effect. The row with this key says so.
    SameMessage { key: String, at: UnixMillis, row: MatchedRow },
    /// Another message with the same key had its effect. `by` is the unique key of that message.
    OtherMessage { key: String, at: UnixMillis, by: String, row: MatchedRow },
}

/// The row that an [`InboxMatch`] comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct MatchedRow {
    /// The value of the column `message_key`.
    pub(super) stored_key: String,
    /// When the youngest message that this row stands for was sent.
    pub(super) born: UnixMillis,
}

impl InboxLookupKeys {
    pub(super) fn new(group: &str, message: &ReceivedMessage, key: &DedupeKey) -> Result<Self, InboxError> {
        let fingerprint = inbox_fingerprint(message.property(property::KEYS).unwrap_or_default(), &message.body);
        let own_key = InboxRowKey::unique(&message.message_id, fingerprint);
        let earlier = match key {
            // The consumer may have used the business key before.
            DedupeKey::Message => DedupeKey::Business.row_key(message, &own_key).ok(),
            DedupeKey::Business | DedupeKey::By(_) => Some(own_key.clone()),
        };
        let key = key.row_key(message, &own_key)?;
        let earlier = earlier.filter(|other| other.stored != key.stored && other.is_valid());
        let identity = Self {
            group: group.to_owned(),
            topic: message.topic.to_string(),
            tag: message.tags().unwrap_or_default().to_owned(),
            key,
            message_id: message.message_id.to_string(),
            fingerprint: i64::from(fingerprint),
            earlier,
        };
        identity.check()?;
        Ok(identity)
    }

    fn check(&self) -> Result<(), InboxError> {
        for (part, text, limit) in [
            ("group", &self.group, MAX_NAME_BYTES),
            ("topic", &self.topic, MAX_NAME_BYTES),
            ("tag", &self.tag, MAX_KEY_BYTES),
            ("key", &self.key.stored, MAX_KEY_BYTES),
            ("unique key", &self.message_id, MAX_KEY_BYTES),
        ] {
            if text.len() > limit {
                return Err(InboxError::TooLong { part, bytes: text.len(), limit });
            }
        }
        Ok(())
    }

    /// Returns the values of the message's inbox row, without the times.
    pub(super) fn row(&self) -> [SqlValue<'_>; 6] {
        self.row_under(&self.key)
    }

    /// Returns the values of a row under the message's own id. An operator may have a message handled although another one
    /// has its key, and then this row is written. `None`: the message has no id of its own.
    pub(super) fn own_row(&self) -> Option<[SqlValue<'_>; 6]> {
        self.keys().find(|key| key.is_unique).map(|key| self.row_under(key))
    }

    fn row_under<'v>(&'v self, key: &'v InboxRowKey) -> [SqlValue<'v>; 6] {
        let texts = [&self.group, &self.topic, &self.tag, &key.stored, &self.message_id];
        let [group, topic, tag, key, message_id] = texts.map(|text| SqlValue::Bytes(text.as_bytes()));
        [group, topic, tag, key, message_id, SqlValue::Number(self.fingerprint)]
    }

    fn keys(&self) -> impl Iterator<Item = &InboxRowKey> {
        iter::once(&self.key).chain(&self.earlier)
    }

    /// Returns the message's key as operators see it.
    pub(super) fn key(&self) -> String {
        self.key.name.clone()
    }

    /// Says whether a row of the message may be under another key.
    pub(super) fn has_earlier(&self) -> bool {
        self.earlier.is_some()
    }

    /// Returns the other key that a row of the message may have. It is empty if there is none, and no row has an empty key.
    pub(super) fn earlier_key(&self) -> SqlValue<'_> {
        SqlValue::Bytes(self.earlier.as_ref().map_or("", |key| key.stored.as_str()).as_bytes())
    }

    /// Returns the primary key of a row under the other key, if the message has one.
    pub(super) fn earlier_primary_key(&self) -> Option<[&str; 4]> {
        Some([&self.group, &self.topic, &self.tag, &self.earlier.as_ref()?.stored].map(String::as_str))
    }

    /// Returns what sorts the rows of one group and topic.
    pub(super) fn lock_order(&self) -> (&str, &str) {
        (&self.tag, &self.key.stored)
    }

    /// Returns the values that find all rows which may belong to the message.
    pub(super) fn lookup_values(&self) -> [SqlValue<'_>; 5] {
        let [group, topic, tag, key, ..] = self.row();
        let earlier = self.earlier.as_ref().map_or(key, |key| SqlValue::Bytes(key.stored.as_bytes()));
        [group, topic, tag, key, earlier]
    }

    /// Decides from the rows found by [`InboxLookupKeys::lookup_values`]. `is_written`: this delivery has just written
    /// the row under its key.
    pub(super) fn find_match(&self, rows: &[RowColumns<2, 3>], is_written: bool) -> Option<InboxMatch> {
        let matches = rows.iter().filter_map(|row| self.match_row(row, is_written));
        matches.reduce(|one, other| if matches!(one, InboxMatch::SameMessage { .. }) { one } else { other })
    }

    fn match_row(&self, row: &RowColumns<2, 3>, is_written: bool) -> Option<InboxMatch> {
        let [stored_key, id] = &row.bytes;
        let [fingerprint, created_ms, born_ms] = row.numbers;
        let row_key = self.keys().find(|key| key.stored.as_bytes() == stored_key.as_slice())?;
        let is_its_key = *row_key == self.key;
        let has_its_id = self.message_id.as_bytes() == id.as_slice();
        let key = row_key.name.clone();
        let at = UnixMillis(created_ms);
        let row = MatchedRow { stored_key: row_key.stored.clone(), born: UnixMillis(born_ms) };
        if is_its_key && is_written {
            None
        } else if row_key.is_unique || (has_its_id && fingerprint == self.fingerprint) {
            Some(InboxMatch::SameMessage { key, at, row })
        } else {
            is_its_key.then(|| InboxMatch::OtherMessage { key, at, by: String::from_utf8_lossy(id).into_owned(), row })
        }
    }
}
