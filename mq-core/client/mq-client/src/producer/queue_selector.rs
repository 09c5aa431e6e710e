//! Chooses the queue for a message, from the route's queues, the brokers to avoid, and a counter. Pure.

use std::sync::Arc;

use mq_protocol::body::MessageQueue;
use mq_protocol::java;

/// Takes turns between available brokers. A retry avoids the broker that just failed. If all brokers are to be
/// avoided, it uses one nevertheless.
pub(crate) fn round_robin<'q>(
    queues: &'q [Arc<MessageQueue>],
    index: usize,
    failed_broker: Option<&str>,
    available: impl Fn(&str) -> bool,
) -> Option<&'q Arc<MessageQueue>> {
    let in_turn = || (0..queues.len()).map(|step| &queues[(index.wrapping_add(step)) % queues.len()]);
    let other = |queue: &&Arc<MessageQueue>| failed_broker != Some(queue.broker_name.as_str());
    in_turn()
        .find(|queue| other(queue) && available(&queue.broker_name))
        .or_else(|| in_turn().find(other))
        .or_else(|| in_turn().next())
}

/// Returns the queue of a key, the same one as Java's hash selector.
pub(crate) fn by_hash<'q>(queues: &'q [Arc<MessageQueue>], key: &str) -> Option<&'q Arc<MessageQueue>> {
    let length = i32::try_from(queues.len()).ok().filter(|length| *length > 0)?;
    queues.get((java::string_hash(key) % length).unsigned_abs() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(names: &[&str]) -> Vec<Arc<MessageQueue>> {
        let queue = |(id, broker): (usize, &&str)| MessageQueue {
            topic: "T".into(),
            broker_name: (*broker).into(),
            queue_id: id as u32,
        };
        names.iter().enumerate().map(queue).map(Arc::new).collect()
    }

    #[test]
    fn round_robin_avoids_failed_and_slow_brokers_when_others_exist() {
        for (brokers, index, failed, slow, chosen) in [
            (&["a", "a", "b", "b"][..], 0, None, "", Some(0)),
            (&["a", "a", "b", "b"], 5, None, "", Some(1)),
            (&["a", "a", "b", "b"], 0, Some("a"), "", Some(2)),
            (&["a", "a", "b", "b"], 0, None, "a", Some(2)),
            (&["a", "a", "b", "b"], 0, Some("a"), "b", Some(2)),
            (&["a", "a"], 1, Some("a"), "a", Some(1)),
            (&["a"], usize::MAX, None, "", Some(0)),
            (&[], 3, None, "", None),
        ] {
            let queues = queues(brokers);
            let queue = round_robin(&queues, index, failed, |broker| broker != slow);
            assert_eq!(queue.map(|queue| queue.queue_id), chosen, "{brokers:?} {index} {failed:?} {slow}");
        }
    }

    #[test]
    fn hashes_select_as_java_does() {
        let queues = queues(&["a"; 4]);
        // String.hashCode: "" is 0, "d" 100, "TagA" 2598919, and the last one i32::MIN.
        for (key, queue) in [("", 0), ("d", 0), ("TagA", 3), ("polygenelubricants", 0)] {
            assert_eq!(by_hash(&queues, key).map(|queue| queue.queue_id), Some(queue), "{key}");
        }
        assert!(by_hash(&[], "k").is_none());
    }
}
