//! The JSON API for operators' work on transactions, on the metrics port. Each path takes the body of one of the requests 7001 to
//! 7005 and 7007.
//!
//! There is no authentication, so only this machine may change something. A web page that is open in a browser here cannot:
//! without a preflight it cannot send JSON, and its requests carry its own host name.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Path, Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use mq_broker::{Broker, Refused};
use mq_protocol::body::{self, TxnAction, TxnName, TxnQuery, TxnResumeAll};
use mq_protocol::codes::{request, response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// The body of an action has a few hundred bytes.
const MAX_BODY_BYTES: usize = 16 << 10;
/// The fields of [`TxnQuery`].
const QUERY_FIELDS: [&str; 5] = ["parked", "from", "limit", "group", "topic"];
/// The fields of [`TxnAction`].
const ACTION_FIELDS: [&str; 5] = ["half", "confirm", "verdict", "by", "parked"];
/// The fields of [`TxnResumeAll`].
const RESUME_ALL_FIELDS: [&str; 6] = ["confirm", "by", "from", "limit", "group", "topic"];

pub(crate) fn routes(broker: Arc<Broker>) -> Router {
    Router::new()
        .route("/api/txn", get(list))
        .route("/api/txn/{half}", get(show))
        .route("/api/txn/check", post(check))
        .route("/api/txn/resolve", post(resolve))
        .route("/api/txn/resume", post(resume))
        .route("/api/txn/resume-all", post(resume_all))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(broker)
}

type Peer = ConnectInfo<SocketAddr>;
/// The status and the reason of a request that is refused before it reaches the broker.
type Rejection = (StatusCode, String);

async fn list(State(broker): State<Arc<Broker>>, peer: Peer, uri: Uri) -> Response {
    match query(&uri) {
        Ok(query) => answer(broker, request::TXN_LIST, &query, peer.0).await,
        Err((status, reason)) => refused(status, &reason),
    }
}

/// `7` is the number of a half message, `p7` that of a parked copy.
async fn show(State(broker): State<Arc<Broker>>, peer: Peer, Path(number): Path<String>) -> Response {
    let name = match number.strip_prefix('p') {
        Some(copy) => copy.parse().map(|copy| TxnName { parked: Some(copy), ..TxnName::default() }),
        None => number.parse().map(|half| TxnName { half: Some(half), ..TxnName::default() }),
    };
    match name {
        Ok(name) => answer(broker, request::TXN_SHOW, &name, peer.0).await,
        Err(_) => refused(
            StatusCode::BAD_REQUEST,
            &format!("{number:?} is neither the number of a half message (7) nor that of a parked copy (p7)"),
        ),
    }
}

async fn check(broker: State<Arc<Broker>>, peer: Peer, headers: HeaderMap, action: Bytes) -> Response {
    change(broker.0, request::TXN_CHECK, peer.0, &headers, single_action(&headers, &action)).await
}

async fn resolve(broker: State<Arc<Broker>>, peer: Peer, headers: HeaderMap, action: Bytes) -> Response {
    change(broker.0, request::TXN_RESOLVE, peer.0, &headers, single_action(&headers, &action)).await
}

async fn resume(broker: State<Arc<Broker>>, peer: Peer, headers: HeaderMap, action: Bytes) -> Response {
    change(broker.0, request::TXN_RESUME, peer.0, &headers, single_action(&headers, &action)).await
}

async fn resume_all(broker: State<Arc<Broker>>, peer: Peer, headers: HeaderMap, action: Bytes) -> Response {
    let action = fields(&headers, &action, &RESUME_ALL_FIELDS).map(with_confirm_as_text).and_then(read::<TxnResumeAll>);
    change(broker.0, request::TXN_RESUME_ALL, peer.0, &headers, action).await
}

async fn change<T: Serialize>(
    broker: Arc<Broker>,
    code: i32,
    peer: SocketAddr,
    headers: &HeaderMap,
    action: Result<T, Rejection>,
) -> Response {
    if !peer.ip().is_loopback() || !mq_console::names_this_machine(headers) {
        let reason = "transactions can be changed from the broker's own machine only, over its loopback address";
        return refused(StatusCode::FORBIDDEN, reason);
    }
    match action {
        Ok(action) => answer(broker, code, &action, peer).await,
        Err((status, reason)) => refused(status, &reason),
    }
}

fn query(uri: &Uri) -> Result<TxnQuery, Rejection> {
    let bad = |rejected: QueryRejection| (StatusCode::BAD_REQUEST, rejected.body_text());
    let Query(fields) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(bad)?;
    check_names(fields.iter().map(|(name, _)| name), &QUERY_FIELDS)?;
    Query::try_from_uri(uri).map(|Query(query)| query).map_err(bad)
}

fn single_action(headers: &HeaderMap, body: &[u8]) -> Result<TxnAction, Rejection> {
    let fields = fields(headers, body, &ACTION_FIELDS)?;
    if !["half", "parked"].iter().any(|name| fields.contains_key(*name)) {
        return Err((StatusCode::BAD_REQUEST, "half or parked is missing".into()));
    }
    read(fields)
}

/// Refuses unknown names. A misspelt field would count as missing, and the action would hit another half message, or all.
fn fields(headers: &HeaderMap, body: &[u8], all: &[&str]) -> Result<Map<String, Value>, Rejection> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    if kind.split(';').next().map(str::trim) != Some("application/json") {
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, "the body has to be sent as application/json".into()));
    }
    let fields: Map<String, Value> = serde_json::from_slice(body).map_err(unreadable)?;
    check_names(fields.keys(), all)?;
    Ok(fields)
}

/// `resume-all` is confirmed by the number of half messages, which may come as a JSON number or as text.
fn with_confirm_as_text(mut fields: Map<String, Value>) -> Map<String, Value> {
    if let Some(confirm) = fields.get_mut("confirm").filter(|confirm| confirm.is_u64()) {
        *confirm = confirm.to_string().into();
    }
    fields
}

fn read<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, Rejection> {
    serde_json::from_value(Value::Object(fields)).map_err(unreadable)
}

fn unreadable(error: serde_json::Error) -> Rejection {
    (StatusCode::BAD_REQUEST, error.to_string())
}

fn check_names<'n>(mut names: impl Iterator<Item = &'n String>, all: &[&str]) -> Result<(), Rejection> {
    match names.find(|name| !all.contains(&name.as_str())) {
        Some(unknown) => Err((StatusCode::BAD_REQUEST, format!("{unknown:?} is none of {}", all.join(", ")))),
        None => Ok(()),
    }
}

async fn answer(broker: Arc<Broker>, code: i32, request: &impl Serialize, peer: SocketAddr) -> Response {
    let body = body::to_json(request);
    // The call reads the disk.
    let answered = tokio::task::spawn_blocking(move || broker.operate(code, &body, peer)).await;
    match answered {
        Ok(Ok(body)) => document(StatusCode::OK, &body),
        Ok(Err(Refused { code, reason })) => refused(status(code), &reason),
        Err(_) => refused(StatusCode::INTERNAL_SERVER_ERROR, "the broker failed at this request; see its log"),
    }
}

fn status(code: i32) -> StatusCode {
    match code {
        response::QUERY_NOT_FOUND => StatusCode::NOT_FOUND,
        response::INVALID_PARAMETER => StatusCode::BAD_REQUEST,
        response::ILLEGAL_OPERATION | response::CONSUMER_NOT_ONLINE => StatusCode::CONFLICT,
        response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn refused(status: StatusCode, reason: &str) -> Response {
    document(status, &body::to_json(&serde_json::json!({ "error": reason })))
}

fn document(status: StatusCode, json: &[u8]) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], [json, b"\n"].concat()).into_response()
}
