//! The files that `make pages` has built from `web/`. The program carries them, and their assets compressed.

use axum::http::{Method, Uri};
use axum::response::Response;
use mq_http::assets;
use rust_embed::Embed;

use crate::problem::ApiError;

/// Stands for the pages in a program that was compiled without them.
const NO_PAGES: &[u8] = include_bytes!("no_pages.html");

/// The routes of `web/src/App.tsx`. `*` stands for one segment.
const PAGE_PATHS: &[&str] = &[
    "",
    "brokers",
    "brokers/*",
    "topics",
    "topics/*",
    "groups",
    "groups/*",
    "producers",
    "messages",
    "messages/*",
    "dead-letters",
    "dead-letters/*",
    "traces",
    "explain",
    "transactions",
    "transactions/*/*",
    "outboxes",
    "timers",
    "users",
    "users/*",
    "login",
];

#[derive(Embed)]
#[folder = "web/built/pages"]
#[allow_missing = true]
struct EmbeddedPages;

/// Returns false if the program was compiled before the pages were built.
#[must_use]
pub fn has_pages() -> bool {
    assets::has_index::<EmbeddedPages>()
}

/// Serves the pages and their files. Any other path gets 404, so that a probe with a wrong path does not succeed.
pub(crate) async fn page(method: Method, uri: Uri) -> Result<Response, ApiError> {
    let path = uri.path().trim_start_matches('/');
    if path.starts_with("api/") || !matches!(method, Method::GET | Method::HEAD) {
        return Err(ApiError::not_found("the console's API has no such path"));
    }
    if path.starts_with("assets/") {
        return assets::asset::<EmbeddedPages>(path)
            .ok_or_else(|| ApiError::not_found("this build has no such file: load the page again"));
    }
    if !is_page(path.trim_end_matches('/')) {
        return Err(ApiError::not_found("the console has no such page"));
    }
    Ok(assets::index::<EmbeddedPages>(NO_PAGES))
}

fn is_page(path: &str) -> bool {
    PAGE_PATHS.iter().any(|page| {
        page.split('/').count() == path.split('/').count()
            && page.split('/').zip(path.split('/')).all(|(expected, given)| expected == "*" || expected == given)
    })
}
