//! The server's side: who a caller is, what it may do, and how often.

mod authentication;
mod error;
mod failure_limiter;
#[cfg(feature = "import")]
mod import;
mod keywords;
mod policy;
mod quota_limiter;
mod requests;
mod resource;
mod stored_key;
mod table;
mod user;

pub use authentication::{AuthenticationRequest, Principal};
pub use error::{AuthenticationError, FailureCause, UserError};
pub use failure_limiter::{FailureLimiter, MAX_FAILURES_PER_CONNECTION};
#[cfg(feature = "import")]
pub use import::{PlainAclImport, import_plain_acl};
pub use keywords::{Action, AuthenticationMode, Effect, PolicyType, ResourceType, UserStatus, UserType};
pub use policy::{Decision, PolicyEntry};
pub use quota_limiter::{ConnectionPermit, QuotaExceeded, QuotaLimiter};
pub use resource::Resource;
pub use table::{MAX_TABLE_BYTES, MAX_USERS, UserTable};
pub use user::User;
