//! Transactions for operators: our own codes 7001 to 7005 and 7007. Times are in Unix
//! milliseconds.
//!
//! `half` identifies a half message by its queue offset in the broker's half topic. `parked` identifies the copy of a
//! parked one by its queue offset in the topic of parked messages.

use serde::{Deserialize, Serialize};

use crate::transaction::TxnEvent;

/// TXN_LIST (7001): half messages without a verdict, or copies of parked ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnListQuery {
    pub parked: bool,
    /// With `parked`: only the copies that wait for an operator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    /// The first offset. For a further page, `next` of the previous one.
    pub from: u64,
    pub limit: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The topic in which the message is published after a commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
}

impl TxnListQuery {
    /// The limit of rows in one response.
    pub const MAX_ROWS: usize = 1000;
}

impl Default for TxnListQuery {
    fn default() -> Self {
        Self { parked: false, waiting: false, from: 0, limit: 100, group: None, topic: None }
    }
}

/// The response to 7001.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnPage {
    pub rows: Vec<HalfMessageRow>,
    /// The offset for the next page, if there may be more. A page without rows can have it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Records that cannot be read as half messages. They do not block others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<QuarantinedHalfMessage>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum TxnState {
    #[default]
    Open,
    Committed,
    RolledBack,
    /// Parked: it waits for an operator.
    Parked,
    /// Parked, and then resumed as a new half message.
    Resumed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HalfMessageRow {
    /// Queue offset in the half topic. Absent for messages that an Apache broker parked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half: Option<u64>,
    /// Queue offset of the copy, if the message is parked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<u64>,
    pub state: TxnState,
    /// The unique key from the client.
    pub transaction_id: String,
    /// The id that the messages of one transaction share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_id: Option<String>,
    pub part: u16,
    pub parts: u16,
    pub group: String,
    pub topic: String,
    pub queue_id: u32,
    pub keys: String,
    /// The client that sent the message, while the broker remembers it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub born_host: Option<String>,
    pub born_at: i64,
    /// Store time of the half message, or of the copy if it is parked.
    pub stored_at: i64,
    /// Checks that reached a client, as far as the broker remembers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_checks: Option<u32>,
    /// Attempts in a row that found no producer with a known checker. Only for open messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undelivered: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_check_at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Queue offset of the new half message after a resume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed_as: Option<u64>,
    /// The id of the record for `mqadmin queryMsgById`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset_id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QuarantinedHalfMessage {
    pub half: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_offset: Option<u64>,
    pub reason: String,
    pub at: i64,
}

/// TXN_SHOW (7002): selects by half or by copy, otherwise by group and transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnSelector {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction_id: Option<String>,
}

/// The response to 7002.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnDetails {
    pub half: HalfMessageRow,
    /// All half messages of the transaction, because one verdict ends them together.
    pub members: Vec<u64>,
    /// Events, oldest first, as far as the broker remembers them or the copy contains them.
    pub history: Vec<TxnEvent>,
}

/// TXN_CHECK (7003), TXN_RESOLVE (7004) and TXN_RESUME (7005): an operator's action on one half message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnActionRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half: Option<u64>,
    /// Replaces `half` in 7004 and 7005.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<u64>,
    /// The transaction's id again, for 7004 and 7005. It protects against acting on another transaction by mistake.
    pub confirm: String,
    /// The outcome that 7004 sets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<TxnVerdict>,
    /// The operator's name, for the audit log.
    pub by: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum TxnVerdict {
    Commit,
    Rollback,
}

/// The response to 7003 to 7005.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnActionResult {
    /// A sentence.
    pub done: String,
}

/// TXN_RESUME_ALL (7007): resumes the parked half messages on one page of the list ([`TxnListQuery`] has the same
/// fields).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnResumeAllRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    pub from: u64,
    /// The limit of copies that the page reads.
    pub limit: usize,
    /// The number of waiting copies that the operator saw. If it has changed, the request is rejected.
    pub confirm: String,
    /// The operator's name, for the audit log.
    pub by: String,
}

impl Default for TxnResumeAllRequest {
    fn default() -> Self {
        let TxnListQuery { from, limit, .. } = TxnListQuery::default();
        Self { group: None, topic: None, from, limit, confirm: String::new(), by: String::new() }
    }
}

/// The response to 7007.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnResumeAllResult {
    /// A sentence.
    pub done: String,
    /// The number of half messages that are checked again.
    pub resumed: u64,
    /// Half messages that stay parked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rejected: Vec<TxnResumeRejection>,
    /// Where to continue, if there may be more: at the end of the page, or where the time ran out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TxnResumeRejection {
    pub parked: u64,
    pub reason: String,
}
