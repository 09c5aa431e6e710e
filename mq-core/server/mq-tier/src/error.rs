//! Why the tier cannot do something. Each error names its object and the remedy.

use std::fmt::Display;

use mq_protocol::ids::LogOffset;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    #[error("the tier's settings are invalid: {0}")]
    Config(String),
    #[error("a request for {object} failed: {reason}; check the bucket's endpoint, credentials and free space")]
    Request { object: String, reason: String },
    #[error(
        "access to {object} was denied: {reason}; check the credentials (AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY, or objectStoreAccessKey and objectStoreSecretKey) and their permissions"
    )]
    Denied { object: String, reason: String },
    #[error(
        "{object} is missing; put it back from a copy of the bucket, and run `mq tier verify` to find other damage"
    )]
    Missing { object: String },
    #[error(
        "{object} is damaged: {reason}; put it back from a copy of the bucket, and run `mq tier verify` to find other \
         damage"
    )]
    Damaged { object: String, reason: String },
    #[error(
        "{0}; uploads have stopped, because this is the newest part and its log is no longer local; if there is no copy, \
         give the part up as a gap with `mq tier fork`"
    )]
    NewestPartLost(Box<TierError>),
    #[error("{object} is encrypted with a key that is not configured; add that key to tieredStoreEncryptionKeyFile")]
    UnknownKey { object: String },
    #[error(
        "the bucket conflicts with this broker's log: {object} {reason}; name the same bucket on all replicas, give \
         each installation its own bucket or brokerName, restore this broker with `mq store restore`, or continue \
         from this log with `mq tier fork`"
    )]
    Conflict { object: String, reason: String },
    #[error(
        "the record at log offset {at} has signing keys, which reach the bucket only encrypted; set \
         tieredStoreEncryptionKeyFile"
    )]
    Secret { at: LogOffset },
    #[error("the tier cannot use the local store: {0}; check the disk, and run `mq store verify`")]
    Local(String),
    #[error("the archive in {bucket} is not known yet; try again, and see `mq tier status` if this lasts")]
    NotReady { bucket: String },
    #[error("the search needs too many footers from {bucket}; repeat it with a shorter time window")]
    WindowTooLong { bucket: String },
    #[error(
        "{object} has no branch; check the bucket, the branch's id, brokerClusterName and brokerName, which is the \
         host name unless it is set"
    )]
    NoBranch { object: String },
    #[error("the log from {start} to {end} is not in the archive; choose a range without this gap")]
    Gap { start: LogOffset, end: LogOffset },
}

impl TierError {
    /// Returns true if the bucket has another log than this node. An operator has to decide.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict { .. })
    }

    /// Returns true if an object is missing, truncated or altered.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. } | Self::NewestPartLost(_))
    }

    pub(crate) fn local(error: impl Display) -> Self {
        Self::Local(error.to_string())
    }
}
