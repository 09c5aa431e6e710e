//! Finds the controller's leader for a replica whose list of name servers lacks it. Pure.

use std::collections::BTreeMap;

use mq_protocol::group::HeartbeatResponse;

/// For each name server of a replica's list, the leader that it has named in its last response.
#[derive(Debug)]
pub(super) struct LeaderHints(BTreeMap<String, Option<String>>);

impl LeaderHints {
    pub(super) fn new(listed: &[String]) -> Self {
        Self(listed.iter().map(|name_server| (name_server.clone(), None)).collect())
    }

    /// Notes a response, or that none has come. Returns true if the name server is listed and has changed its hint.
    pub(super) fn note(&mut self, name_server: &str, response: Option<&HeartbeatResponse>) -> bool {
        // The list may have a leader under another address than the one by which its peers know it.
        let named = response.and_then(|response| {
            if response.is_leader { Some(name_server.into()) } else { response.other_leader.clone() }
        });
        self.0.get_mut(name_server).is_some_and(|hint| std::mem::replace(hint, named) != *hint)
    }

    /// Returns the leader that the name servers name, unless one of them names a listed one.
    pub(super) fn unlisted(&self) -> Option<String> {
        let mut named = self.0.values().flatten();
        if named.clone().any(|leader| self.0.contains_key(leader)) { None } else { named.next().cloned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_is_followed_only_while_no_listed_name_server_leads() {
        let names = |leader: &str| {
            Some(HeartbeatResponse { other_leader: Some(leader.into()), ..HeartbeatResponse::default() })
        };
        let leads = || Some(HeartbeatResponse { is_leader: true, ..HeartbeatResponse::default() });
        let mut hints = LeaderHints::new(&["a".into(), "b".into()]);
        for (name_server, response, unlisted) in [
            ("a", names("b"), None),
            ("a", names("c"), Some("c")),
            ("c", leads(), Some("c")),
            ("b", leads(), None),
            ("b", None, Some("c")),
            ("a", Some(HeartbeatResponse::default()), None),
        ] {
            hints.note(name_server, response.as_ref());
            assert_eq!(hints.unlisted().as_deref(), unlisted, "{name_server}: {response:?}");
        }
    }
}
