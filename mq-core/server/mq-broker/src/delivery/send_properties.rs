//! Reads what the properties of an incoming message ask for, and writes the properties to store.
//!
//! Works on the text form, so that a message costs one scan and one allocation.

use mq_protocol::ByteString;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::{self, name, push};

use crate::delivery::timers::DeliveryTime;

/// Clients must not store names with this prefix, because the broker and its peers use them for themselves.
const TRANSIENT_PREFIX: &str = "__RMQ.TRANSIENT.";
const PROPERTY_CRC: &str = "__CRC32#";
/// Rough size of the properties for a delivery time, real topic and real queue.
const REAL_QUEUE_BYTES: usize = 256;
const TIMERS: [&str; 3] = [name::TIMER_DELIVER_MS, name::TIMER_DELAY_MS, name::TIMER_DELAY_SEC];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ParsedSendProperties<'t> {
    pub(crate) unique_key: Option<&'t str>,
    /// 0 means no delay.
    pub(crate) delay_level: u32,
    /// True for a half message, which is invisible until its transaction commits.
    pub(crate) transactional: bool,
    pub(crate) time: Option<DeliveryTime<'t>>,
    /// True if it recalls a waiting message (`TIMER_DEL_UNIQKEY`).
    pub(crate) is_recall: bool,
    /// True if it has waited already and must not wait again (`TIMER_OUT_MS`).
    pub(crate) came_from_timer: bool,
    pub(crate) priority: Option<u32>,
    pub(crate) lite_topic: Option<&'t str>,
    pub(crate) has_order_key: bool,
    /// The queue of the order key, as `BROKER_NAME:QUEUE_ID`.
    pub(crate) order_home: Option<&'t str>,
    /// The name of a property in which the gRPC front end records the sender of a half message.
    pub(crate) sender_property: Option<&'t str>,
    pub(crate) delay_from_commit: Option<&'t str>,
    /// The delay from the commit that a forwarded message has waited for already.
    pub(crate) waited: Option<&'t str>,
    /// True with any delay level or a sharding key. A priority does not count then.
    pub(crate) has_level: bool,
    pub(crate) has_sharding_key: bool,
    /// The client that waits for a reply to this message (`REPLY_TO_CLIENT`). The reply names it, too.
    pub(crate) requester: Option<&'t str>,
    /// The topic from which a retried message or a dead letter came.
    pub(crate) retry_topic: Option<&'t str>,
    /// True if a consumer has popped it before (`1ST_POP_TIME`).
    pub(crate) was_popped: bool,
    /// `WAIT=false`: the response does not wait for the disk.
    pub(crate) no_wait: bool,
    /// True if the text can be stored as it came, with only the broker's additions.
    pub(crate) is_verbatim: bool,
}

impl<'t> ParsedSendProperties<'t> {
    pub(crate) fn parse(text: &'t str) -> Self {
        let mut options = Self { is_verbatim: true, ..Self::default() };
        let mut bytes = 0;
        for (key, value) in properties::pairs(text) {
            bytes += key.len() + value.len() + 2;
            options.is_verbatim &= !may_be_dropped(key);
            match key {
                name::UNIQ_KEY => options.unique_key = Some(value),
                name::DELAY => (options.delay_level, options.has_level) = (value.parse().unwrap_or(0), true),
                name::SHARDING_KEY => options.has_sharding_key = true,
                name::PRIORITY => options.priority = value.parse().ok(),
                name::LITE_TOPIC => options.lite_topic = Some(value),
                name::TIMER_OUT_MS => options.came_from_timer = true,
                name::TIMER_DELETE_KEY => options.is_recall = true,
                name::TRANSACTION_PREPARED => options.transactional = value.eq_ignore_ascii_case("true"),
                name::ORDER_KEY => options.has_order_key = true,
                name::ORDER_HOME => options.order_home = Some(value),
                name::SENDER | name::SENDER_USER => options.sender_property = Some(key),
                name::DELAY_FROM_COMMIT_MS => options.delay_from_commit = Some(value),
                name::WAITED_MS => options.waited = options.waited.or(Some(value)),
                name::REPLY_TO_CLIENT => options.requester = Some(value),
                name::RETRY_TOPIC => options.retry_topic = options.retry_topic.or(Some(value)),
                name::FIRST_POP_TIME => options.was_popped = true,
                name::WAIT => options.no_wait = value.eq_ignore_ascii_case("false"),
                key => {
                    if let Some(time) = DeliveryTime::from_property(key, value) {
                        options.time = Some(options.time.map_or(time, |known| known.min(time)));
                    }
                }
            }
        }
        // Otherwise a name or value is empty, or the last terminator is missing.
        options.is_verbatim &= bytes == text.len();
        options
    }

    /// Returns the priority, unless the message asks for another kind of delivery.
    pub(crate) fn effective_priority(&self) -> Option<u32> {
        let plain = !self.transactional && !self.has_level && self.time.is_none() && !self.has_sharding_key;
        if plain { self.priority } else { None }
    }
}

/// The topic and queue to which a waiting message is delivered later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RealQueue<'a> {
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
}

/// What the broker adds to every message. It is made once from the configuration.
#[derive(Clone, Debug)]
pub(crate) struct BrokerAddedProperties {
    text: String,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MessagePropertyEdits<'a> {
    /// The key that the broker made because the client sent none.
    pub(crate) unique_key: Option<&'a str>,
    pub(crate) real_queue: Option<RealQueue<'a>>,
    /// Removes the timer properties, because a delay level takes precedence.
    pub(crate) drop_timers: bool,
    /// Removes the delay of a dead letter.
    pub(crate) drop_delay: bool,
    /// Removes the priority of messages that cannot have one.
    pub(crate) drop_priority: bool,
    /// The timer slot in which the message waits.
    pub(crate) slot: Option<UnixMillis>,
}

impl BrokerAddedProperties {
    pub(crate) fn new(region: &str, trace_on: bool, cluster: &str) -> Self {
        let mut text = String::new();
        push(&mut text, name::MSG_REGION, region);
        push(&mut text, name::TRACE_ON, if trace_on { "true" } else { "false" });
        push(&mut text, name::CLUSTER, cluster);
        Self { text }
    }

    /// Returns the properties to store for those that the client sent. `is_verbatim` comes from
    /// [`ParsedSendProperties`].
    pub(crate) fn apply(&self, sent: &str, is_verbatim: bool, changes: MessagePropertyEdits<'_>) -> ByteString {
        let key_bytes = changes.unique_key.map_or(0, |key| name::UNIQ_KEY.len() + key.len() + 2);
        let queue_bytes = if changes.slot.is_some() || changes.real_queue.is_some() { REAL_QUEUE_BYTES } else { 0 };
        let mut text = String::with_capacity(sent.len() + self.text.len() + key_bytes + queue_bytes);
        if is_verbatim {
            text.push_str(sent);
        } else {
            for (key, value) in properties::pairs(sent).filter(|(key, _)| !is_dropped(key, changes)) {
                push(&mut text, key, value);
            }
        }
        text.push_str(&self.text);
        if let Some(key) = changes.unique_key {
            push(&mut text, name::UNIQ_KEY, key);
        }
        if let Some(slot) = changes.slot {
            push(&mut text, name::TIMER_OUT_MS, &slot.0.to_string());
        }
        if let Some(queue) = changes.real_queue {
            push(&mut text, name::REAL_TOPIC, queue.topic);
            push(&mut text, name::REAL_QUEUE_ID, &queue.queue_id.to_string());
        }
        text.into()
    }
}

/// Returns true for every key that [`is_dropped`] removes under some changes.
fn may_be_dropped(key: &str) -> bool {
    let all = MessagePropertyEdits {
        real_queue: Some(RealQueue { topic: "", queue_id: 0 }),
        drop_timers: true,
        drop_delay: true,
        drop_priority: true,
        ..MessagePropertyEdits::default()
    };
    is_dropped(key, all)
}

fn is_dropped(key: &str, changes: MessagePropertyEdits<'_>) -> bool {
    match key {
        name::MSG_REGION | name::TRACE_ON | name::CLUSTER | name::POP_CK | PROPERTY_CRC => true,
        // The broker wrote these on the message from which the sender has copied its properties.
        name::FOLLOWERS | name::DELAYED_SINCE_MS | name::DELAYED_LEVEL | name::NEXT_TRY_MS => true,
        // It identifies a timer in a drain, so a forged one could displace another timer.
        name::TIMER_FIRST_OFFSET => true,
        // A new timer that looks rolled has no first offset, so a drain would have to wait until it is due.
        name::TIMER_ROLL_TIMES => true,
        name::REAL_TOPIC | name::REAL_QUEUE_ID => changes.real_queue.is_some(),
        name::DELAY => changes.drop_delay,
        name::PRIORITY => changes.drop_priority,
        key => key.starts_with(TRANSIENT_PREFIX) || (changes.drop_timers && TIMERS.contains(&key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(readable: &str) -> String {
        readable.replace('=', "\u{1}").replace(';', "\u{2}")
    }

    #[test]
    fn options_are_read_from_the_text() {
        let all = ParsedSendProperties {
            unique_key: Some("K"),
            delay_level: 3,
            has_level: true,
            transactional: true,
            time: Some(DeliveryTime::InMillis("5")),
            no_wait: true,
            ..ParsedSendProperties::default()
        };
        let seconds =
            ParsedSendProperties { time: Some(DeliveryTime::InSeconds("7")), ..ParsedSendProperties::default() };
        for (sent, expected) in [
            ("", ParsedSendProperties { is_verbatim: true, ..ParsedSendProperties::default() }),
            (
                "a=b;UNIQ_KEY=K;",
                ParsedSendProperties { unique_key: Some("K"), is_verbatim: true, ..ParsedSendProperties::default() },
            ),
            ("a=b;UNIQ_KEY=K", ParsedSendProperties { unique_key: Some("K"), ..ParsedSendProperties::default() }),
            ("UNIQ_KEY=K;DELAY=3;TRAN_MSG=true;TIMER_DELAY_MS=5;WAIT=false", all),
            ("TIMER_DELIVER_MS=9;TIMER_DELAY_SEC=7;TIMER_DELAY_MS=5;", seconds),
            (
                "DELAY=-1;TRAN_MSG=false;WAIT=true;",
                ParsedSendProperties { has_level: true, ..ParsedSendProperties::default() },
            ),
            ("DELAY=x;UNIQ_KEY=;", ParsedSendProperties { has_level: true, ..ParsedSendProperties::default() }),
        ] {
            assert_eq!(ParsedSendProperties::parse(&text(sent)), expected, "{sent}");
        }
    }

    #[test]
    fn priority_counts_on_plain_messages_only() {
        for (sent, expected) in [
            ("_SYS_MSG_PRIORITY_=3", Some(3)),
            ("_SYS_MSG_PRIORITY_=-1", None),
            ("_SYS_MSG_PRIORITY_=high", None),
            ("_SYS_MSG_PRIORITY_=3;TRAN_MSG=false", Some(3)),
            ("_SYS_MSG_PRIORITY_=3;TRAN_MSG=true", None),
            ("_SYS_MSG_PRIORITY_=3;DELAY=0", None),
            ("_SYS_MSG_PRIORITY_=3;TIMER_DELAY_SEC=1", None),
            ("_SYS_MSG_PRIORITY_=3;__SHARDINGKEY=k", None),
        ] {
            assert_eq!(ParsedSendProperties::parse(&text(sent)).effective_priority(), expected, "{sent}");
        }
    }

    #[test]
    fn broker_adds_its_properties_and_drops_reserved_ones() {
        let stamp = BrokerAddedProperties::new("R", true, "C");
        let real = RealQueue { topic: "T", queue_id: 2 };
        for (sent, changes, stored) in [
            ("", MessagePropertyEdits::default(), ""),
            ("a=b", MessagePropertyEdits::default(), "a=b;"),
            ("a=b;c=d;", MessagePropertyEdits::default(), "a=b;c=d;"),
            ("a=b;;c=;d=e;", MessagePropertyEdits::default(), "a=b;d=e;"),
            (
                "MSG_REGION=x;POP_CK=1;a=b;CLUSTER=y;__RMQ.TRANSIENT.q=1;__CRC32#=9;",
                MessagePropertyEdits::default(),
                "a=b;",
            ),
            (
                "TIMER_DELAY_SEC=1;DELAY=2;",
                MessagePropertyEdits { drop_timers: true, ..MessagePropertyEdits::default() },
                "DELAY=2;",
            ),
            ("DELAY=2;", MessagePropertyEdits { drop_delay: true, ..MessagePropertyEdits::default() }, ""),
        ] {
            let sent = text(sent);
            let expected = text(&format!("{stored}MSG_REGION=R;TRACE_ON=true;CLUSTER=C;"));
            assert_eq!(stamp.apply(&sent, ParsedSendProperties::parse(&sent).is_verbatim, changes), expected, "{sent}");
        }
        let changes =
            MessagePropertyEdits { unique_key: Some("K"), real_queue: Some(real), ..MessagePropertyEdits::default() };
        let stored = stamp.apply(&text("REAL_TOPIC=forged;"), false, changes);
        assert_eq!(stored, text("MSG_REGION=R;TRACE_ON=true;CLUSTER=C;UNIQ_KEY=K;REAL_TOPIC=T;REAL_QID=2;"));
    }
}
