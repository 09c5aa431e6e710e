//! Reads the `Host` header.

use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::http::header::HOST;

/// Checks the host name against DNS rebinding: a web page whose name points to this machine calls it by that name.
#[must_use]
pub fn names_this_machine(headers: &HeaderMap) -> bool {
    let name = host_name(headers);
    name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the `Host` header without its port and the brackets of IPv6.
#[must_use]
pub fn host_name(headers: &HeaderMap) -> &str {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_matches(['[', ']'])
}
