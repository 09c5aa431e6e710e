//! The hook of the test's broker. It withholds each message from each group, and lets only the test's copies pass. The test
//! therefore decides when a group gets a message, whatever its language and protocol.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mq_broker::{DeliveryHook, HookedConsumer};
use mq_protocol::ids::LogOffset;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;

use crate::message::{TestMessage, is_user_topic};

/// The libraries ask for 30 s. A handler that fails until another message has arrived is right, and must not time the round out.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A topic that a group consumes, or one tag of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    pub group: String,
    pub topic: String,
    pub tag: Option<String>,
}

impl fmt::Display for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}, topic {}", self.group, self.topic)?;
        match &self.tag {
            Some(tag) => write!(f, ", tag {tag}"),
            None => Ok(()),
        }
    }
}

/// A message that one group must get.
#[derive(Clone, Debug)]
pub(crate) struct Delivery {
    pub(crate) group: String,
    pub(crate) message: TestMessage,
    /// The position of the original, which is its rank in the order of publication.
    pub(crate) log_offset: LogOffset,
    /// `None` unless the message has an order key and the consumer is ordered.
    order_key: Option<String>,
}

impl Delivery {
    /// Returns true if the guarantees promise that this delivery precedes the other.
    fn must_precede(&self, other: &Self) -> bool {
        self.order_key.is_some()
            && self.order_key == other.order_key
            && self.group == other.group
            && self.message.topic == other.message.topic
            && self.log_offset < other.log_offset
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryOrder {
    OldestFirst,
    /// As far as the guarantees allow.
    NewestFirst,
}

/// Returns the index of the next delivery.
fn choose(withheld: &[Delivery], order: DeliveryOrder) -> Option<usize> {
    let is_allowed = |delivery: &Delivery| !withheld.iter().any(|other| other.must_precede(delivery));
    let allowed = (0..withheld.len()).filter(|&index| is_allowed(&withheld[index]));
    let rank = |&index: &usize| (withheld[index].log_offset, &withheld[index].group);
    match order {
        DeliveryOrder::OldestFirst => allowed.min_by_key(rank),
        DeliveryOrder::NewestFirst => allowed.max_by_key(rank),
    }
}

pub(crate) struct Interceptor {
    /// If false, it only records the subscriptions that get a message.
    withholds: bool,
    state: Mutex<InterceptorState>,
}

#[derive(Default)]
struct InterceptorState {
    withheld: Vec<Delivery>,
    first_withheld_at: Option<Instant>,
    /// The originals that each group has read. It reads them again after a restart.
    read: BTreeSet<(String, LogOffset)>,
    served: BTreeSet<Subscription>,
}

impl Interceptor {
    pub(crate) fn new(withholds: bool) -> Self {
        Self { withholds, state: Mutex::default() }
    }

    pub(crate) fn has_withheld(&self) -> bool {
        !self.lock().withheld.is_empty()
    }

    /// Returns true if the first message was withheld at least this long ago.
    pub(crate) fn has_withheld_for(&self, duration: Duration) -> bool {
        self.lock().first_withheld_at.is_some_and(|at| at.elapsed() >= duration)
    }

    pub(crate) fn take(&self, order: DeliveryOrder) -> Option<Delivery> {
        let mut state = self.lock();
        let index = choose(&state.withheld, order)?;
        Some(state.withheld.remove(index))
    }

    /// Makes these deliveries due once more.
    pub(crate) fn repeat(&self, deliveries: &[Delivery]) {
        self.lock().withheld.extend_from_slice(deliveries);
    }

    /// Returns the subscriptions that have matched a message.
    pub(crate) fn served(&self) -> BTreeSet<Subscription> {
        self.lock().served.clone()
    }

    fn lock(&self) -> MutexGuard<'_, InterceptorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DeliveryHook for Interceptor {
    fn allows(&self, consumer: HookedConsumer<'_>, stored: &StoredMessage) -> bool {
        let HookedConsumer { group, is_ordered, is_broadcast } = consumer;
        if topic::is_system_group(group) || !is_user_topic(&stored.message.topic) {
            return true;
        }
        let message = TestMessage::from(&stored.message);
        if let Some(addressee) = message.addressee() {
            return addressee == group;
        }
        let mut state = self.lock();
        for tag in [None, message.property(name::TAGS).map(str::to_owned)] {
            state.served.insert(Subscription { group: group.to_owned(), topic: message.topic.to_string(), tag });
        }
        // A broadcast consumer keeps its own offsets, so the test could not tell when it has handled a copy.
        if !self.withholds || is_broadcast {
            return true;
        }
        if state.read.insert((group.to_owned(), stored.log_offset)) {
            let order_key = if is_ordered { message.property(name::SHARDING_KEY).map(str::to_owned) } else { None };
            let delivery = Delivery { group: group.to_owned(), message, log_offset: stored.log_offset, order_key };
            state.withheld.push(delivery);
            state.first_withheld_at.get_or_insert_with(Instant::now);
        }
        false
    }

    fn retry_delay(&self, requested: Duration) -> Duration {
        requested.min(MAX_RETRY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `GROUP:TOPIC:ORDER_KEY`, in the order of publication. Returns their numbers in the order of delivery.
    fn delivered(published: &str, order: DeliveryOrder) -> Vec<u64> {
        let mut withheld = Vec::new();
        for (number, word) in (1..).zip(published.split(' ')) {
            let fields: Vec<&str> = word.split(':').collect();
            withheld.push(Delivery {
                group: fields[0].to_owned(),
                message: TestMessage { topic: fields[1].into(), ..TestMessage::default() },
                log_offset: LogOffset(number),
                order_key: fields.get(2).map(|&key| key.to_owned()),
            });
        }
        std::iter::from_fn(|| choose(&withheld, order).map(|index| withheld.remove(index).log_offset.0)).collect()
    }

    #[test]
    fn only_one_topic_and_order_key_keep_their_order_in_a_group() {
        for (published, expected) in [
            ("g:t g:t g:t", [3, 2, 1]),
            ("g:t:a g:t:a g:t:a", [1, 2, 3]),
            ("g:t:a g:t:a g:t:b", [3, 1, 2]),
            ("g:t:a g:t:a g:u:a", [3, 1, 2]),
            ("g:t:a g:t:a h:t:a", [3, 1, 2]),
            ("g:t:a g:t g:t:a", [2, 1, 3]),
        ] {
            assert_eq!(delivered(published, DeliveryOrder::NewestFirst), expected, "{published}");
            assert_eq!(delivered(published, DeliveryOrder::OldestFirst), [1, 2, 3], "{published}");
        }
    }
}
