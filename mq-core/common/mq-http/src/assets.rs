//! Serves the files that `make pages` has built, and that a program carries in an [`Embed`] type.

use axum::http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE};
use axum::response::{AppendHeaders, Html, IntoResponse, Response};
use rust_embed::Embed;

const INDEX: &str = "index.html";

/// Returns false if the program was compiled before the pages were built.
#[must_use]
pub fn has_index<Files: Embed>() -> bool {
    Files::get(INDEX).is_some()
}

/// Returns the page, or `placeholder` in a program that was compiled without it.
pub fn index<Files: Embed>(placeholder: &'static [u8]) -> Response {
    Html(Files::get(INDEX).map_or(placeholder.into(), |file| file.data)).into_response()
}

/// Returns the file at `path`, compressed if the build has compressed it. Every browser reads gzip. The name of an
/// asset has the hash of its content, so browsers may keep it.
#[must_use]
pub fn asset<Files: Embed>(path: &str) -> Option<Response> {
    let compressed = Files::get(&format!("{path}.gz"));
    let encoding = AppendHeaders(compressed.as_ref().map(|_| (CONTENT_ENCODING, "gzip")));
    let file = compressed.or_else(|| Files::get(path))?;
    let kind = match path.rsplit('.').next() {
        Some("js") => "text/javascript",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => file.metadata.mimetype(),
    };
    Some(([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=31536000, immutable")], encoding, file.data).into_response())
}
