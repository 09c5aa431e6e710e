//! The table of sessions. It is in memory only, so a restart of the console ends them all.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;

pub(crate) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// A session keeps up to two connections to each server.
const MAX_SESSIONS: usize = 256;
/// One user cannot push out the sessions of the others.
const MAX_SESSIONS_PER_USER: usize = 8;

/// The user who has logged in.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SessionUser {
    pub(crate) name: String,
    pub(crate) is_super: bool,
}

pub(crate) struct SessionTable<S> {
    entries: HashMap<String, Entry<S>>,
}

struct Entry<S> {
    user: String,
    expires_at: Instant,
    session: Arc<S>,
}

impl<S> SessionTable<S> {
    pub(crate) fn new() -> Self {
        Self { entries: HashMap::new() }
    }

    /// At a limit, the oldest session of this user ends, or else the oldest of all.
    pub(crate) fn insert(&mut self, id: String, user: &str, session: Arc<S>, now: Instant) {
        self.remove_expired(now);
        let is_user_at_limit =
            self.entries.values().filter(|entry| entry.user == user).count() >= MAX_SESSIONS_PER_USER;
        if is_user_at_limit || self.entries.len() >= MAX_SESSIONS {
            let candidates = self.entries.iter().filter(|(_, entry)| !is_user_at_limit || entry.user == user);
            let oldest = candidates.min_by_key(|(_, entry)| entry.expires_at).map(|(id, _)| id.clone());
            self.remove(&oldest.unwrap_or_default());
        }
        self.entries.insert(id, Entry { user: user.to_owned(), expires_at: now + SESSION_LIFETIME, session });
    }

    pub(crate) fn get(&self, id: &str, now: Instant) -> Option<Arc<S>> {
        self.entries.get(id).filter(|entry| entry.expires_at > now).map(|entry| entry.session.clone())
    }

    pub(crate) fn remove(&mut self, id: &str) {
        self.entries.remove(id);
    }

    pub(crate) fn remove_expired(&mut self, now: Instant) {
        self.entries.retain(|_, entry| entry.expires_at > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_expires_after_its_lifetime() {
        let mut table = SessionTable::new();
        let now = Instant::now();
        table.insert("id".into(), "ann", Arc::new(()), now);
        assert!(table.get("id", now + SESSION_LIFETIME / 2).is_some());
        assert!(table.get("id", now + SESSION_LIFETIME).is_none());
    }

    #[test]
    fn many_logins_of_one_user_end_only_its_own_sessions() {
        let mut table = SessionTable::new();
        let now = Instant::now();
        table.insert("first".into(), "ann", Arc::new(()), now);
        for login in 1..1_000 {
            table.insert(login.to_string(), "bob", Arc::new(()), now + Duration::from_secs(login));
        }
        assert_eq!(table.entries.len(), 1 + MAX_SESSIONS_PER_USER);
        assert!(table.get("first", now).is_some() && table.get("999", now).is_some());
    }

    #[test]
    fn the_table_is_bounded() {
        let mut table = SessionTable::new();
        for login in 0..1_000 {
            table.insert(login.to_string(), &format!("user-{login}"), Arc::new(()), Instant::now());
        }
        assert_eq!(table.entries.len(), MAX_SESSIONS);
    }
}
