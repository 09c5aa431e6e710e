//! Proves who sends a request. Users have a signed session, and operators and services have the admin token.
//!
//! ```text
//! session = "{user}.{expiry in Unix seconds}." + signature of both
//! ```

use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::clock::Clock;
use super::signature::{self, Secret};

/// How long a login lasts.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Replaces the nonce in the signed text. No other signature of the shop uses this word.
const PURPOSE: &str = "session";
const MAX_ID_BYTES: usize = 64;

/// Checks callers. All services that share the session key accept the same sessions.
#[derive(Clone, Debug)]
pub struct AccessControl {
    clock: Clock,
    session_key: Secret,
    /// Without a token, no request counts as an operator's.
    admin_token: Option<Secret>,
}

impl AccessControl {
    pub fn new(clock: Clock, session_key: Secret, admin_token: Option<Secret>) -> Arc<AccessControl> {
        Arc::new(AccessControl { clock, session_key, admin_token })
    }

    /// For a service that only operators and other services call.
    pub fn without_users(clock: Clock, admin_token: Option<Secret>) -> Arc<AccessControl> {
        // Nobody else has this key, so no session is valid.
        AccessControl::new(clock, Secret::new(Uuid::new_v4()), admin_token)
    }

    /// Signs a session of the user, which lasts for [`SESSION_LIFETIME`]. The caller has checked the password.
    pub fn session(&self, user_id: &str) -> Session {
        let expires_s = self.clock.now_ms() / 1000 + SESSION_LIFETIME.as_secs().cast_signed();
        let signature = self.session_key.sign(&expires_s.to_string(), PURPOSE, user_id.as_bytes());
        Session { token: format!("{user_id}.{expires_s}.{signature}"), expires_s }
    }

    /// Returns the user of a valid session.
    pub fn user(&self, token: &str) -> Option<String> {
        // A user's id may contain dots.
        let mut parts = token.rsplitn(3, '.');
        let (signature, expiry, user_id) = (parts.next()?, parts.next()?, parts.next()?);
        let expires_s: i64 = expiry.parse().ok()?;
        let is_ours = self.session_key.verify(expiry, PURPOSE, user_id.as_bytes(), signature);
        (is_ours && self.clock.now_ms() / 1000 < expires_s).then(|| user_id.to_owned())
    }

    pub fn is_admin(&self, token: &[u8]) -> bool {
        self.admin_token.as_ref().is_some_and(|ours| signature::constant_time_eq(ours.as_bytes(), token))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// For the header `Authorization: Bearer …`.
    pub token: String,
    pub expires_s: i64,
}

/// Returns true for a valid id of a user or a sale: short printable text.
pub fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use super::*;

    #[test]
    fn session_is_valid_only_when_unchanged_and_unexpired() {
        let now_ms = Arc::new(AtomicI64::new(1_700_000_000_000));
        let clock = Clock::new({
            let now_ms = now_ms.clone();
            move || now_ms.load(Ordering::Relaxed)
        });
        let access = AccessControl::new(clock.clone(), Secret::new("key"), None);
        let Session { token, expires_s } = access.session("ann.b");
        assert_eq!(access.user(&token).as_deref(), Some("ann.b"));
        let later = token.replace(&expires_s.to_string(), &(expires_s + 1).to_string());
        let others = [token.replace("ann", "bob"), later, "ann.b".into(), String::new(), "..".into()];
        for other in others {
            assert_eq!(access.user(&other), None, "{other}");
        }
        assert_eq!(AccessControl::new(clock, Secret::new("another key"), None).user(&token), None);
        now_ms.store(expires_s * 1000, Ordering::Relaxed);
        assert_eq!(access.user(&token), None, "the session has expired");
    }

    #[test]
    fn nobody_is_admin_when_no_token_is_set() {
        let key = || Secret::new("key");
        assert!(!AccessControl::new(Clock::system(), key(), None).is_admin(b""));
        let access = AccessControl::new(Clock::system(), key(), Some(Secret::new("token")));
        assert!(access.is_admin(b"token") && !access.is_admin(b"toke"));
    }
}
