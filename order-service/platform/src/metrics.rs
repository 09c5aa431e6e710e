//! `GET /metrics` for Prometheus: the duration of requests, and the counters that producers and consumers have registered.

use std::time::Instant;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::get;
pub use prometheus::Registry;
use prometheus::{HistogramOpts, HistogramVec, TextEncoder};

/// Measures the routes, and adds `GET /metrics`. Fails if the registry measures another router already.
pub fn instrument(router: Router, registry: Registry) -> prometheus::Result<Router> {
    let options = HistogramOpts::new("http_request_duration_seconds", "Time until the response begins.");
    let durations = HistogramVec::new(options, &["route", "status"])?;
    registry.register(Box::new(durations.clone()))?;
    let scrape = async move || {
        let text = TextEncoder::new().encode_to_string(&registry.gather());
        text.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
    };
    Ok(router.route_layer(from_fn_with_state(durations, measure)).route("/metrics", get(scrape)))
}

async fn measure(State(durations): State<HistogramVec>, route: MatchedPath, request: Request, next: Next) -> Response {
    let began = Instant::now();
    let response = next.run(request).await;
    durations.with_label_values(&[route.as_str(), response.status().as_str()]).observe(began.elapsed().as_secs_f64());
    response
}
