//! The connection of each client id, for replies.
//!
//! Clients choose their ids. So each user has its own connection for an id, and cannot displace that of another user.

use std::collections::HashMap;

use crate::peers::connection::{Connection, ConnectionId};

/// Limit of a client id in a request. Clients build theirs from address, process and instance.
const MAX_REQUESTER_BYTES: usize = 1_024;

#[derive(Default)]
pub(super) struct ClientIdIndex {
    /// At most one holder for each id and principal.
    holders: HashMap<String, Vec<ClientIdHolder>>,
    ids: HashMap<ConnectionId, String>,
}

struct ClientIdHolder {
    connection: Connection,
    has_sent_request: bool,
}

impl ClientIdIndex {
    /// Notes the connection of an id. A user's newest one counts, because a client may reconnect before its old
    /// connection is closed.
    pub(super) fn connected(&mut self, id: &str, connection: &Connection) {
        if self.holders_of(id).any(|holder| holder.connection == *connection) {
            return;
        }
        let holders = self.holders.entry(id.to_owned()).or_default();
        match holders.iter().position(|holder| holder.connection.principal() == connection.principal()) {
            Some(own) => holders[own].connection = connection.clone(),
            None => holders.push(ClientIdHolder { connection: connection.clone(), has_sent_request: false }),
        }
        let before = self.ids.insert(connection.id(), id.to_owned());
        if let Some(before) = before.filter(|before| before != id) {
            self.forget(&before, connection.id());
        }
    }

    /// Notes the id in a request, unless a heartbeat or an earlier request has named the id or the connection. So a
    /// connection keeps one id while it is open.
    pub(super) fn register_requester(&mut self, id: &str, connection: &Connection) {
        let is_own = |holder: &ClientIdHolder| holder.connection.principal() == connection.principal();
        let has_other_id = self.ids.get(&connection.id()).is_some_and(|known| known != id);
        if !has_other_id && !self.holders_of(id).any(is_own) && id.len() <= MAX_REQUESTER_BYTES {
            self.connected(id, connection);
        }
        for holder in self.holders.get_mut(id).into_iter().flatten() {
            if is_own(holder) {
                holder.has_sent_request = true;
            }
        }
    }

    /// Returns the connection that gets the replies for an id. `None`: there is none, or several users claim them.
    pub(super) fn connection(&self, id: &str) -> Option<Connection> {
        let has_requester = self.holders_of(id).any(|holder| holder.has_sent_request);
        let mut candidates = self.holders_of(id).filter(|holder| holder.has_sent_request == has_requester);
        let first = candidates.next()?;
        candidates.next().is_none().then(|| first.connection.clone())
    }

    /// Returns the holders of an id whose connections are open.
    fn holders_of(&self, id: &str) -> impl Iterator<Item = &ClientIdHolder> {
        self.holders.get(id).into_iter().flatten().filter(|holder| !holder.connection.is_closed())
    }

    pub(super) fn connection_closed(&mut self, connection: ConnectionId) {
        if let Some(id) = self.ids.remove(&connection) {
            self.forget(&id, connection);
        }
    }

    /// Removes an id, unless it belongs to another connection by now.
    fn forget(&mut self, id: &str, connection: ConnectionId) {
        let Some(holders) = self.holders.get_mut(id) else { return };
        holders.retain(|holder| holder.connection.id() != connection);
        if holders.is_empty() {
            self.holders.remove(id);
        }
    }
}
