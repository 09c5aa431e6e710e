//! The files that `make pages` has built from `web/`. They are embedded in the program.

use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, X_FRAME_OPTIONS};
use axum::response::{IntoResponse, Response};
use mq_http::assets;
use rust_embed::Embed;
use shop_platform::http::{Path, Problem};

/// Stands for the pages in a program that was compiled without them.
const NO_PAGES: &[u8] = include_bytes!("no_pages.html");

#[derive(Embed)]
#[folder = "web/built/pages"]
#[allow_missing = true]
struct PageAssets;

pub(super) async fn index() -> Response {
    ([(CACHE_CONTROL, "max-age=0, s-maxage=1"), (X_FRAME_OPTIONS, "DENY")], assets::index::<PageAssets>(NO_PAGES))
        .into_response()
}

pub(super) async fn asset(Path(name): Path<String>) -> Result<Response, Problem> {
    assets::asset::<PageAssets>(&format!("assets/{name}")).ok_or_else(|| {
        Problem::new(StatusCode::NOT_FOUND, "no_such_path", "this build has no such file: load the page again")
    })
}
