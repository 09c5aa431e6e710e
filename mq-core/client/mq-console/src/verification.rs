//! Has brokers verify a user's secret. The console has no keys, so it signs a request in which the user reads itself.
//!
//! A broker whose authentication is disabled accepts every signature. So a success counts only at a broker that rejects
//! the same request without a signature.

use futures_util::future::join_all;
use mq_admin::{Admin, Master};
use mq_auth::UserType;
use mq_client::ClientError;
use mq_protocol::codes::response;

use crate::problem::is_denial;
use crate::sessions::SessionUser;

/// No user's name contains it, so a broker that accepts the unsigned request returns nothing.
const NO_USER: &str = "/";

#[derive(Clone, Debug)]
pub(crate) struct VerifiedUser {
    pub(crate) user: SessionUser,
    /// True if its rights depend on its address.
    pub(crate) has_source_ips: bool,
    /// The master that has verified it.
    pub(crate) master: Master,
}

#[derive(Debug)]
pub(crate) enum VerificationError {
    /// The user is unknown or disabled, or the secret is wrong.
    Rejected(ClientError),
    /// The broker of this name checks no signatures.
    OpenBroker(String),
    /// No broker has decided.
    Unavailable(ClientError),
}

impl From<ClientError> for VerificationError {
    fn from(error: ClientError) -> Self {
        if is_denial(&error) { Self::Rejected(error) } else { Self::Unavailable(error) }
    }
}

/// Returns true if this broker authenticates users. `anonymous` does not sign.
pub(crate) async fn checks_signatures(anonymous: &Admin, master: &Master) -> Result<bool, ClientError> {
    match anonymous.users_at(&master.address).list_user_details(Some(NO_USER)).await.first() {
        Ok(_) => Ok(false),
        Err(error) if is_denial(&error) => Ok(true),
        Err(ClientError::Call(error)) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Succeeds if a master accepts the user, and no master that responds is open. At an open broker, a session would let
/// any user change everything from another machine.
pub(crate) async fn verify(anonymous: &Admin, signing: &Admin, name: &str) -> Result<VerifiedUser, VerificationError> {
    let masters = signing.masters().await?;
    let outcomes = join_all(masters.iter().map(|master| verify_unless_open(anonymous, signing, master, name))).await;
    let precedence = |outcome: &Result<VerifiedUser, VerificationError>| match outcome {
        Err(VerificationError::OpenBroker(_)) => 0,
        Ok(verified) if verified.has_source_ips => 1,
        Ok(_) => 2,
        Err(VerificationError::Rejected(_)) => 3,
        Err(VerificationError::Unavailable(_)) => 4,
    };
    outcomes.into_iter().min_by_key(precedence).expect("Admin::masters returns at least one master")
}

async fn verify_unless_open(
    anonymous: &Admin,
    signing: &Admin,
    master: &Master,
    name: &str,
) -> Result<VerifiedUser, VerificationError> {
    match checks_signatures(anonymous, master).await? {
        true => verify_at(signing, master, name).await,
        false => Err(VerificationError::OpenBroker(master.name.clone())),
    }
}

/// Asks one master that is known to check signatures.
pub(crate) async fn verify_at(signing: &Admin, master: &Master, name: &str) -> Result<VerifiedUser, VerificationError> {
    let users = signing.users_at(&master.address).list_user_details(Some(name)).await.first()?;
    let unknown = || VerificationError::Rejected(ClientError::Invalid(format!("{} has no such user", master.name)));
    let details = users.into_iter().find(|user| user.username == name).ok_or_else(unknown)?;
    let is_super = details.user_type == UserType::Super.as_str();
    let mut entries = details.policies.iter().flat_map(|policy| &policy.entries);
    let has_source_ips = !is_super && entries.any(|entry| !entry.source_ips.is_empty());
    Ok(VerifiedUser { user: SessionUser { name: name.to_owned(), is_super }, has_source_ips, master: master.clone() })
}
