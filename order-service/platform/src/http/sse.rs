//! Server-sent events that get through nginx, each with one JSON value.

use std::marker::PhantomData;
use std::time::Duration;

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{MediaType, Operation, Response as ResponseSpec};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt, stream};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::{Problem, ShutdownSignal};

/// Proxies close a connection that is silent for a minute.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// The pause between two snapshots.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(500);
/// A stream of snapshots ends after a minute, so that an abandoned one releases its permit. Clients reconnect.
const MAX_SNAPSHOTS: usize = 120;
/// Each stream of snapshots holds one of the process's connections. Further clients poll.
static SNAPSHOT_STREAMS: Semaphore = Semaphore::const_new(1_000);

/// A response that streams values as server-sent events.
pub struct EventStream<T>(Response, PhantomData<T>);

impl<T: Serialize + Send + 'static> EventStream<T> {
    pub fn new(values: impl Stream<Item = T> + Send + 'static) -> Self {
        let events = values.map(|value| Event::default().json_data(value));
        let sse = Sse::new(events).keep_alive(KeepAlive::new().interval(PING_INTERVAL));
        // Without this header nginx keeps the events back.
        Self(([("x-accel-buffering", "no")], sse).into_response(), PhantomData)
    }

    /// Sends the result of `fetch` twice a second. An error of the first call becomes the response. A later error ends the
    /// stream, so the client gets it when it reconnects.
    pub async fn snapshots<F>(
        ShutdownSignal(shutdown): ShutdownSignal,
        fetch: impl Fn() -> F + Send + 'static,
    ) -> Result<Self, Problem>
    where
        F: Future<Output = Result<T, Problem>> + Send,
    {
        let permit = SNAPSHOT_STREAMS.try_acquire().map_err(|_| {
            let why = "too many streams are open: poll this path without /events instead";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_streams", why)
        })?;
        let first = fetch().await?;
        let later = stream::unfold((fetch, permit), |(fetch, permit)| async move {
            tokio::time::sleep(SNAPSHOT_INTERVAL).await;
            Some((fetch().await.ok()?, (fetch, permit)))
        });
        Ok(Self::new(stream::iter([first]).chain(later).take(MAX_SNAPSHOTS).take_until(shutdown.cancelled_owned())))
    }
}

impl<T> IntoResponse for EventStream<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl<T: JsonSchema> OperationOutput for EventStream<T> {
    type Inner = T;

    fn operation_response(ctx: &mut GenContext, operation: &mut Operation) -> Option<ResponseSpec> {
        let json = axum::Json::<T>::operation_response(ctx, operation)?;
        let content = json.content.into_values().map(|media: MediaType| ("text/event-stream".to_owned(), media));
        Some(ResponseSpec { content: content.collect(), ..ResponseSpec::default() })
    }

    fn inferred_responses(ctx: &mut GenContext, operation: &mut Operation) -> Vec<(Option<u16>, ResponseSpec)> {
        Self::operation_response(ctx, operation).map(|described| (Some(200), described)).into_iter().collect()
    }
}
