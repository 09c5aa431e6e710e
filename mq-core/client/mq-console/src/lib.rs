//! The management console: an HTTP API on [`mq_admin::Admin`], and the pages in `web/` that use it.
//!
//! It is a client of name servers and brokers, ours or Apache's, and keeps only sessions. It opens no
//! port: a program serves [`router`]. `routes.rs` lists the API, and `guard.rs` says who may call it.

mod api;
mod command_lines;
mod console;
mod cookie;
mod error_text;
mod guard;
mod json_body;
mod login_limiter;
mod pages;
mod problem;
mod routes;
mod seen_nodes;
mod sessions;
mod state;
mod tables;
mod verification;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn_with_state, map_response};
use mq_client::ClientError;

pub use console::{ConsoleOptions, SettingDoc, SettingEffectTime};
pub use pages::has_pages;
pub use routes::openapi;
use state::AppState;

/// The largest request is a message that an operator types or pastes.
const MAX_BODY_BYTES: usize = 256 << 10;

/// Returns the API and the pages. Every request must have the extension `ConnectInfo<SocketAddr>`. A request counts as
/// plain text unless its extension `mq_net::PeerIdentity` says otherwise. The router connects to nobody
/// before the first request. Must be called inside a tokio runtime.
pub fn router(options: ConsoleOptions) -> Result<Router, ClientError> {
    let state = AppState::new(options)?;
    Ok(routes::api()
        .fallback(pages::page)
        .with_state(state.clone())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(state, guard::admit))
        .layer(map_response(problem::from_rejection))
        .layer(map_response(guard::add_headers)))
}
