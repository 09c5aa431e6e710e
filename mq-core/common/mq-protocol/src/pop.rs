//! Text formats of pop consumption: receipt handles, the queues behind a response's messages, retry topics, bit sets.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use crate::java::BASE64;
use crate::topic::RETRY_PREFIX;

/// The revive queue for ordered pops. Nothing revives their messages, because the whole queue waits for them.
pub const ORDERLY: u32 = 999;
/// Stands for the revive queue in the handles of a group whose deliveries the broker schedules.
pub const SCHEDULED: u32 = 998;
/// The limit of messages in one pop, because a checkpoint has 32 bits.
pub const MAX_MESSAGES: usize = 32;

/// The kind of topic that contains a popped message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PopTopicKind {
    Normal,
    /// `%RETRY%group_topic`.
    RetryV1,
    /// `%RETRY%group+topic`.
    RetryV2,
}

impl PopTopicKind {
    pub const RETRIES: [Self; 2] = [Self::RetryV1, Self::RetryV2];

    #[must_use]
    pub fn topic(self, topic: &str, group: &str) -> String {
        match self {
            Self::Normal => topic.to_owned(),
            Self::RetryV1 => format!("{RETRY_PREFIX}{group}_{topic}"),
            Self::RetryV2 => format!("{RETRY_PREFIX}{group}+{topic}"),
        }
    }

    /// The kind of a topic, according to its name.
    #[must_use]
    pub fn from_topic(topic: &str) -> Self {
        match topic.strip_prefix(RETRY_PREFIX) {
            None => Self::Normal,
            Some(rest) if rest.contains('+') => Self::RetryV2,
            Some(_) => Self::RetryV1,
        }
    }
}

impl fmt::Display for PopTopicKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Normal => "0",
            Self::RetryV1 => "1",
            Self::RetryV2 => "2",
        })
    }
}

impl FromStr for PopTopicKind {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "0" => Ok(Self::Normal),
            "1" => Ok(Self::RetryV1),
            "2" => Ok(Self::RetryV2),
            _ => Err(()),
        }
    }
}

/// The original topic of a pop retry topic of this group. Other topics are returned unchanged.
#[must_use]
pub fn normal_topic<'t>(topic: &'t str, group: &str) -> &'t str {
    let rest = topic.strip_prefix(RETRY_PREFIX).and_then(|rest| rest.strip_prefix(group));
    rest.and_then(|rest| rest.strip_prefix(['_', '+'])).unwrap_or(topic)
}

/// A receipt handle: the property `POP_CK`, and `extraInfo` in requests about a popped message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReceiptHandle {
    pub start_offset: QueueOffset,
    pub pop_time: UnixMillis,
    pub invisible_time: i64,
    pub revive_qid: u32,
    pub mark: PopTopicKind,
    pub broker_name: String,
    pub queue_id: QueueId,
    /// The message's offset. Old clients omit it.
    pub offset: Option<QueueOffset>,
    /// Where the message's record lies. Only the handles of gRPC clients have it.
    pub log_offset: Option<LogOffset>,
    /// The lite topic from which the message was received. Apache's handles do not have this word.
    pub lite_topic: Option<String>,
}

impl ReceiptHandle {
    /// Returns when the message is delivered again, unless it is acknowledged before.
    #[must_use]
    pub fn expires_at(&self) -> UnixMillis {
        UnixMillis(self.pop_time.0.saturating_add(self.invisible_time))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a receipt handle (ckOffset popTime invisibleTime reviveQid retry brokerName queueId msgOffset)")]
pub struct ReceiptHandleError(String);

impl FromStr for ReceiptHandle {
    type Err = ReceiptHandleError;

    fn from_str(text: &str) -> Result<Self, ReceiptHandleError> {
        read_handle(text).ok_or_else(|| ReceiptHandleError(text.chars().take(256).collect()))
    }
}

fn read_handle(text: &str) -> Option<ReceiptHandle> {
    let mut words = text.split(' ');
    Some(ReceiptHandle {
        start_offset: words.next()?.parse().ok()?,
        pop_time: words.next()?.parse().ok()?,
        invisible_time: words.next()?.parse().ok()?,
        revive_qid: words.next()?.parse().ok()?,
        mark: words.next()?.parse().ok()?,
        broker_name: words.next()?.to_owned(),
        queue_id: words.next()?.parse().ok()?,
        offset: words.next().map(str::parse).transpose().ok()?,
        // Apache's proxy writes -1 if it does not know the offset.
        log_offset: words.next().and_then(|word| word.parse().ok()),
        lite_topic: words.next().map(str::to_owned),
    })
}

impl fmt::Display for ReceiptHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start_offset, pop_time, invisible_time, revive_qid, mark, broker_name, queue_id, .. } = self;
        write!(f, "{start_offset} {pop_time} {invisible_time} {revive_qid} {mark} {broker_name} {queue_id}")?;
        let Some(offset) = self.offset else { return Ok(()) };
        write!(f, " {offset}")?;
        let Some(log_offset) = self.log_offset else { return Ok(()) };
        write!(f, " {log_offset}")?;
        self.lite_topic.iter().try_for_each(|name| write!(f, " {name}"))
    }
}

/// The messages of one queue in the response to a pop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoppedQueueOffsets {
    pub mark: PopTopicKind,
    pub queue_id: QueueId,
    pub start_offset: QueueOffset,
    /// Ascending.
    pub offsets: Vec<QueueOffset>,
}

/// `startOffsetInfo`: `mark queueId startOffset;…`.
#[must_use]
pub fn start_offset_info(shares: &[PoppedQueueOffsets]) -> String {
    joined(shares, |share| format!("{} {} {}", share.mark, share.queue_id, share.start_offset))
}

/// `msgOffsetInfo`: `mark queueId offset,offset;…`.
#[must_use]
pub fn msg_offset_info(shares: &[PoppedQueueOffsets]) -> String {
    joined(shares, |share| {
        let offsets: Vec<_> = share.offsets.iter().map(ToString::to_string).collect();
        format!("{} {} {}", share.mark, share.queue_id, offsets.join(","))
    })
}

fn joined(shares: &[PoppedQueueOffsets], one: impl Fn(&PoppedQueueOffsets) -> String) -> String {
    shares.iter().map(one).collect::<Vec<_>>().join(";")
}

/// Reads both texts. Returns `None` if they do not match.
#[must_use]
pub fn read_shares(start_offset_info: &str, msg_offset_info: &str) -> Option<Vec<PoppedQueueOffsets>> {
    let triple = |text: &str| -> Option<(PopTopicKind, QueueId, String)> {
        let mut words = text.split(' ');
        Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.to_owned()))
    };
    let parts =
        |text: &str| -> Option<Vec<_>> { text.split(';').filter(|part| !part.is_empty()).map(triple).collect() };
    let starts = parts(start_offset_info)?;
    parts(msg_offset_info)?
        .into_iter()
        .map(|(mark, queue_id, offsets)| {
            let (.., start) = starts.iter().find(|(m, q, _)| (*m, *q) == (mark, queue_id))?;
            let offsets = offsets.split(',').map(|offset| offset.parse().ok()).collect::<Option<_>>()?;
            Some(PoppedQueueOffsets { mark, queue_id, start_offset: start.parse().ok()?, offsets })
        })
        .collect()
}

/// Java's `BitSet` as JSON: its bytes in base64, lowest bit first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BitSet(Vec<u8>);

impl BitSet {
    /// The numbers of the set bits, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let bits = |(at, byte): (usize, &u8)| {
            let byte = *byte;
            (0..8u64).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| at as u64 * 8 + bit)
        };
        self.0.iter().enumerate().flat_map(bits)
    }
}

impl FromIterator<u64> for BitSet {
    fn from_iter<I: IntoIterator<Item = u64>>(bits: I) -> Self {
        let mut bytes = Vec::new();
        for bit in bits {
            let at = (bit / 8) as usize;
            if bytes.len() <= at {
                bytes.resize(at + 1, 0);
            }
            bytes[at] |= 1 << (bit % 8);
        }
        Self(bytes)
    }
}

impl Serialize for BitSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for BitSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        BASE64.decode(text.as_bytes()).map(Self).map_err(|_| serde::de::Error::custom("a bit set is not in base64"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_round_trip_and_broken_ones_are_named() {
        for text in ["0 1795257799730 20000 1 0 broker-a 0 0", "10 5 60000 999 2 b 3 15 9976", "1 2 3 4 1 b 5"] {
            let handle: ReceiptHandle = text.parse().expect(text);
            assert_eq!(handle.to_string(), text);
            let by_proxy: ReceiptHandle = format!("{handle} 9976").parse().expect("a word more");
            assert_eq!(by_proxy.start_offset, handle.start_offset);
        }
        for broken in
            ["", "1", "1 2 3 4 5 b 6 7", "1 2 3 4 0 b", "x 2 3 4 0 b 6 7", "1 2 3 4 0 b 6 x", "-1 2 3 4 0 b 6 7"]
        {
            assert!(broken.parse::<ReceiptHandle>().is_err(), "{broken:?}");
        }
    }

    #[test]
    fn retry_topics_lead_back_to_their_topic() {
        for (mark, name) in [
            (PopTopicKind::Normal, "a_T"),
            (PopTopicKind::RetryV1, "%RETRY%g_1_a_T"),
            (PopTopicKind::RetryV2, "%RETRY%g_1+a_T"),
        ] {
            assert_eq!(mark.topic("a_T", "g_1"), name);
            assert_eq!((PopTopicKind::from_topic(name), normal_topic(name, "g_1")), (mark, "a_T"));
            assert_eq!(mark.to_string().parse(), Ok(mark));
        }
        assert_eq!(normal_topic("%RETRY%g", "g"), "%RETRY%g");
    }

    #[test]
    fn queue_shares_of_a_response_have_apaches_format() {
        let share = |mark, queue, start, offsets: &[u64]| PoppedQueueOffsets {
            mark,
            queue_id: QueueId(queue),
            start_offset: QueueOffset(start),
            offsets: offsets.iter().copied().map(QueueOffset).collect(),
        };
        let shares = [share(PopTopicKind::Normal, 3, 0, &[0, 1]), share(PopTopicKind::RetryV1, 0, 4, &[4, 7])];
        let start = start_offset_info(&shares);
        let msg = msg_offset_info(&shares);
        assert_eq!((start.as_str(), msg.as_str()), ("0 3 0;1 0 4", "0 3 0,1;1 0 4,7"));
        assert_eq!(read_shares(&start, &msg).as_deref(), Some(&shares[..]));
        assert_eq!(read_shares("", "").as_deref(), Some(&[][..]));
        assert_eq!(read_shares("0 3 0", "0 4 0"), None);
    }

    #[test]
    fn bit_sets_are_javas() {
        for (bits, json) in [
            (&[][..], "\"\""),
            (&[0], "\"AQ==\""),
            (&[0, 1, 31], "\"AwAAgA==\""),
            (&[9], "\"AAI=\""),
            (&[23, 24], "\"AACAAQ==\""),
        ] {
            let set: BitSet = bits.iter().copied().collect();
            assert_eq!(serde_json::to_string(&set).expect("prints"), json);
            let read: BitSet = serde_json::from_str(json).expect("reads");
            assert_eq!(read.iter().collect::<Vec<_>>(), bits);
        }
        for broken in ["\"?\"", "\"A\"", "\"AwAAg\""] {
            assert!(serde_json::from_str::<BitSet>(broken).is_err(), "{broken}");
        }
    }
}
