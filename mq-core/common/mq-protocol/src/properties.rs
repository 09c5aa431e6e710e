//! Message properties: `name 0x01 value 0x02` repeated, and the names with a meaning in the protocol.

use bytestring::ByteString;

const NAME_END: char = '\u{1}';
const VALUE_END: char = '\u{2}';
/// The record stores the length of the property text as a signed 16-bit number.
pub const MAX_PROPERTIES_BYTES: usize = i16::MAX as usize;

/// Names with a meaning to brokers and clients.
pub mod name {
    pub const KEYS: &str = "KEYS";
    pub const TAGS: &str = "TAGS";
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    pub const WAIT: &str = "WAIT";
    pub const DELAY: &str = "DELAY";
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    pub const REAL_QUEUE_ID: &str = "REAL_QID";
    pub const TRANSACTION_PREPARED: &str = "TRAN_MSG";
    pub const PRODUCER_GROUP: &str = "PGROUP";
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    pub const RECONSUME_TIME: &str = "RECONSUME_TIME";
    pub const MAX_RECONSUME_TIMES: &str = "MAX_RECONSUME_TIMES";
    pub const MSG_REGION: &str = "MSG_REGION";
    pub const TRACE_ON: &str = "TRACE_ON";
    pub const CLUSTER: &str = "CLUSTER";
    pub const CHECK_IMMUNITY_SECONDS: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    pub const TRAN_PREPARED_QUEUE_OFFSET: &str = "TRAN_PREPARED_QUEUE_OFFSET";
    pub const TRANSACTION_ID: &str = "__transactionId__";
    pub const INSTANCE_ID: &str = "INSTANCE_ID";
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    pub const CORRELATION_ID: &str = "CORRELATION_ID";
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    /// The requester's timeout in milliseconds.
    pub const TTL: &str = "TTL";
    /// `reply` for replies to requests.
    pub const MESSAGE_TYPE: &str = "MSG_TYPE";
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    /// Timer slot of the message. The next three have the start and the end of the wait, and how often the message was
    /// stored again.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    pub const TIMER_ENQUEUE_MS: &str = "TIMER_ENQUEUE_MS";
    pub const TIMER_DEQUEUE_MS: &str = "TIMER_DEQUEUE_MS";
    pub const TIMER_ROLL_TIMES: &str = "TIMER_ROLL_TIMES";
    /// On a recall message: the unique key of the message to recall.
    pub const TIMER_DELETE_KEY: &str = "TIMER_DEL_UNIQKEY";
    /// 0 is the lowest. Each priority has its own queue.
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    pub const POP_CK: &str = "POP_CK";
    pub const FIRST_POP_TIME: &str = "1ST_POP_TIME";
    pub const DLQ_ORIGIN_TOPIC: &str = "DLQ_ORIGIN_TOPIC";
    pub const DLQ_ORIGIN_MESSAGE_ID: &str = "DLQ_ORIGIN_MESSAGE_ID";
    /// The host name that a gRPC producer gives for itself.
    pub const BORN_HOST: &str = "__BORNHOST";
    /// The tracing context of a gRPC producer.
    pub const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
    /// The lite topic of a message within its topic.
    pub const LITE_TOPIC: &str = "__LITE_TOPIC";
    // Our own properties on half messages. Apache's brokers store and ignore them.
    /// The id that several messages of one transaction share.
    pub const SHARED_ID: &str = "CHECKBACK_SHARED_ID";
    /// The message's position among them: `i/n`.
    pub const PART: &str = "CHECKBACK_PART";
    /// On the first of several messages of a transaction: how many records of the same append follow.
    pub const FOLLOWERS: &str = "CHECKBACK_FOLLOWERS";
    /// The delay between commit and delivery. Consumers get it too, because inboxes do not count it as age.
    pub const DELAY_FROM_COMMIT_MS: &str = "CHECKBACK_DELAY_MS";
    /// On a published message: a copy of [`DELAY_FROM_COMMIT_MS`]. A half message in which both are equal has them from
    /// a consumed message, and is not delayed.
    pub const WAITED_MS: &str = "CHECKBACK_WAITED_MS";
    /// Messages with the same key are in one queue, in the order of their commits.
    pub const ORDER_KEY: &str = "CHECKBACK_ORDER_KEY";
    /// The marker id of the previous message with the same order key. The first message of a key has none.
    pub const ORDER_AFTER: &str = "CHECKBACK_AFTER";
    /// The queue of the order key, as `BROKER_NAME:QUEUE_ID`.
    pub const ORDER_HOME: &str = "CHECKBACK_HOME";
    /// The SDK's id of the transaction that a message belongs to.
    pub const SDK_TRANSACTION: &str = "CHECKBACK_TX_ID";
    /// The database that knows the outcome of the transaction.
    pub const SDK_DATABASE: &str = "CHECKBACK_DATABASE";
    /// On a message from an outbox: the `id` of its row. Each attempt of a relay has the same one.
    pub const SDK_OUTBOX_TRANSACTION: &str = "CHECKBACK_OUTBOX_TX_ID";
    /// What made the producer send the message: `{Unix milliseconds} {text}`.
    pub const CAUSE: &str = "CHECKBACK_CAUSE";
    /// Replaces `transactionCheckMax` for this message.
    pub const MAX_CHECKS: &str = "CHECKBACK_MAX_CHECKS";
    /// On a half message from a gRPC client: its client id.
    pub const SENDER: &str = "CHECKBACK_SENDER";
    /// On a half message from a gRPC client: the user as which that client has authenticated.
    pub const SENDER_USER: &str = "CHECKBACK_SENDER_USER";
    /// On a parked copy: why the half message was parked.
    pub const PARKED_REASON: &str = "CHECKBACK_PARKED";
    /// On a parked copy: the offset of the half message in the half queue.
    pub const PARKED_HALF: &str = "CHECKBACK_HALF";
    /// On a parked copy: the sender of the half message, and its checks and responses.
    pub const PARKED_HISTORY: &str = "CHECKBACK_HISTORY";
    /// On an open half message that was stored again to free its file: the store time and the log offset of its first
    /// record, and the log offset of its previous one.
    pub const MOVED_FROM: &str = "CHECKBACK_MOVED_FROM";
    /// On an OP record without a message before it: `committed` or `parked`, the outcome that its half messages share
    /// with a copy.
    pub const OUTCOME: &str = "CHECKBACK_OUTCOME";
    /// On a retry or a dead letter: the text of the last error, one line of at most [`MAX_ERROR_BYTES`].
    ///
    /// [`MAX_ERROR_BYTES`]: super::MAX_ERROR_BYTES
    pub const HANDLER_ERROR: &str = "CHECKBACK_ERROR";
    /// On a message that its consumer sent back, unless it is a dead letter: the time of the next delivery in Unix
    /// milliseconds.
    pub const NEXT_TRY_MS: &str = "CHECKBACK_NEXT_TRY_MS";
    /// On the copy of a message that waits behind its order key: the kind of topic, queue and offset of the original.
    pub const WAITING_FROM: &str = "CHECKBACK_WAITING_FROM";
    /// On a message with a long delay level that waits as a timer: when its delay began, in Unix milliseconds.
    pub const DELAYED_SINCE_MS: &str = "CHECKBACK_DELAYED_SINCE_MS";
    /// On such a message: the value that its `DELAY` had.
    pub const DELAYED_LEVEL: &str = "CHECKBACK_DELAYED_LEVEL";
    /// On a timer message that was stored anew, until it is delivered: the log offset of its first record.
    pub const TIMER_FIRST_OFFSET: &str = "CHECKBACK_TIMER_FIRST_OFFSET";
    /// On a timer message, until it is delivered: the roll window of the broker that stored it, in milliseconds.
    pub const TIMER_WINDOW_MS: &str = "CHECKBACK_TIMER_WINDOW_MS";
}

/// The limit of a handler's error text that is stored with its message.
pub const MAX_ERROR_BYTES: usize = 1024;
/// The limit of an order key, and the size of its column in `checkback_order`.
pub const MAX_ORDER_KEY_BYTES: usize = 128;
/// The properties with which Apache's clients delay a message.
pub const DELAY_PROPERTIES: [&str; 4] =
    [name::DELAY, name::TIMER_DELIVER_MS, name::TIMER_DELAY_MS, name::TIMER_DELAY_SEC];
/// Bytes that a handler's error leaves free for properties that a delay adds.
const ROOM_BESIDE_ERROR: usize = 2048;

/// Ordered properties. They share the buffer that they were read from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties(Vec<(ByteString, ByteString)>);

impl Properties {
    /// Drops pairs with an empty name or value, as Apache does. The last terminator may be missing.
    #[must_use]
    pub fn parse(text: &ByteString) -> Self {
        Self(pairs(text).map(|(name, value)| (text.slice_ref(name), text.slice_ref(value))).collect())
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&ByteString> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// Replaces or adds a property. An empty value removes it.
    pub fn set(&mut self, name: impl Into<ByteString>, value: impl Into<ByteString>) {
        let name = name.into();
        let value = value.into();
        self.remove(&name);
        if !value.is_empty() {
            self.0.push((name, value));
        }
    }

    /// Removes a property and returns its first value. It removes duplicates too, because a client's second `REAL_TOPIC`
    /// would otherwise precede the one that the broker sets.
    pub fn remove(&mut self, name: &str) -> Option<ByteString> {
        let first = self.get(name)?.clone();
        self.0.retain(|(known, _)| known != name);
        Some(first)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ByteString, &ByteString)> {
        self.0.iter().map(|(name, value)| (name, value))
    }

    /// The text form, with the trailing terminator that 5.x brokers write.
    #[must_use]
    pub fn encode(&self) -> ByteString {
        let mut text = String::with_capacity(self.0.iter().map(|(name, value)| name.len() + value.len() + 2).sum());
        for (name, value) in &self.0 {
            push(&mut text, name, value);
        }
        text.into()
    }

    /// Makes an external text usable as a property value: replaces control characters, which could be separators, by
    /// blanks and cuts the text at `limit` bytes.
    #[must_use]
    pub fn one_line(text: &str, limit: usize) -> String {
        let text = &text[..text.floor_char_boundary(limit)];
        text.chars().map(|char| if char.is_control() { ' ' } else { char }).collect()
    }

    /// Stores the error of the last delivery. An empty text removes the previous error. So does a text for which there
    /// is no room.
    pub fn set_handler_error(&mut self, error: &str) {
        self.remove(name::HANDLER_ERROR);
        let room = (MAX_PROPERTIES_BYTES - ROOM_BESIDE_ERROR).saturating_sub(self.encode().len());
        self.set(name::HANDLER_ERROR, Self::one_line(error, room.min(MAX_ERROR_BYTES)));
    }

    /// Returns true if a name or value contains a separator character.
    #[must_use]
    pub fn has_separator(text: &str) -> bool {
        text.contains([NAME_END, VALUE_END])
    }
}

impl<N: Into<ByteString>, V: Into<ByteString>> FromIterator<(N, V)> for Properties {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut properties = Self::default();
        for (name, value) in pairs {
            properties.set(name, value);
        }
        properties
    }
}

/// Finds the value of one property in the text form without parsing the rest.
#[must_use]
pub fn find<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    fields(text).find_map(|field| value_of(field, name))
}

/// The pairs of a text form in order, without those with an empty name or value.
pub fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let whole = |(name, value): &(&str, &str)| !name.is_empty() && !value.is_empty();
    fields(text).filter_map(move |field| cut(field, NAME_END).filter(whole))
}

/// The unparsed fields of a text form, for callers that need few of them. See [`value_of`].
pub fn fields(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (field, behind) = cut(rest, VALUE_END).unwrap_or((rest, ""));
        let more = !rest.is_empty();
        rest = behind;
        more.then_some(field)
    })
}

/// The field's value, if the field has this name.
#[must_use]
pub fn value_of<'t>(field: &'t str, name: &str) -> Option<&'t str> {
    let value = field.strip_prefix(name)?.strip_prefix(NAME_END)?;
    (!value.is_empty() && !name.is_empty()).then_some(value)
}

fn cut(text: &str, separator: char) -> Option<(&str, &str)> {
    let at = position(text.as_bytes(), separator as u8)?;
    Some((&text[..at], &text[at + 1..]))
}

/// Finds the first `wanted` byte, eight bytes at a time. Faster on short texts than a general search, which has a
/// start-up cost.
fn position(bytes: &[u8], wanted: u8) -> Option<usize> {
    const LOW_BITS: u64 = 0x7F7F_7F7F_7F7F_7F7F;
    let all = u64::from_be_bytes([wanted; 8]);
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let different = u64::from_be_bytes(*word) ^ all;
        // The high bit is set for each byte that is zero in `different`.
        let found = !(((different & LOW_BITS) + LOW_BITS) | different | LOW_BITS);
        if found != 0 {
            return Some(index * 8 + found.leading_zeros() as usize / 8);
        }
    }
    let at = rest.iter().position(|byte| *byte == wanted)?;
    Some(bytes.len() - rest.len() + at)
}

/// Appends one pair of a text form.
pub fn push(text: &mut String, name: &str, value: &str) {
    text.push_str(name);
    text.push(NAME_END);
    text.push_str(value);
    text.push(VALUE_END);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_apache_reads_it() {
        for (text, expected) in [
            ("", ""),
            ("a\u{1}b\u{2}", "a=b"),
            ("a\u{1}b\u{2}c\u{1}d", "a=b,c=d"),
            ("a\u{1}\u{2}\u{1}b\u{2}junk\u{2}c\u{1}d\u{2}", "c=d"),
        ] {
            let read = Properties::parse(&text.into());
            assert_eq!(read.iter().map(|(n, v)| format!("{n}={v}")).collect::<Vec<_>>().join(","), expected);
            assert_eq!(Properties::parse(&read.encode()), read);
            for (name, value) in read.iter() {
                assert_eq!(find(text, name), Some(&**value), "{name} in {text:?}");
            }
            for name in ["", "b", "junk", "nothing"] {
                assert_eq!(find(text, name), None, "{name} in {text:?}");
            }
        }
    }

    #[test]
    fn a_separator_is_found_wherever_it_stands() {
        for length in 0..40 {
            let mut bytes = [vec![0x82, 3, 0], vec![0x7F; 40]].concat();
            bytes.rotate_left(length % 5);
            bytes.truncate(length);
            assert_eq!(position(&bytes, 2), None);
            for at in (0..length).rev() {
                bytes[at] = 2;
                assert_eq!(position(&bytes, 2), Some(at), "of {length} bytes");
            }
        }
    }
}
