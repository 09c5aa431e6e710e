//! Our own requests about relays. A relay is a producer that publishes the outboxes of some databases. An operator asks it
//! through a broker, and so needs no login at those databases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::InboxStatus;
use crate::ids::UnixMillis;

/// The response to LIST_RELAYS (7030).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RelayList {
    pub connected: Vec<ConnectedRelay>,
    /// The outboxes that a relay has served in the last seven days.
    pub known: Vec<KnownOutbox>,
    /// The caller lacks Get on the cluster, so it sees only the groups and topics that it may read.
    pub is_restricted: bool,
}

/// A relay's client for one producer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConnectedRelay {
    pub group: String,
    pub client_id: String,
    /// The ids of the databases that it has opened.
    pub databases: Vec<String>,
}

/// The rows of one producer group in one database. It is also the body of FORGET_OUTBOX (7032), which responds with a boolean:
/// whether the broker knew the outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutboxId {
    pub group: String,
    /// The id of the database.
    pub database: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KnownOutbox {
    pub outbox: OutboxId,
    /// The last heartbeat of a relay that served it.
    pub seen_at: UnixMillis,
}

/// QUERY_RELAY (7031). The broker passes it on to the relay, and filters the [`RelayReport`] by the caller's rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RelayRequest {
    pub group: String,
    pub client_id: String,
    pub query: RelayQuery,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RelayQuery {
    /// The oldest rejected rows, and the oldest other row of each group.
    OldestRows,
    /// The rows with this message key or message id.
    Key(String),
    Inbox(InboxQuery),
}

/// What the inbox row of a message is made of, by `docs/reference/sql-contract.md`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InboxQuery {
    /// The consumer group.
    pub group: String,
    pub topic: String,
    pub tag: String,
    pub message_id: String,
    /// The message's [`inbox_fingerprint`](crate::fingerprint::inbox_fingerprint).
    pub fingerprint: u32,
    /// The message's key, if it has exactly one.
    pub key: Option<String>,
    pub stored_at: UnixMillis,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RelayReport {
    /// The databases in which the relay serves the group of the request.
    pub databases: Vec<DatabaseReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DatabaseReport {
    /// Its name in the relay's configuration.
    pub name: String,
    /// `None`: the relay has not opened it yet.
    pub id: Option<String>,
    /// Why the relay cannot publish its rows.
    pub error: Option<String>,
    /// The relay holds the group's lease, and has held it for longer than one lease lasts. So no other relay of this database does.
    pub is_steady_leader: bool,
    /// By producer group: that of the request, and all that have rows. The counts are a few seconds old.
    pub backlogs: BTreeMap<String, BacklogReport>,
    /// The rows that the query has found, oldest first. They may belong to any group.
    pub rows: Vec<OutboxRowReport>,
    /// The result of [`RelayQuery::Inbox`]. `None`: the inbox has no rows of that group and topic, or the search has failed.
    pub inbox: Option<InboxStatus>,
    /// Why the query may have missed rows.
    pub search_error: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BacklogReport {
    /// All rows, including the rejected ones.
    pub rows: u64,
    pub rejected_rows: u64,
    pub oldest_row_age_ms: u64,
    /// Whether any relay holds the group's lease.
    pub has_relay: bool,
}

/// A row of `checkback_outbox`, without its body and properties. Long texts are cut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutboxRowReport {
    pub seq: i64,
    pub created_at: UnixMillis,
    pub group: String,
    pub topic: String,
    pub keys: String,
    pub order_key: String,
    pub message_id: String,
    pub state: OutboxRowState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OutboxRowState {
    #[default]
    Ready,
    /// The relay keeps trying. The reason says what the row waits for.
    Waiting { reason: String },
    /// It waits for an operator.
    Rejected { reason: String },
    /// An earlier row of its order key was rejected for this reason.
    Blocked { by: i64, reason: String },
}

/// CHANGE_OUTBOX_ROW (7033). The broker audits it, and passes it on to a relay of the row's group. The response has no body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OutboxRowChange {
    pub action: OutboxRowAction,
    /// The relay's client id.
    pub client_id: String,
    /// The id of the database.
    pub database: String,
    pub seq: i64,
    /// The broker authorizes the group and the topic, so the relay changes only a row that has both.
    pub group: String,
    pub topic: String,
    /// A database that has lost commits gives a row's number to another row.
    pub message_id: String,
    /// The operator's name, for the audit.
    pub by: String,
}

/// What an operator does with a rejected row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OutboxRowAction {
    Retry,
    Discard,
}
