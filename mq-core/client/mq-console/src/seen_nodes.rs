//! Remembers the nodes that a list has shown, because the name servers forget a node as soon as it stops.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_client::UnixMillis;

/// Nothing reports that a slave was retired, so a stopped node is listed only for this long.
const MEMORY: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeIdentity {
    pub(crate) cluster: String,
    pub(crate) name: String,
    pub(crate) id: Option<u64>,
    pub(crate) address: String,
}

impl NodeIdentity {
    /// A node may return at another address, or with another id after a promotion.
    fn replaces(&self, old: &Self) -> bool {
        self.address == old.address || (self.name == old.name && self.id == old.id)
    }
}

/// The time at which each node was last listed.
#[derive(Default)]
pub(crate) struct SeenNodes(BTreeMap<NodeIdentity, UnixMillis>);

impl SeenNodes {
    /// Notes the nodes that are listed now, and returns those that were listed only earlier.
    pub(crate) fn update(&mut self, listed: Vec<NodeIdentity>, now: UnixMillis) -> BTreeMap<NodeIdentity, UnixMillis> {
        self.0.retain(|old, seen_at| now.since(*seen_at) < MEMORY && !listed.iter().any(|node| node.replaces(old)));
        let missing = self.0.clone();
        self.0.extend(listed.into_iter().map(|node| (node, now)));
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: UnixMillis = UnixMillis(1_000);

    fn node(id: u64, address: &str) -> NodeIdentity {
        NodeIdentity { cluster: "c".into(), name: "broker-a".into(), id: Some(id), address: address.into() }
    }

    #[test]
    fn stopped_node_is_missing_for_an_hour() {
        let mut seen = SeenNodes::default();
        seen.update(vec![node(0, "a:1"), node(1, "b:1")], START);
        assert_eq!(seen.update(vec![node(0, "a:1")], START), BTreeMap::from([(node(1, "b:1"), START)]));
        assert!(seen.update(vec![node(0, "a:1")], START.plus(MEMORY)).is_empty());
    }

    #[test]
    fn node_that_returns_at_another_address_is_not_missing() {
        let mut seen = SeenNodes::default();
        seen.update(vec![node(0, "a:1")], START);
        assert!(seen.update(vec![node(0, "a:2")], START).is_empty());
    }
}
