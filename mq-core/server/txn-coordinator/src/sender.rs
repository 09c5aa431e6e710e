//! Records the sender in a half message, and decides whose rollback counts. Pure.
//!
//! gRPC has no producer groups, so a check may reach another service that publishes to the same topic. A row that is
//! missing in that service's database proves nothing, so its rollback counts as unknown. The sender is in the record,
//! so a restart, a failover, a move and a resumption all keep it.

use std::sync::Arc;

use mq_protocol::properties::{self, name};
use mq_protocol::record::Message;

use crate::types::ClientId;

/// A producer without a producer group, which may roll back only its own half messages and those of its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerIdentity {
    pub client_id: ClientId,
    /// `None`: the client has not authenticated as a user.
    pub user: Option<Arc<str>>,
}

impl ProducerIdentity {
    /// Returns the sender that a half message names.
    pub(crate) fn of_sender(half: &Message) -> Option<Self> {
        let client_id = half.property(name::SENDER)?.into();
        Some(Self { client_id, user: half.property(name::SENDER_USER).map(Arc::from) })
    }

    /// Adds this producer as the sender to the properties of a prepared message.
    pub fn add_as_sender(&self, text: &mut String) {
        properties::push(text, name::SENDER, &self.client_id);
        if let Some(user) = &self.user {
            properties::push(text, name::SENDER_USER, user);
        }
    }

    /// Anybody can copy a client id, so it counts only if the half message names no user. Returns false also for a
    /// half message that names no sender, because nothing shows whose it is.
    pub(crate) fn may_roll_back(&self, half: &Message) -> bool {
        match half.property(name::SENDER_USER) {
            Some(user) => self.user.as_deref() == Some(user),
            None => half.property(name::SENDER) == Some(&*self.client_id),
        }
    }
}

/// Returns the name by which a transaction remembers its sender. It has the user, because anybody can copy an id.
#[must_use]
pub fn sender_name(client_id: &str, user: Option<&str>) -> String {
    match user {
        Some(user) => format!("{client_id} as User:{user}"),
        None => client_id.to_owned(),
    }
}

/// Returns the [`sender_name`] of a half message that names its sender.
pub(crate) fn sender_in(half: &Message) -> Option<ClientId> {
    Some(sender_name(half.property(name::SENDER)?, half.property(name::SENDER_USER)).into())
}
