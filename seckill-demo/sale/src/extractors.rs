//! Extractors that reject a request before its handler runs: because its sender sends too many, or has no session.

use std::net::{IpAddr, SocketAddr};

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::StatusCode;
use axum::http::request::Parts;
use shop_platform::http::{Problem, SessionUser};

use crate::admission::limits::RateLimitError;
use crate::http::AppStateHandle;
use crate::responses::ErrorResponse;

/// The header in which a proxy names the address of its client.
const CLIENT_HEADER: &str = "x-real-ip";

/// Anybody whose address does not send too many requests.
pub(crate) struct AnonymousUser;

/// A user who is logged in. Neither he nor his address sends too many requests.
pub(crate) struct RateCheckedUser(pub(crate) String);

impl FromRequestParts<AppStateHandle> for AnonymousUser {
    type Rejection = ErrorResponse;

    async fn from_request_parts(parts: &mut Parts, app: &AppStateHandle) -> Result<Self, ErrorResponse> {
        if let Some(address) = client_address(parts, &app.proxies) {
            app.limits.check_address(address)?;
        }
        Ok(AnonymousUser)
    }
}

impl FromRequestParts<AppStateHandle> for RateCheckedUser {
    type Rejection = ErrorResponse;

    async fn from_request_parts(parts: &mut Parts, app: &AppStateHandle) -> Result<Self, ErrorResponse> {
        AnonymousUser::from_request_parts(parts, app).await?;
        let SessionUser(user_id) = SessionUser::from_request_parts(parts, app).await?;
        app.limits.check_user(&user_id)?;
        Ok(RateCheckedUser(user_id))
    }
}

/// The address of the client. A header can be forged, so only a known proxy is trusted.
fn client_address(parts: &Parts, proxies: &[IpAddr]) -> Option<IpAddr> {
    let ConnectInfo(peer) = parts.extensions.get::<ConnectInfo<SocketAddr>>()?;
    let named = || parts.headers.get(CLIENT_HEADER)?.to_str().ok()?.parse().ok();
    let client = if proxies.contains(&peer.ip()) { named() } else { None };
    Some(client.unwrap_or(peer.ip()))
}

impl From<RateLimitError> for ErrorResponse {
    fn from(error: RateLimitError) -> ErrorResponse {
        let (RateLimitError::User(after) | RateLimitError::Address(after)) = error;
        ErrorResponse::RateLimited(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_requests", error), after)
    }
}

impl OperationInput for AnonymousUser {}

impl OperationInput for RateCheckedUser {
    fn operation_input(ctx: &mut GenContext, operation: &mut Operation) {
        SessionUser::operation_input(ctx, operation);
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn only_a_known_proxy_may_name_the_address_of_its_client() {
        let proxies = ["10.0.0.1".parse().unwrap()];
        let cases = [
            ("10.0.0.1", Some("1.2.3.4"), "1.2.3.4"),
            ("10.0.0.1", Some("nonsense"), "10.0.0.1"),
            ("10.0.0.1", None, "10.0.0.1"),
            ("10.0.0.2", Some("1.2.3.4"), "10.0.0.2"),
        ];
        for (peer, header, expected) in cases {
            let peer = ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 1));
            let request = Request::builder().extension(peer);
            let request = header.into_iter().fold(request, |request, value| request.header(CLIENT_HEADER, value));
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(client_address(&parts, &proxies), Some(expected.parse().unwrap()), "{peer:?} {header:?}");
        }
    }
}
