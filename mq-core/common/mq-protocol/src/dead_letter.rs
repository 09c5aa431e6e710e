//! The JSON bodies of the requests that list, resend and dismiss dead letters: our own codes 7040 to 7045.
//!
//! Each request goes to one master, and concerns the dead letters of one group on that broker. A request does a bounded
//! amount of work, and its response has the cursor of the rest. So a client repeats it until [`DeadLetterCursor::is_done`],
//! also after a response that has found nothing. A group without dead letters gets an empty response, not an error.

use base64::Engine;
use serde::{Deserialize, Serialize};

use crate::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use crate::java::BASE64;

/// The most rows of a page, and the most ids of a filter.
pub const MAX_LISTED_DEAD_LETTERS: usize = 1000;
/// The error of a dead letter that `SKIP_MESSAGE` has made.
pub const SKIPPED_ERROR: &str = "skipped by an operator";
/// A pattern is cut behind this many bytes, so that a long tail does not split a group.
const MAX_PATTERN_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum DeadLetterState {
    /// Nobody has dealt with it. The broker keeps it, and counts and alerts include it.
    #[default]
    Open,
    /// The group has got a copy. If the copy fails too, it becomes another dead letter.
    Resent,
    /// An operator has given it up.
    Dismissed,
}

impl DeadLetterState {
    pub const ALL: [Self; 3] = [Self::Open, Self::Resent, Self::Dismissed];

    /// Returns the word for operators, which is also the one in JSON.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Resent => "resent",
            Self::Dismissed => "dismissed",
        }
    }
}

/// The place of a dead letter in its group's topic `%DLQ%group` on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeadLetterId {
    pub queue: QueueId,
    pub offset: QueueOffset,
}

/// Selects the dead letters that meet all of its conditions. The default selects all open ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterFilter {
    /// No state means [`DeadLetterState::Open`].
    pub states: Vec<DeadLetterState>,
    /// An error or its pattern. It selects the letters whose error has the same [`error_pattern`]. An empty text
    /// selects those without an error.
    pub error: Option<String>,
    /// One of a message's keys, or its unique key.
    pub key: Option<String>,
    /// The topic from which the group has consumed the message.
    pub topic: Option<String>,
    /// The earliest time at which the message became a dead letter.
    pub from: Option<UnixMillis>,
    /// The latest such time, inclusive.
    pub to: Option<UnixMillis>,
    /// At most [`MAX_LISTED_DEAD_LETTERS`]. `None` is no condition, and an empty list selects nothing.
    pub ids: Option<Vec<DeadLetterId>>,
}

/// The offsets `from..until` of one queue of dead letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterSpan {
    pub queue: QueueId,
    pub from: QueueOffset,
    pub until: QueueOffset,
}

/// The dead letters that a series of requests has still to look at.
///
/// The first request fixes its ends. A resent message that fails again lies behind them, so it is not resent in a loop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterCursor {
    pub spans: Vec<DeadLetterSpan>,
}

impl DeadLetterCursor {
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.spans.iter().all(|span| span.from >= span.until)
    }
}

/// The body of `SUMMARIZE_DEAD_LETTERS` (7041) and of `DISMISS_DEAD_LETTERS` (7043), and a part of the other requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterSelection {
    pub group: String,
    pub filter: DeadLetterFilter,
    /// `rest` of the previous response, or `start` of a preview. `None`: all dead letters that exist now.
    pub cursor: Option<DeadLetterCursor>,
}

/// The body of `LIST_DEAD_LETTERS` (7040). The response is a [`DeadLetterPage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterListRequest {
    pub selection: DeadLetterSelection,
    /// The most rows. The broker keeps it between 1 and [`MAX_LISTED_DEAD_LETTERS`].
    pub limit: u32,
}

/// A dead letter without its body. `VIEW_MESSAGE_BY_ID` returns the whole message at `log_offset`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterRow {
    pub id: DeadLetterId,
    pub state: DeadLetterState,
    pub log_offset: LogOffset,
    /// The id that contains the broker's address and `log_offset`.
    pub offset_message_id: String,
    /// The producer's id of the message, or else `offset_message_id`.
    pub unique_key: String,
    /// The topic from which the group has consumed it. A dead letter without one cannot be resent.
    pub topic: Option<String>,
    pub tag: Option<String>,
    pub keys: Vec<String>,
    /// The handler's last error, if its client has sent it.
    pub error: Option<String>,
    pub reconsume_times: i32,
    pub born_at: UnixMillis,
    /// When it became a dead letter.
    pub stored_at: UnixMillis,
    /// The size as stored, which may be compressed.
    pub body_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterPage {
    /// Ordered by id, so the oldest of a queue comes first. There may be fewer than the limit before the end.
    pub rows: Vec<DeadLetterRow>,
    pub rest: DeadLetterCursor,
}

/// The selected dead letters whose errors have one pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterErrorGroup {
    /// See [`error_pattern`]. It is empty for dead letters without an error.
    pub pattern: String,
    /// The whole error of one of them.
    pub example: String,
    pub count: u64,
    pub oldest: UnixMillis,
    pub newest: UnixMillis,
    /// Their original topics, sorted.
    pub topics: Vec<String>,
}

impl DeadLetterErrorGroup {
    /// Adds a group with the same pattern, from another response or another broker.
    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.oldest = self.oldest.min(other.oldest);
        self.newest = self.newest.max(other.newest);
        for topic in other.topics {
            if let Err(index) = self.topics.binary_search(&topic) {
                self.topics.insert(index, topic);
            }
        }
    }
}

/// The response to `SUMMARIZE_DEAD_LETTERS` (7041). It is also the preview of a resend or a dismissal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterErrorSummary {
    /// The selected dead letters between `start` and `rest`, ordered by pattern.
    pub errors: Vec<DeadLetterErrorGroup>,
    /// Where this request began. A change that begins at `start` of a preview's first response touches no dead letter
    /// that came after the preview.
    pub start: DeadLetterCursor,
    pub rest: DeadLetterCursor,
}

/// The body of `RESEND_DEAD_LETTERS` (7042). The response is a [`DeadLetterChange`].
///
/// The broker appends the copies and the new states atomically, so repeating a request for open dead letters is safe.
/// A filter with another state than `Open` sends closed ones again, and is rejected unless it has `ids`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterResendRequest {
    pub selection: DeadLetterSelection,
    /// Replaces the body of the copy. The filter must have exactly one id.
    pub body: Option<ReplacementBody>,
}

/// An uncompressed message body. JSON has it in base64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacementBody(pub Vec<u8>);

impl Serialize for ReplacementBody {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for ReplacementBody {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        BASE64.decode(text.as_bytes()).map(Self).map_err(|_| serde::de::Error::custom("a body is not in base64"))
    }
}

/// The response to `RESEND_DEAD_LETTERS` (7042) and `DISMISS_DEAD_LETTERS` (7043). A dismissal changes only open dead
/// letters, whatever states its filter names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeadLetterChange {
    /// The dead letters that this request has resent or dismissed.
    pub changed: u64,
    /// The copies that the group gets. Dead letters with the same topic, unique key and content share one.
    pub copies: u64,
    /// The selected dead letters that cannot be resent, for example because their topic is gone. They keep their state.
    pub failed: u64,
    /// Why the first of those cannot be resent.
    pub failure: Option<String>,
    pub rest: DeadLetterCursor,
}

/// The body of `REDELIVER_MESSAGE` (7044), which delivers a stored message again, to one group alone. The group need
/// not be online. If the message is a dead letter of that group, it counts as resent. The response has no body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RedeliveryRequest {
    pub group: String,
    pub log_offset: LogOffset,
}

/// The body of `SKIP_MESSAGE` (7045), which makes a group's next message of a queue an open dead letter, and moves the
/// group behind it. It is rejected if the group is at another offset. The response has no body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SkipRequest {
    pub group: String,
    pub topic: String,
    pub queue: QueueId,
    pub offset: QueueOffset,
}

/// Returns what errors have in common that differ only in ids and numbers: each word with a digit becomes `#`. A word
/// consists of ASCII letters, digits and `-`, so `order-17` and a UUID are one word each. A pattern is its own pattern.
#[must_use]
pub fn error_pattern(error: &str) -> String {
    let is_in_word = |character: char| character.is_ascii_alphanumeric() || character == '-';
    let mut pattern = String::new();
    let mut rest = error;
    while let Some(first) = rest.chars().next() {
        let word_bytes = rest.find(|character| !is_in_word(character)).unwrap_or(rest.len());
        let (part, after) = rest.split_at(word_bytes.max(first.len_utf8()));
        let part = if part.bytes().any(|byte| byte.is_ascii_digit()) { "#" } else { part };
        pattern.push_str(part);
        if pattern.len() >= MAX_PATTERN_BYTES {
            break;
        }
        rest = after;
    }
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{from_json, to_json};

    #[test]
    fn errors_share_a_pattern_when_they_differ_only_in_ids_and_numbers() {
        let long = "no such account ".repeat(20);
        for (one, other, is_shared) in [
            ("order-7 is over 90.5", "order-1234 is over 100.25", true),
            ("no row 3f2b8c1e-aaaa-4bbb-8ccc-0123456789ab", "no row 00000000-1111-4222-8333-abcdefabcdef", true),
            ("订单17不存在", "订单2048不存在", true),
            (&format!("{long}a"), &format!("{long}b"), true),
            ("order 7 is unknown", "order 7 is closed", false),
            ("", "7", false),
        ] {
            let pattern = error_pattern(one);
            assert_eq!(pattern == error_pattern(other), is_shared, "{one} and {other}");
            assert_eq!(error_pattern(&pattern), pattern);
        }
    }

    #[test]
    fn resend_request_keeps_every_byte_of_its_body() {
        let filter = DeadLetterFilter {
            states: DeadLetterState::ALL.into(),
            ids: Some(vec![DeadLetterId { queue: QueueId(1), offset: QueueOffset(7) }]),
            ..DeadLetterFilter::default()
        };
        let selection = DeadLetterSelection { group: "g".to_owned(), filter, cursor: None };
        let request = DeadLetterResendRequest { selection, body: Some(ReplacementBody((0..=u8::MAX).collect())) };
        assert_eq!(from_json::<DeadLetterResendRequest>("request", &to_json(&request)).unwrap(), request);
    }
}
