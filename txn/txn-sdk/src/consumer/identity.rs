//! Decides whether two deliveries are one message: the key of its inbox row, and what the rows in the inbox mean for it.
//! The functions are pure, and the queries are in `tables`.

use std::{fmt, iter, sync::Arc};

use mq_client::{ReceivedMessage, property};
use mq_protocol::{fingerprint::inbox_fingerprint, ids::UnixMillis};

use super::{InboxError, horizon};
use crate::inbox::key::{id_in, identity, stored_key, time_and_counter};
use crate::tables::inbox::{InboxInsert, InboxRow, SubscriptionId};

/// The size of the column `message_id`. A longer identity is rejected, because cutting it could make two of them equal.
const MAX_IDENTITY_BYTES: usize = 1024;

/// What makes two deliveries the same message.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum DedupeKey {
    /// The message's unique id together with its [fingerprint](inbox_fingerprint). Redeliveries, retries of the
    /// send, dead letters that are sent again and copies of one row of an outbox share both. A message that reuses an id
    /// with another body, tag or keys is a different message. Its other properties do not count.
    #[default]
    Message,
    /// The message's one KEYS entry (an order number): **only the first of all messages with this entry takes
    /// effect**, in each topic and tag. A message without KEYS falls back to [`DedupeKey::Message`]; one with several
    /// is rejected, because only a [function](DedupeKey::by) can choose.
    Business,
    /// The key that a function returns for the message.
    By(KeyFunction),
}

type KeyFunction = Arc<dyn Fn(&ReceivedMessage) -> Option<String> + Send + Sync>;

impl DedupeKey {
    /// Uses the key that `choose` returns. Only the first message of each key takes effect. A message for which
    /// `choose` returns `None` is rejected: it is retried, and in the end goes to the dead-letter topic.
    pub fn by(choose: impl Fn(&ReceivedMessage) -> Option<String> + Send + Sync + 'static) -> Self {
        Self::By(Arc::new(choose))
    }

    /// `None`: the message's identity is its key.
    fn business_key(&self, message: &ReceivedMessage) -> Result<Option<String>, InboxError> {
        let mut keys = message.keys();
        match (self, keys.next(), keys.next()) {
            (Self::By(choose), ..) => choose(message).ok_or(InboxError::NoKey).map(Some),
            (Self::Business, Some(_), Some(_)) => Err(InboxError::SeveralKeys),
            (Self::Business, key, _) => Ok(key.map(str::to_owned)),
            (Self::Message, ..) => Ok(None),
        }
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
    /// The value of the column `row_key`.
    stored: Vec<u8>,
    /// True if no other message has this key.
    is_unique: bool,
}

/// The key of a message's inbox row, and the other key under which a row of the message may be.
#[derive(Debug)]
pub(super) struct InboxLookupKeys {
    subscription: SubscriptionId,
    born: UnixMillis,
    key: InboxRowKey,
    /// The message's id and fingerprint.
    identity: String,
    /// The key of a row that a consumer with another [`DedupeKey`], or an operator's repeat, may have written for this message.
    earlier: Option<InboxRowKey>,
}

/// What the inbox contains for a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InboxMatch {
    /// The message had its effect. The row with this key says so.
    SameMessage { key: String, at: UnixMillis, row: MatchedRow },
    /// Another message with the same key had its effect. `by` is the unique key of that message.
    OtherMessage { key: String, at: UnixMillis, by: String, row: MatchedRow },
}

/// The row that an [`InboxMatch`] comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedRow {
    /// The value of the column `row_key`.
    pub(super) stored_key: Vec<u8>,
    /// When the youngest message that this row stands for was sent.
    pub(super) born: UnixMillis,
}

impl InboxLookupKeys {
    pub(super) fn new(group: &str, message: &ReceivedMessage, key: &DedupeKey) -> Result<Self, InboxError> {
        let id = &message.message_id;
        let fingerprint = inbox_fingerprint(message.property(property::KEYS).unwrap_or_default(), &message.body);
        let identity = identity(id, fingerprint);
        if identity.len() > MAX_IDENTITY_BYTES {
            return Err(InboxError::IdTooLong { bytes: identity.len(), limit: MAX_IDENTITY_BYTES });
        }
        let scope = [group, &message.topic, message.tags().unwrap_or_default()];
        let stored = stored_key(scope, &identity, time_and_counter(id));
        let own = InboxRowKey { name: id.to_string(), stored, is_unique: true };
        let business = |name: String| InboxRowKey { stored: stored_key(scope, &name, None), name, is_unique: false };
        let (key, earlier) = match key.business_key(message)? {
            Some(name) if name != identity => (business(name), Some(own)),
            // The consumer may have used the business key before.
            _ => (own, DedupeKey::Business.business_key(message).ok().flatten().map(business)),
        };
        if key.name.is_empty() {
            return Err(InboxError::NoKey);
        }
        let earlier = earlier.filter(|other| other.stored != key.stored && !other.name.is_empty());
        Ok(Self {
            subscription: SubscriptionId::of(group, &message.topic),
            born: horizon::born(message),
            key,
            identity,
            earlier,
        })
    }

    pub(super) fn row(&self) -> InboxInsert<'_> {
        InboxInsert { earlier_key: self.earlier.as_ref().map(|key| &*key.stored), ..self.row_under(&self.key) }
    }

    /// Returns a row under the message's own id. An operator may have a message handled although another one
    /// has its key, and then this row is written. `None`: the message has no id of its own.
    pub(super) fn own_row(&self) -> Option<InboxInsert<'_>> {
        self.keys().find(|key| key.is_unique).map(|key| self.row_under(key))
    }

    fn row_under<'r>(&'r self, key: &'r InboxRowKey) -> InboxInsert<'r> {
        let message_id = (!key.is_unique).then_some(self.identity.as_bytes());
        InboxInsert {
            subscription: self.subscription,
            born: self.born,
            key: &key.stored,
            message_id,
            earlier_key: None,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &InboxRowKey> {
        iter::once(&self.key).chain(&self.earlier)
    }

    /// Returns the message's key as operators see it.
    pub(super) fn key(&self) -> String {
        self.key.name.clone()
    }

    /// Decides from the rows that have the message's keys. `is_written`: this delivery has just written the row under its key.
    pub(super) fn find_match(&self, rows: &[InboxRow], is_written: bool) -> Option<InboxMatch> {
        let matches = rows.iter().filter_map(|row| self.match_row(row, is_written));
        matches.reduce(|one, other| if matches!(one, InboxMatch::SameMessage { .. }) { one } else { other })
    }

    fn match_row(&self, found: &InboxRow, is_written: bool) -> Option<InboxMatch> {
        let row_key = self.keys().find(|key| key.stored == found.key)?;
        let is_its_key = *row_key == self.key;
        let writer = String::from_utf8_lossy(found.message_id.as_deref().unwrap_or_default());
        let key = row_key.name.clone();
        let at = found.created;
        let row = MatchedRow { stored_key: found.key.clone(), born: found.born };
        if is_its_key && is_written {
            None
        } else if row_key.is_unique || writer == self.identity {
            Some(InboxMatch::SameMessage { key, at, row })
        } else {
            is_its_key.then_some(InboxMatch::OtherMessage { key, at, by: id_in(&writer), row })
        }
    }
}
