//! Properties of half messages that Apache RocketMQ does not have. A message is rejected if a broker does not offer
//! what it needs, because Apache's brokers would store it and ignore the property.

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::properties::{find, name};

use super::Producer;
use super::outgoing_message::OutgoingMessage;
use crate::error::{RequestError, SendError, SendFailure};
use crate::message::Message;

/// Limit of messages in one transaction.
pub const MAX_PARTS: usize = 32;

const SHARED_VERDICT: &str = "shared-verdict";
/// Each property, and the capability that a broker lists in its response to a heartbeat if it supports the property.
const PROPERTY_CAPABILITIES: [(&str, &str); 4] = [
    (name::SHARED_ID, SHARED_VERDICT),
    (name::DELAY_FROM_COMMIT_MS, "delay-from-commit"),
    (name::ORDER_KEY, "predecessors"),
    (name::MAX_CHECKS, "max-checks"),
];

impl Message {
    /// For half messages on Checkback's brokers: delivers the message this long after its transaction has committed.
    ///
    /// The delay can be 30 days with the broker's default settings (`transactionMaxDelaySec`). The broker rejects a
    /// longer one. The message survives the broker's retention and restarts, and an inbox does not count its delay as
    /// age, so long and short delays can share a topic.
    ///
    /// You cannot cancel the message, so its handler should check whether the work is still needed. It cannot have a
    /// [commit order](Self::in_commit_order). Outside a transaction, use [`delay`](Self::delay) instead.
    ///
    /// `docs/develop/timers.md` shows such a handler.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use mq_client::Message; // `txn_sdk::Message` is the same type.
    ///
    /// // Publish this in the transaction that ships the order, to confirm the receipt 14 days later.
    /// let fourteen_days = Duration::from_secs(14 * 24 * 3600);
    /// let timer = Message::new("RECEIPT_DUE", "order-7").delay_from_commit(fourteen_days);
    /// ```
    #[must_use]
    pub fn delay_from_commit(self, delay: Duration) -> Self {
        self.property(name::DELAY_FROM_COMMIT_MS, delay.as_millis().max(1).to_string()).property(name::WAITED_MS, "")
    }

    /// For transactions of `txn-sdk` on Checkback's brokers: puts all messages of a producer group, topic and key in one
    /// queue, in the order of their database commits. The message is rejected unless the key takes 1 to 128 bytes.
    #[must_use]
    pub fn in_commit_order(mut self, key: impl Into<ByteString>) -> Self {
        let key: ByteString = key.into();
        // An empty value sets no property, so the message would silently lose its order.
        if key.is_empty() {
            self.build_error = Some("the order key is empty: pass the id of what the message is about".into());
        }
        self.property(name::ORDER_KEY, key)
    }

    /// For half messages on Checkback's brokers: parks the message after this number of checks without a verdict,
    /// instead of `transactionCheckMax`.
    #[must_use]
    pub fn max_checks(self, checks: u32) -> Self {
        self.property(name::MAX_CHECKS, checks.to_string())
    }
}

/// Returns the properties that need a capability, as (property, capability).
fn required_capabilities(properties: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    PROPERTY_CAPABILITIES.into_iter().filter(move |(property, _)| find(properties, property).is_some())
}

impl Producer {
    /// Rejects a half message unless the connected broker at `address` offers what it needs. A connection begins with a
    /// heartbeat, and the response has the broker's capabilities.
    pub(super) fn check_capabilities(&self, address: &ByteString, half: &OutgoingMessage) -> Result<(), SendFailure> {
        let Err(missing) = self.check_broker(address, half.header.properties.as_deref().unwrap_or_default()) else {
            return Ok(());
        };
        // A broker that has denied the heartbeat, or has not responded to it, has not listed its capabilities.
        if let Some(denial) = self.inner().heartbeat_denial(address) {
            return Err(SendFailure::Call(denial));
        }
        if let SendFailure::Unsupported { capability, .. } = &missing
            && !self.inner().is_known_to_lack(address, capability)
        {
            let reason = "it has not accepted the heartbeat".to_owned();
            return Err(SendFailure::Call(RequestError::Connect { address: address.clone(), reason }.into()));
        }
        Err(missing)
    }

    /// Rejects a half message unless each broker of its topic has ever reported that it offers what the message needs.
    /// This works while the brokers are away.
    ///
    /// # Errors
    ///
    /// [`SendFailure::Unsupported`] if the message has a property that needs a capability, and a master of its topic
    /// has not reported that capability, or no master is known yet.
    pub fn check_known_capabilities(&self, message: &Message) -> Result<(), SendError> {
        let properties = message.properties.encode();
        let Some((property, capability)) = required_capabilities(&properties).next() else { return Ok(()) };
        let route = self.inner().routes.found(&message.topic);
        let mut masters = route.iter().flat_map(|route| route.masters()).peekable();
        let checked = match masters.peek() {
            Some(_) => masters.try_for_each(|address| self.check_broker(address, &properties)),
            None => {
                let address = ByteString::from_static("any broker");
                Err(SendFailure::Unsupported { property, capability, address })
            }
        };
        checked.map_err(|reason| SendError::new(message.topic.clone(), ByteString::new(), 0, reason))
    }

    /// Says whether a master of this topic is known to give each half message a verdict of its own, as Apache's brokers do.
    #[must_use]
    pub fn lacks_shared_verdicts(&self, topic: &str) -> bool {
        let Some(route) = self.inner().routes.found(topic) else { return false };
        route.masters().any(|address| self.inner().is_known_to_lack(address, SHARED_VERDICT))
    }

    fn check_broker(&self, address: &ByteString, properties: &str) -> Result<(), SendFailure> {
        let is_missing =
            |capability: &str| !self.0.client.capabilities(address).iter().any(|known| known == capability);
        match required_capabilities(properties).find(|(_, it)| is_missing(it)) {
            Some((property, capability)) => {
                Err(SendFailure::Unsupported { property, capability, address: address.clone() })
            }
            None => Ok(()),
        }
    }
}
