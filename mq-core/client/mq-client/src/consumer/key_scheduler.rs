//! Decides which pulled messages of one queue an orderly consumer may handle next. Pure.
//!
//! A key has one worker for as long as it has messages. The worker takes a batch only after its last one is done.

use std::collections::{HashMap, VecDeque};

use mq_protocol::ByteString;
use mq_protocol::body::StuckKey;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::{MAX_ERROR_BYTES, Properties};

use crate::message::ReceivedMessage;

/// Reports cut a key at this length, because any producer can choose it.
const MAX_REPORTED_KEY_BYTES: usize = 256;

/// The keys that have a worker. The queue's flow control limits their messages, and thus their number.
#[derive(Default)]
pub(super) struct KeyScheduler {
    keys: HashMap<ByteString, KeyBacklog>,
}

#[derive(Default)]
struct KeyBacklog {
    /// The messages behind the worker's batch.
    waiting: VecDeque<ReceivedMessage>,
    /// The report about the worker's batch, if that has failed.
    stuck: Option<StuckKey>,
}

impl KeyScheduler {
    /// Appends a message to its key. Returns true if the caller must start a worker for the key.
    pub(super) fn push(&mut self, key: &ByteString, message: ReceivedMessage) -> bool {
        let needs_worker = !self.keys.contains_key(key);
        self.keys.entry(key.clone()).or_default().waiting.push_back(message);
        needs_worker
    }

    /// Returns up to `size` messages to a worker whose last batch is done. `None`: the worker must end.
    pub(super) fn next_batch(&mut self, key: &ByteString, size: usize) -> Option<Vec<ReceivedMessage>> {
        let backlog = self.keys.get_mut(key).expect("a key stays until its worker ends");
        if backlog.waiting.is_empty() {
            self.keys.remove(key);
            return None;
        }
        backlog.stuck = None;
        let size = size.clamp(1, backlog.waiting.len());
        Some(backlog.waiting.drain(..size).collect())
    }

    /// Returns the end of the worker's batch to the front of its key's messages.
    pub(super) fn put_back(&mut self, key: &ByteString, messages: Vec<ReceivedMessage>) {
        let backlog = self.keys.get_mut(key).expect("a key stays until its worker ends");
        for message in messages.into_iter().rev() {
            backlog.waiting.push_front(message);
        }
    }

    /// Records a failure of the worker's batch, which begins with `first`. Returns the updated report.
    pub(super) fn record_failure(
        &mut self,
        key: &ByteString,
        first: &ReceivedMessage,
        error: &str,
        now: UnixMillis,
    ) -> StuckKey {
        let backlog = self.keys.get_mut(key).expect("a key stays until its worker ends");
        let stuck = backlog.stuck.get_or_insert_with(|| StuckKey {
            key: Properties::one_line(key, MAX_REPORTED_KEY_BYTES),
            queue: (*first.queue).clone(),
            offset: first.queue_offset,
            attempts: 0,
            since: now,
            error: String::new(),
        });
        stuck.attempts += 1;
        stuck.error = Properties::one_line(error, MAX_ERROR_BYTES);
        stuck.clone()
    }

    pub(super) fn stuck_keys(&self) -> impl Iterator<Item = &StuckKey> {
        self.keys.values().filter_map(|backlog| backlog.stuck.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::QueueOffset;

    use super::*;
    use crate::message::Message;

    /// Runs a script, and returns the result of each step. `+a` pushes a message of key `a`, `>a` takes a batch of up
    /// to two, `!a` fails that batch, and `?` counts the stuck keys. A step's number is its offset and its time.
    fn run(script: &str) -> String {
        let mut scheduler = KeyScheduler::default();
        let mut batches: HashMap<&str, Vec<ReceivedMessage>> = HashMap::new();
        let mut results = Vec::new();
        for (number, step) in (0_u32..).zip(script.split(' ')) {
            let (operation, name) = step.split_at(1);
            let key = ByteString::from(name);
            results.push(match operation {
                "+" => {
                    let mut message = ReceivedMessage::undelivered(Message::new("T", "body"));
                    message.queue_offset = QueueOffset(number.into());
                    String::from(if scheduler.push(&key, message) { "start" } else { "wait" })
                }
                ">" => {
                    let batch = scheduler.next_batch(&key, 2).unwrap_or_default();
                    let offsets: Vec<u64> = batch.iter().map(|message| message.queue_offset.0).collect();
                    batches.insert(name, batch);
                    format!("{offsets:?}")
                }
                "!" => {
                    let stuck = scheduler.record_failure(&key, &batches[name][0], "error", UnixMillis(number.into()));
                    format!("{}x{}@{}", stuck.offset, stuck.attempts, stuck.since)
                }
                _ => scheduler.stuck_keys().count().to_string(),
            });
        }
        results.join(" ")
    }

    #[test]
    fn each_key_has_one_worker_that_gets_its_messages_in_order() {
        // A failure is shown as OFFSETxATTEMPTS@SINCE.
        for (case, script, expected) in [
            ("batches keep the order", "+a +a +a >a >a >a", "start wait wait [0, 1] [2] []"),
            ("a batch has one key", "+a +b +a >b >a", "start start wait [1] [0, 2]"),
            ("the empty key is a key", "+ +a + >", "start start wait [0, 2]"),
            ("a running batch holds its key", "+a >a +a >a", "start [0] wait [2]"),
            ("an idle key is forgotten", "+a >a >a +a", "start [0] [] start"),
            ("a failure holds only its key", "+a >a !a +a +b >b ?", "start [0] 0x1@2 wait start [4] 1"),
            ("retries keep the first time", "+a >a !a !a", "start [0] 0x1@2 0x2@2"),
            ("the next batch has no failures", "+a >a !a +a >a ? !a", "start [0] 0x1@2 wait [3] 0 3x1@6"),
        ] {
            assert_eq!(run(script), expected, "{case}");
        }
    }
}
