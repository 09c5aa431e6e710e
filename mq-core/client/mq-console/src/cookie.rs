//! The cookie that carries the id of a session.

use std::time::Duration;

use axum::http::header::{COOKIE, HOST};
use axum::http::{HeaderMap, HeaderValue};

/// Returns the id that a request presents.
pub(crate) fn session_id(request: &HeaderMap) -> Option<&str> {
    let name = name(request);
    let lines = request.get_all(COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(';')).find_map(|pair| pair.trim().strip_prefix(name.as_str())?.strip_prefix('='))
}

/// Returns the value of `Set-Cookie`. `id` is hexadecimal, and a `lifetime` of zero removes the cookie.
pub(crate) fn set(request: &HeaderMap, id: &str, lifetime: Duration, is_tls: bool) -> HeaderValue {
    let name = name(request);
    let seconds = lifetime.as_secs();
    let secure = if is_tls { "; Secure" } else { "" };
    let text = format!("{name}={id}; Path=/api; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    let mut value = HeaderValue::try_from(text).expect("all parts are visible ASCII");
    value.set_sensitive(true);
    value
}

/// All ports of a host share their cookies, so the name has the port. Two consoles would overwrite each other's otherwise.
fn name(request: &HeaderMap) -> String {
    let host = request.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port: u16 = host.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
    format!("checkback_session_{port}")
}
