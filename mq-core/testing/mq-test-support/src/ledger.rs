//! The oracle for a consumer group under faults. It learns only what clients have done, and never asks a broker.

use std::collections::{BTreeMap, BTreeSet};

/// Says which messages one group may receive, and which it must. Messages are numbered in the order of their sends.
///
/// A *term* is any number that changes when the broker restarts or fails over.
#[derive(Debug, Default)]
pub struct DeliveryLedger {
    /// The messages that may be delivered, each with its lite topic if it has one.
    allowed: BTreeMap<u32, Option<&'static str>>,
    required: BTreeSet<u32>,
    /// The last term in which the broker confirmed a message's acknowledgement.
    acknowledged_in: BTreeMap<u32, u64>,
}

impl DeliveryLedger {
    /// Notes that a producer has tried to publish a message.
    pub fn allow(&mut self, number: u32, lite_topic: Option<&'static str>) {
        self.allowed.insert(number, lite_topic);
    }

    /// Notes that the broker has confirmed an allowed message. It has to be delivered until it is released.
    pub fn require(&mut self, number: u32) {
        self.required.insert(number);
    }

    /// Notes that a message need not come again: the consumer has tried to settle it, or it may have expired.
    pub fn release(&mut self, number: u32) {
        self.required.remove(&number);
    }

    /// Notes that the broker has confirmed an acknowledgement, so that only another term may repeat the message.
    pub fn acknowledge(&mut self, number: u32, term: u64) {
        self.acknowledged_in.insert(number, term);
    }

    /// Returns the oldest message that is still required.
    #[must_use]
    pub fn missing(&self) -> Option<u32> {
        self.required.first().copied()
    }

    /// Checks the messages of one receive, in their order. The error describes the first violation.
    pub fn check(&self, received: &[u32], term: u64) -> Result<(), String> {
        for (position, number) in received.iter().enumerate() {
            let Some(lite_topic) = self.allowed.get(number) else {
                return Err(format!("message {number} was never published"));
            };
            if self.acknowledged_in.get(number) == Some(&term) {
                return Err(format!("message {number} comes again after its acknowledgement"));
            }
            let Some(name) = lite_topic else { continue };
            for earlier in self.required.range(..*number) {
                if self.allowed[earlier] == *lite_topic && !received[..position].contains(earlier) {
                    return Err(format!("message {number} overtakes {earlier} in lite topic {name}"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_unpublished_repeated_and_reordered_messages() {
        let mut ledger = DeliveryLedger::default();
        for (number, lite_topic) in (0..).zip([Some("a"), Some("a"), Some("a"), Some("b"), None, None]) {
            ledger.allow(number, lite_topic);
            ledger.require(number);
        }
        ledger.release(0);
        ledger.acknowledge(0, 1);
        for (received, term, expected) in [
            (vec![5, 3, 1, 2], 1, None),
            (vec![0], 2, None),
            (vec![0], 1, Some("message 0 comes again after its acknowledgement")),
            (vec![2, 1], 1, Some("message 2 overtakes 1 in lite topic a")),
            (vec![6], 1, Some("message 6 was never published")),
        ] {
            assert_eq!(ledger.check(&received, term).err().as_deref(), expected, "{received:?} in term {term}");
        }
    }
}
