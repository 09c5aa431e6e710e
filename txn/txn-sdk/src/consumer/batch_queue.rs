//! Decides which of the waiting deliveries form the next batch, and when. Pure.

use tokio::time::Instant;

/// Deliveries that wait for their handlers, oldest first. The client's concurrency limits their number.
pub(super) struct BatchQueue<T> {
    max_batch: usize,
    entries: Vec<QueueEntry<T>>,
}

struct QueueEntry<T> {
    delivery: T,
    messages: usize,
    /// Equal for deliveries with the same handler and shard. `None`: the delivery joins no batch.
    batch_key: Option<usize>,
    /// From this time on, the delivery waits for no further messages.
    due: Instant,
}

impl<T> BatchQueue<T> {
    pub(super) fn new(max_batch: usize) -> Self {
        Self { max_batch, entries: Vec::new() }
    }

    pub(super) fn push(&mut self, delivery: T, messages: usize, batch_key: Option<usize>, due: Instant) {
        self.entries.push(QueueEntry { delivery, messages, batch_key, due });
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.entries.retain(|entry| keep(&entry.delivery));
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.entries.iter().map(|entry| entry.due).min()
    }

    /// Takes a batch that is full, or whose oldest delivery is due.
    pub(super) fn take(&mut self, now: Instant) -> Option<Vec<T>> {
        let oldest = self.entries.remove(self.first_ready(now)?);
        let mut batch = vec![oldest.delivery];
        if oldest.batch_key.is_some() {
            let mut room = self.max_batch.saturating_sub(oldest.messages);
            let others = self.entries.extract_if(.., |other| {
                let fits = other.batch_key == oldest.batch_key && other.messages <= room;
                if fits {
                    room -= other.messages;
                }
                fits
            });
            batch.extend(others.map(|other| other.delivery));
        }
        Some(batch)
    }

    fn first_ready(&self, now: Instant) -> Option<usize> {
        let mut not_full = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            if entry.due <= now {
                return Some(index);
            }
            if !not_full.contains(&entry.batch_key) {
                let of_key = self.entries.iter().filter(|other| other.batch_key == entry.batch_key);
                if of_key.map(|other| other.messages).sum::<usize>() >= self.max_batch {
                    return Some(index);
                }
                not_full.push(entry.batch_key);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn batch_starts_when_it_is_full_or_due() {
        // One delivery arrives each millisecond from 0 on. `aa` has two messages for handler a, and `-` joins no batch.
        for (case, linger_ms, deliveries, now_ms, batches, next_due_ms) in [
            ("no linger", 0, "a", 0, "[[0]]", None),
            ("not yet due", 20, "a a", 19, "[]", Some(20)),
            ("the oldest is due", 20, "a a", 20, "[[0, 1]]", None),
            ("full", 20, "a a a a", 3, "[[0, 1, 2]]", Some(23)),
            ("handlers do not mix", 20, "a b a b", 20, "[[0, 2]]", Some(21)),
            ("a full batch overtakes", 20, "a b b b", 3, "[[1, 2, 3]]", Some(20)),
            ("single messages do not wait", 20, "a - -", 2, "[[1], [2]]", Some(20)),
            ("a delivery is not split", 20, "aa aa a", 2, "[[0, 2]]", Some(21)),
        ] {
            let start = Instant::now();
            let at = |ms| start + Duration::from_millis(ms);
            let mut queue = BatchQueue::new(3);
            for (number, delivery) in (0..).zip(deliveries.split(' ')) {
                let due_ms = if delivery == "-" { number } else { number + linger_ms };
                queue.push(number, delivery.len(), "ab".find(&delivery[..1]), at(due_ms));
            }
            let taken: Vec<_> = std::iter::from_fn(|| queue.take(at(now_ms))).collect();
            assert_eq!(format!("{taken:?}"), batches, "{case}");
            assert_eq!(queue.next_due(), next_due_ms.map(at), "{case}");
        }
    }
}
