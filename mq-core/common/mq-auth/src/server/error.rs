//! Errors of authentication and of the user table. None of them contains a secret.

/// An error quotes at most this many characters of a caller's text.
const MAX_QUOTED_CHARS: usize = 80;

/// Why a caller was not authenticated. `Display` is for the caller, and `cause` is for the server's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthenticationError {
    #[error(
        "the request is not signed, and this server requires authentication: give the client an access key and a secret key"
    )]
    Unsigned,
    #[error("the request's signature is malformed: {0}")]
    Malformed(&'static str),
    /// The text is the same for every cause, so that a stranger cannot find out which users exist.
    #[error("authentication failed: check the access key and the secret key, and that the user is enabled")]
    Failed(FailureCause),
    #[error("the signed time x-mq-date-time is too far from the server's time: check the client's clock")]
    Expired,
    #[error("too many authentication attempts from this address have failed: check the credentials and retry later")]
    Throttled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    UnknownUser,
    DisabledUser,
    WrongSignature,
    /// The caller has the secret that the last rotation replaced, and its grace period is over.
    ReplacedSecret,
}

impl AuthenticationError {
    /// The cause, for logs. A caller must not see it.
    #[must_use]
    pub const fn cause(self) -> &'static str {
        match self {
            Self::Unsigned => "unsigned",
            Self::Malformed(_) => "malformed",
            Self::Failed(FailureCause::UnknownUser) => "unknown_user",
            Self::Failed(FailureCause::DisabledUser) => "disabled_user",
            Self::Failed(FailureCause::WrongSignature) => "wrong_signature",
            Self::Failed(FailureCause::ReplacedSecret) => "replaced_secret",
            Self::Expired => "expired",
            Self::Throttled => "throttled",
        }
    }
}

/// Why a user table cannot be read or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("{0}")]
    Invalid(String),
    #[error("user {0:?} exists already")]
    UserExists(String),
    #[error("user {0:?} does not exist")]
    UnknownUser(String),
    #[error("the change would leave no enabled Super user: add another Super user first")]
    LastSuperUser,
    #[error("the limit of {limit} {what} is exceeded")]
    LimitExceeded { what: &'static str, limit: usize },
    /// It has no message of the parser, which could quote a key.
    #[error("the text is not {what}: the error is at line {line}, column {column}")]
    Unreadable { what: &'static str, line: u64, column: u64 },
}

impl UserError {
    pub(super) fn invalid(what: &str, text: &str, advice: &str) -> Self {
        Self::Invalid(format!("invalid {what} {:?}: {advice}", shortened(text)))
    }

    pub(super) fn unknown_user(name: &str) -> Self {
        Self::UnknownUser(shortened(name))
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}

pub(super) fn check_limit(count: usize, limit: usize, what: &'static str) -> Result<(), UserError> {
    if count > limit { Err(UserError::LimitExceeded { what, limit }) } else { Ok(()) }
}
