//! Decides who may read and who may change. With a session, the brokers decide by the user's rights. Without one, only
//! this machine may change something. Pages of other sites that are open in a browser may neither change nor read.

use std::net::{IpAddr, SocketAddr};

use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::Response;
use mq_http::{host_name, names_this_machine};
use mq_net::PeerIdentity;

use crate::cookie;
use crate::problem::{ApiError, ProblemKind};
use crate::sessions::SessionUser;
use crate::state::AppState;

/// Message bodies are written by untrusted clients, so the pages run no script but their own. antd adds styles while it
/// runs.
const POLICY: &str =
    "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; frame-ancestors 'none'";

/// These paths work without a login, and change nothing at a broker.
const SESSION_PATHS: [&str; 3] = ["/api/session", "/api/login", "/api/logout"];

#[derive(Clone, Copy, Debug)]
struct AccessPolicy {
    is_exposed: bool,
    is_read_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// The visitor gets only the pages and the login.
    Login,
    Read,
    Change,
}

/// The extension of an admitted request. Its other extension is the visitor's [`Console`](crate::console::Console).
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    pub(crate) address: IpAddr,
    pub(crate) is_tls: bool,
    /// True if the browser runs on the console's machine.
    pub(crate) is_local: bool,
    pub(crate) permission: Permission,
    pub(crate) user: Option<SessionUser>,
}

impl Visitor {
    /// Returns true if a secret or a cookie can travel on this connection.
    pub(crate) fn may_log_in(&self) -> bool {
        self.is_tls || self.is_local
    }
}

pub(crate) async fn admit(
    State(state): State<AppState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let access = AccessPolicy { is_exposed: state.options.is_exposed, is_read_only: state.options.is_read_only };
    let is_tls = request.extensions().get::<PeerIdentity>().is_some_and(|identity| identity.is_tls);
    let mut visitor = anonymous_visitor(access, peer.ip(), is_tls, request.headers())
        .map_err(|why| ApiError::new(ProblemKind::ForeignSite, why))?;
    if !request.uri().path().starts_with("/api/") {
        return Ok(next.run(request).await);
    }
    let is_session_path = SESSION_PATHS.contains(&request.uri().path());
    let is_change = !matches!(*request.method(), Method::GET | Method::HEAD);
    // A login or logout replaces the session, and works while no broker responds.
    let uses_session = visitor.may_log_in() && !(is_session_path && is_change);
    let session =
        if uses_session { cookie::session_id(request.headers()).and_then(|id| state.session(id)) } else { None };
    let mut console = state.anonymous.clone();
    if let Some(session) = session {
        match state.resume(&session, is_change, visitor.is_local).await {
            Ok(user) => {
                visitor.user = Some(user);
                visitor.permission = if access.is_read_only { Permission::Read } else { Permission::Change };
                console = session.console.clone();
            }
            Err(_) if is_session_path => {}
            Err(error) => return Err(error),
        }
    }
    if !is_session_path {
        check_permission(access, visitor.permission, is_change)?;
    }
    request.extensions_mut().insert(visitor);
    request.extensions_mut().insert(console);
    Ok(next.run(request).await)
}

fn check_permission(access: AccessPolicy, permission: Permission, is_change: bool) -> Result<(), ApiError> {
    let why = match permission {
        Permission::Login => {
            return Err(ApiError::new(
                ProblemKind::LoginRequired,
                "visitors from other machines have to log in: POST /api/login",
            ));
        }
        Permission::Read if is_change && access.is_read_only => "this console was started with --read-only",
        Permission::Read if is_change => {
            "without a login the console takes changes from its own machine only, over loopback"
        }
        Permission::Read | Permission::Change => return Ok(()),
    };
    Err(ApiError::new(ProblemKind::ReadOnly, format!("nothing was done: {why}")))
}

/// Decides what a visitor may do without a session.
fn anonymous_visitor(
    access: AccessPolicy,
    address: IpAddr,
    is_tls: bool,
    headers: &HeaderMap,
) -> Result<Visitor, &'static str> {
    if !is_own_origin(headers) {
        return Err("the console serves only its own pages, and this request comes from a page of another site");
    }
    let is_called_by_address = names_this_machine(headers) || host_name(headers).parse::<IpAddr>().is_ok();
    // A proxy on this machine connects over loopback, whoever its client is.
    let is_forwarded = ["forwarded", "x-forwarded-for", "x-real-ip"].iter().any(|name| headers.contains_key(*name));
    let is_local = address.to_canonical().is_loopback() && names_this_machine(headers) && !is_forwarded;
    let permission = if is_local && !access.is_read_only {
        Permission::Change
    } else if is_local || (access.is_exposed && is_called_by_address) {
        Permission::Read
    } else if is_tls {
        // Any host name will do, because a browser sends the cookie only to the name under which it logged in.
        Permission::Login
    } else if is_called_by_address {
        return Err("without TLS or --insecure the console serves only its own machine, as localhost or 127.0.0.1");
    } else {
        return Err("any site can point a host name at the console, so use https://, its IP address, or localhost");
    };
    Ok(Visitor { address, is_tls, is_local, permission, user: None })
}

/// A browser names the page's origin in every request that can change something. Other programs name none.
fn is_own_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return true };
    let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, authority)| authority);
    authority.zip(headers.get(HOST)).is_some_and(|(authority, host)| host == authority)
}

pub(crate) async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: AccessPolicy = AccessPolicy { is_exposed: false, is_read_only: false };
    const EXPOSED: AccessPolicy = AccessPolicy { is_exposed: true, ..OWN };
    const READ_ONLY: AccessPolicy = AccessPolicy { is_read_only: true, ..OWN };

    #[test]
    fn only_the_consoles_own_pages_on_its_own_machine_may_change_something() {
        for (access, peer, host, more, expected) in [
            (OWN, "127.0.0.1", "127.0.0.1:9886", None, Some(Permission::Change)),
            (OWN, "::1", "[::1]:9886", Some(("origin", "http://[::1]:9886")), Some(Permission::Change)),
            (EXPOSED, "::ffff:127.0.0.1", "localhost", None, Some(Permission::Change)),
            (READ_ONLY, "127.0.0.1", "localhost:9886", None, Some(Permission::Read)),
            (EXPOSED, "192.0.2.7", "localhost:9886", None, Some(Permission::Read)),
            (EXPOSED, "127.0.0.1", "mq.example:9886", None, None),
            (EXPOSED, "192.0.2.7", "192.0.2.1:9886", None, Some(Permission::Read)),
            (EXPOSED, "2001:db8::7", "[2001:db8::1]:9886", None, Some(Permission::Read)),
            (EXPOSED, "127.0.0.1", "127.0.0.1:9886", Some(("x-forwarded-for", "192.0.2.7")), Some(Permission::Read)),
            (OWN, "192.0.2.7", "localhost:9886", None, None),
            (OWN, "127.0.0.1", "localhost.example:9886", None, None),
            (OWN, "127.0.0.1", "localhost:9886", Some(("origin", "http://localhost:8080")), None),
            (EXPOSED, "127.0.0.1", "localhost:9886", Some(("origin", "null")), None),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("host", host)].into_iter().chain(more) {
                headers.insert(name, HeaderValue::from_static(value));
            }
            assert_eq!(
                anonymous_visitor(access, peer.parse().unwrap(), false, &headers)
                    .ok()
                    .map(|visitor| visitor.permission),
                expected,
                "{access:?} {peer} {headers:?}"
            );
        }
    }
}
