//! What all requests share, and how a session begins, continues and ends.

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mq_auth::{Credentials, Secret};
use mq_client::ClientError;
use mq_net::TlsConnector;
use parking_lot::Mutex;

use crate::console::{Console, ConsoleOptions};
use crate::guard::Visitor;
use crate::login_limiter::LoginLimiter;
use crate::problem::{ApiError, ProblemKind};
use crate::sessions::{SessionTable, SessionUser};
use crate::verification::{VerificationError, VerifiedUser, verify, verify_at};

/// How long an expired session may keep its key and its connections.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Bounds what a stranger can put into the limiter's table and into the brokers' logs.
const MAX_USER_NAME_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) struct AppState(Arc<AppStateInner>);

pub(crate) struct AppStateInner {
    pub(crate) options: Arc<ConsoleOptions>,
    /// Its requests are not signed.
    pub(crate) anonymous: Console,
    sessions: Mutex<SessionTable<Session>>,
    limiter: Mutex<LoginLimiter>,
}

pub(crate) struct Session {
    id: Secret,
    /// Its requests are signed with the user's key.
    pub(crate) console: Console,
    last_verified: Mutex<VerifiedUser>,
}

impl Deref for AppState {
    type Target = AppStateInner;

    fn deref(&self) -> &AppStateInner {
        &self.0
    }
}

impl AppState {
    pub(crate) fn new(options: ConsoleOptions) -> Result<Self, ClientError> {
        if options.tls.as_ref().is_some_and(TlsConnector::has_certificate) {
            let why =
                "the console must present no certificate to the cluster: every visitor would have a node's rights";
            return Err(ClientError::Invalid(why.to_owned()));
        }
        let options = Arc::new(options);
        let anonymous = Console::new(options.clone(), None)?;
        let sessions = Mutex::new(SessionTable::new());
        let inner = Arc::new(AppStateInner { options, anonymous, sessions, limiter: Mutex::default() });
        tokio::spawn(remove_expired_sessions(Arc::downgrade(&inner)));
        Ok(Self(inner))
    }

    /// Returns the id of the new session.
    pub(crate) async fn log_in(&self, visitor: &Visitor, name: &str, secret: Secret) -> Result<Secret, ApiError> {
        if !visitor.may_log_in() {
            let why = "a login needs https://, or a browser on the console's machine";
            return Err(ApiError::new(ProblemKind::LoginUnavailable, why));
        }
        if name.is_empty() || name.len() > MAX_USER_NAME_BYTES || secret.expose().is_empty() {
            return Err(ApiError::invalid("give the name of a user and its secret"));
        }
        if !self.limiter.lock().try_acquire(visitor.address, name, Instant::now()) {
            return Err(ApiError::new(ProblemKind::TooManyAttempts, "too many logins have failed: retry in 10 s"));
        }
        let console = Console::new(self.options.clone(), Some(Credentials::new(name, secret)))?;
        let verified = verify(&self.anonymous.fast_admin, &console.fast_admin, name).await.map_err(login_error)?;
        self.limiter.lock().release(visitor.address, name);
        check_address(&verified, visitor.is_local)?;
        let id = Secret::generate();
        let session = Arc::new(Session { id: id.clone(), console, last_verified: Mutex::new(verified) });
        self.sessions.lock().insert(id.expose().to_owned(), name, session, Instant::now());
        Ok(id)
    }

    pub(crate) fn log_out(&self, id: &str) {
        self.sessions.lock().remove(id);
    }

    pub(crate) fn session(&self, id: &str) -> Option<Arc<Session>> {
        self.sessions.lock().get(id, Instant::now())
    }

    /// Verifies the user again for one request, and ends the session if that fails. A read asks one master, and goes on if
    /// no master responds, so that the pages can show the outage. A change is verified like a login.
    pub(crate) async fn resume(
        &self,
        session: &Session,
        is_change: bool,
        is_local: bool,
    ) -> Result<SessionUser, ApiError> {
        let last = session.last_verified.lock().clone();
        let signing = &session.console.fast_admin;
        let at_last_master =
            if is_change { None } else { Some(verify_at(signing, &last.master, &last.user.name).await) };
        let outcome = match at_last_master {
            None | Some(Err(VerificationError::Unavailable(_))) => {
                verify(&self.anonymous.fast_admin, signing, &last.user.name).await
            }
            Some(outcome) => outcome,
        };
        let verified = match outcome {
            Ok(verified) => verified,
            Err(VerificationError::Unavailable(error)) if is_change => return Err(error.into()),
            Err(VerificationError::Unavailable(_)) => last,
            Err(VerificationError::Rejected(_) | VerificationError::OpenBroker(_)) => {
                self.log_out(session.id.expose());
                let why = "the session has ended, because the brokers no longer authenticate its user: log in again";
                return Err(ApiError::new(ProblemKind::LoginRequired, why));
            }
        };
        session.last_verified.lock().clone_from(&verified);
        check_address(&verified, is_local)?;
        Ok(verified.user)
    }
}

/// Brokers compare `sourceIps` with the console's address, which is the visitor's only on the console's machine.
fn check_address(verified: &VerifiedUser, is_local: bool) -> Result<(), ApiError> {
    if is_local || !verified.has_source_ips {
        return Ok(());
    }
    let why = format!(
        "the access list of {} names source addresses, and brokers see only the console's: use a console on your own machine",
        verified.user.name
    );
    Err(ApiError::new(ProblemKind::LoginUnavailable, why))
}

fn login_error(error: VerificationError) -> ApiError {
    match error {
        VerificationError::Rejected(error) => ApiError::new(ProblemKind::LoginFailed, error),
        VerificationError::OpenBroker(name) => ApiError::new(
            ProblemKind::LoginUnavailable,
            format!("{name} does not authenticate users, so only the console's own machine may change something"),
        ),
        VerificationError::Unavailable(error) => error.into(),
    }
}

async fn remove_expired_sessions(state: Weak<AppStateInner>) {
    loop {
        tokio::time::sleep(CLEANUP_INTERVAL).await;
        let Some(state) = state.upgrade() else { return };
        state.sessions.lock().remove_expired(Instant::now());
    }
}
