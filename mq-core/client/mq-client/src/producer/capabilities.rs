//! Properties of half messages that Apache RocketMQ does not have. A message is rejected if a broker does not offer
//! what it needs, because Apache's brokers would store it and ignore the property.

use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::properties::{Properties, name};
use tokio::time::Instant;

use super::Producer;
use super::attempts::SendTarget;
use crate::error::{CallError, SendError, SendFailure};
use crate::message::Message;
use crate::remoting::BackoffWaitPolicy;
use crate::route::Route;

/// Limit of messages in one transaction.
pub const MAX_PARTS: usize = 32;

/// Each property, and the capability that a broker lists in its response to a heartbeat if it supports the property.
const PROPERTY_CAPABILITIES: [(&str, &str); 4] = [
    (name::SHARED_ID, "shared-verdict"),
    (name::DELAY_FROM_COMMIT_MS, "delay-from-commit"),
    (name::ORDER_KEY, "commit-order"),
    (name::MAX_CHECKS, "max-checks"),
];

impl Message {
    /// For half messages on Checkback's brokers: delivers the message this long after its transaction has committed.
    #[must_use]
    pub fn delay_from_commit(self, delay: Duration) -> Self {
        self.property(name::DELAY_FROM_COMMIT_MS, delay.as_millis().max(1).to_string())
    }

    /// For half messages on Checkback's brokers: puts all messages of a key in one queue, in the order of their
    /// commits.
    #[must_use]
    pub fn in_commit_order(self, key: impl Into<ByteString>) -> Self {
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
fn required_capabilities(properties: &Properties) -> impl Iterator<Item = (&'static str, &'static str)> {
    PROPERTY_CAPABILITIES.into_iter().filter(|(property, _)| properties.get(property).is_some())
}

impl Producer {
    /// Rejects a half message unless each broker that may get it offers what it needs.
    pub(super) async fn check_capabilities(&self, message: &Message) -> Result<(), SendError> {
        if required_capabilities(&message.properties).next().is_none() {
            return Ok(());
        }
        let failed = |reason| SendError::new(message.topic.clone(), ByteString::new(), 0, reason);
        let route = self.inner().routes.for_sending(&message.topic).await.map_err(|error| failed(error.into()))?;
        self.check_masters(&route, message).await.map_err(failed)
    }

    /// Rejects a half message unless each broker of its topic has ever reported that it offers what the message needs.
    /// This works while the brokers are away.
    ///
    /// # Errors
    ///
    /// [`SendFailure::Unsupported`] if the message has a property that needs a capability, and a master of its topic
    /// has not reported that capability, or no master is known yet.
    pub fn check_known_capabilities(&self, message: &Message) -> Result<(), SendError> {
        let Some((property, capability)) = required_capabilities(&message.properties).next() else { return Ok(()) };
        let route = self.inner().routes.found(&message.topic);
        let mut masters = route.iter().flat_map(|route| route.masters()).peekable();
        let checked = match masters.peek() {
            Some(_) => masters.try_for_each(|address| self.check_broker(address, message)),
            None => {
                let address = ByteString::from_static("any broker");
                Err(SendFailure::Unsupported { property, capability, address })
            }
        };
        checked.map_err(|reason| SendError::new(message.topic.clone(), ByteString::new(), 0, reason))
    }

    async fn check_masters(&self, route: &Route, message: &Message) -> Result<(), SendFailure> {
        let deadline = Instant::now() + self.0.options.send_timeout;
        for address in route.masters() {
            // A connection begins with a heartbeat, and the response has the broker's capabilities.
            let connection = self.inner().connection_to_master(address, BackoffWaitPolicy::WaitUntil(deadline)).await;
            let address = connection.map_err(CallError::from)?.address().clone();
            // A broker that denied the heartbeat has not listed its capabilities.
            self.check_broker(&address, message)
                .map_err(|missing| self.inner().heartbeat_denial(&address).map_or(missing, SendFailure::Call))?;
        }
        Ok(())
    }

    fn check_broker(&self, address: &ByteString, message: &Message) -> Result<(), SendFailure> {
        let supported = self.0.client.capabilities(address);
        let is_missing = |capability: &str| !supported.iter().any(|known| known == capability);
        match required_capabilities(&message.properties).find(|(_, it)| is_missing(it)) {
            Some((property, capability)) => {
                Err(SendFailure::Unsupported { property, capability, address: address.clone() })
            }
            None => Ok(()),
        }
    }
}

impl<'t> SendTarget<'t> {
    /// Chooses the target of a half message. One with an order key always goes to the same broker, which chooses the
    /// queue.
    pub(super) fn for_half_message(broker: Option<&'t str>, order_key: Option<&'t str>) -> Self {
        match (broker, order_key) {
            (Some(broker), _) => Self::Broker(broker),
            (None, Some(key)) => Self::Key(key),
            (None, None) => Self::Any,
        }
    }
}
