//! The bodies of the requests that drain and remove a broker. `docs/internals/drain.md` has the rules.

use serde::{Deserialize, Serialize};

use crate::cluster::{BrokerRecord, KeyPlacement};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrainOptions {
    /// The broker that inherits keys and timers. The request requires it, so `mq-admin` chooses one if it is `None`.
    pub successor: Option<String>,
    /// The drain gives up the unread messages and dead letters of these groups.
    pub ignored_groups: Vec<String>,
    /// The drain gives up the unread messages of these topics.
    pub ignored_topics: Vec<String>,
}

/// The body of `CHANGE_DRAIN`. Repeating a command is safe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DrainCommand {
    /// Starts a drain, or replaces the ignored groups and topics of a running one.
    Start(DrainOptions),
    Cancel,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RemainderKind {
    Lag,
    /// Popped messages without an acknowledgement.
    InFlight,
    /// Messages that are in a retry topic, or wait for it in a delay level.
    Retries,
    /// The other messages in delay levels.
    Delayed,
    Timers,
    OpenHalves,
    ParkedHalves,
    DeadLetters,
    /// Queues whose keys have not moved to the successor.
    OrderKeys,
    /// Seconds for which clients may still send here by an old route.
    StaleRoutes,
}

impl RemainderKind {
    /// Returns the words for operators.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Lag => "lag",
            Self::InFlight => "in flight",
            Self::Retries => "retries",
            Self::Delayed => "delayed",
            Self::Timers => "timers",
            Self::OpenHalves => "open half messages",
            Self::ParkedHalves => "parked half messages",
            Self::DeadLetters => "dead letters",
            Self::OrderKeys => "queues of order keys",
            Self::StaleRoutes => "seconds of stale routes",
        }
    }
}

/// Something that the removal of a broker would lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remainder {
    pub kind: RemainderKind,
    /// It is empty if the count covers all topics.
    pub topic: String,
    /// Lag without a group consists of messages that no group reads.
    pub group: Option<String>,
    pub count: u64,
}

/// The response to `GET_DRAIN_REPORT`. A broker also responds while no drain runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrainReport {
    pub record: BrokerRecord,
    /// What a removal would lose now. Rows with a count of zero are left out.
    pub remaining: Vec<Remainder>,
    /// What a drain waits for, in words for operators. `None`: no drain runs, or it is complete.
    pub waiting_for: Option<String>,
    /// The reason why the drain's last step failed. The master retries that step.
    pub last_error: Option<String>,
    /// The id and address of up to 1,000 connected gRPC clients. They may know no other broker.
    #[serde(default)]
    pub grpc_clients: Vec<String>,
}

impl DrainReport {
    /// Returns true if the broker can be removed without loss.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.record.state.has_moved() && self.remaining.is_empty() && self.waiting_for.is_none()
    }

    #[must_use]
    pub fn count(&self, kind: RemainderKind) -> u64 {
        self.remaining.iter().filter(|row| row.kind == kind).map(|row| row.count).sum()
    }

    /// Returns what an operator must do about the first remainder that does not shrink by waiting.
    #[must_use]
    pub fn advice(&self) -> Option<String> {
        self.remaining.iter().find_map(|Remainder { kind, topic, group, .. }| match (kind, group) {
            (RemainderKind::Lag, None) => {
                Some(format!("no group reads {topic}: start one, or drain with --ignore-topic"))
            }
            (RemainderKind::DeadLetters, Some(group)) => Some(format!(
                "dead letters stay until you act: resend or dismiss those that `mq admin group dead {group}` shows, \
                 or drain with `--ignore-topic {topic}`"
            )),
            _ => None,
        })
    }

    /// Returns the total of each kind, such as `lag 3, timers 2`.
    #[must_use]
    pub fn summary(&self) -> String {
        let mut kinds: Vec<_> = self.remaining.iter().map(|row| row.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let totals: Vec<_> = kinds.into_iter().map(|kind| format!("{} {}", kind.label(), self.count(kind))).collect();
        if totals.is_empty() { "nothing remains".to_owned() } else { totals.join(", ") }
    }
}

/// Replaces `name` in a static queue list such as `a:4;b:4`. Every queue keeps its position, so no other key moves.
/// Returns `None` if the list is malformed or lacks the name.
#[must_use]
pub fn with_successor(list: &str, name: &str, successor: &str) -> Option<String> {
    let mut placement = KeyPlacement::parse(0, list)?;
    let mut is_changed = false;
    for (owner, _) in &mut placement.segments {
        if owner == name {
            successor.clone_into(owner);
            is_changed = true;
        }
    }
    is_changed.then(|| placement.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_takes_the_positions_of_its_predecessor() {
        for (list, expected) in
            [("a:4;b:2", Some("b:4;b:2")), ("a:1;c:2;a:3", Some("b:1;c:2;b:3")), ("aa:4;b:4", None), ("a", None)]
        {
            assert_eq!(with_successor(list, "a", "b").as_deref(), expected, "{list}");
        }
    }
}
