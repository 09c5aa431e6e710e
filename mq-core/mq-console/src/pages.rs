//! The files that `make pages` has built from `web/`. The program carries them, and their assets compressed.

use axum::http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{Method, Uri};
use axum::response::{AppendHeaders, Html, IntoResponse, Response};
use rust_embed::Embed;

use crate::problem::Problem;

const INDEX: &str = "index.html";
/// Stands for the pages in a program that was compiled without them.
const NO_PAGES: &[u8] = include_bytes!("no_pages.html");

#[derive(Embed)]
#[folder = "web/built/pages"]
#[allow_missing = true]
struct Built;

/// Returns false if the program was compiled before the pages were built.
#[must_use]
pub fn has_pages() -> bool {
    Built::get(INDEX).is_some()
}

/// Answers every path that the API does not have.
pub(crate) async fn page(method: Method, uri: Uri) -> Result<Response, Problem> {
    let path = uri.path().trim_start_matches('/');
    if path.starts_with("api/") || !matches!(method, Method::GET | Method::HEAD) {
        return Err(Problem::not_found("the console's API has no such path"));
    }
    if path.starts_with("assets/") {
        return asset(path).ok_or_else(|| Problem::not_found("this build has no such file: load the page again"));
    }
    Ok(Html(Built::get(INDEX).map_or(NO_PAGES.into(), |file| file.data)).into_response())
}

/// The name of an asset has the hash of its content, so browsers may keep it. Every browser reads gzip.
fn asset(path: &str) -> Option<Response> {
    let compressed = Built::get(&format!("{path}.gz"));
    let encoding = AppendHeaders(compressed.as_ref().map(|_| (CONTENT_ENCODING, "gzip")));
    let file = compressed.or_else(|| Built::get(path))?;
    let kind = match path.rsplit('.').next() {
        Some("js") => "text/javascript",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => file.metadata.mimetype(),
    };
    Some(([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=31536000, immutable")], encoding, file.data).into_response())
}
