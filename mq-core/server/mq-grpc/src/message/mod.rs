//! Converts messages between the protocol's form and the broker's. Nothing here calls the broker.

pub(crate) mod incoming;
pub(crate) mod message_type;
pub(crate) mod outgoing;
pub(crate) mod queue_choice;
mod reserved;
pub(crate) mod transaction_id;
mod validation;
