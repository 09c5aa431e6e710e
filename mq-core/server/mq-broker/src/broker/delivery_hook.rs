//! Lets a test in the broker's process decide which messages reach a group. `mq crash-test` withholds messages with
//! it, and then sends copies in an order of its own. A server never sets a hook.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::body::MessageModel;
use mq_protocol::record::StoredMessage;

use super::Broker;

/// A test's control over pulls and pops. Lite topics do not call it.
pub trait DeliveryHook: Send + Sync {
    /// Returns false to make the consumer skip a message that matches its filter. It is called at each read of the
    /// message, and must not block.
    fn allows(&self, consumer: HookedConsumer<'_>, stored: &StoredMessage) -> bool;

    /// Returns how long a popped message stays invisible after its handler has failed.
    fn retry_delay(&self, requested: Duration) -> Duration;
}

/// The consumer that a [`DeliveryHook`] decides about.
#[derive(Clone, Copy, Debug)]
pub struct HookedConsumer<'r> {
    pub group: &'r str,
    pub is_ordered: bool,
    pub is_broadcast: bool,
}

/// The hook of one read.
#[derive(Clone, Copy)]
pub(crate) struct ReadHook<'r> {
    hook: &'r dyn DeliveryHook,
    consumer: HookedConsumer<'r>,
}

impl ReadHook<'_> {
    /// A damaged record passes, so that the reader reports it as usual.
    pub(crate) fn allows(self, record: &[u8]) -> bool {
        StoredMessage::decode(&Bytes::copy_from_slice(record)).ok().is_none_or(|stored| self.allows_message(&stored))
    }

    pub(crate) fn allows_message(self, stored: &StoredMessage) -> bool {
        self.hook.allows(self.consumer, stored)
    }
}

impl Broker {
    /// Sets the hook for all later pulls and pops.
    ///
    /// # Panics
    /// If the broker has a hook already.
    pub fn set_delivery_hook(&self, hook: Arc<dyn DeliveryHook>) {
        assert!(self.peers.delivery_hook.set(hook).is_ok(), "a broker has only one delivery hook");
    }

    /// Returns the delay of a failed message, which only a test changes.
    pub(crate) fn hooked_delay(&self, delay: Duration) -> Duration {
        self.peers.delivery_hook.get().map_or(delay, |hook| hook.retry_delay(delay))
    }

    /// Returns `None` outside a test. A group that pulls is ordered if it locks queues.
    pub(crate) fn read_hook<'r>(&'r self, group: &'r str, is_orderly_pop: bool) -> Option<ReadHook<'r>> {
        let hook = &**self.peers.delivery_hook.get()?;
        let is_ordered = is_orderly_pop || self.leader_state.queue_locks.holds_any(group, self.clock.uptime());
        let model = self.peers.clients.consumer(group, |members| members.model);
        let is_broadcast = model == Some(MessageModel::Broadcasting);
        Some(ReadHook { hook, consumer: HookedConsumer { group, is_ordered, is_broadcast } })
    }
}
