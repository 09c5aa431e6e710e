//! What a call knows besides its request: who makes it, which broker serves it, and how long the client waits.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::Principal;
use mq_broker::{Connection, Service, check_filter_size};
use mq_grpc_api::metadata;
use mq_grpc_api::v2::{Code, Resource};
use mq_protocol::body::Subscription;
use tokio::time::Instant;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::local_broker::LocalBroker;
use crate::rejection::Rejection;
use crate::resource::topic_name;
use crate::session::{ClientLibrary, Session, SessionKey};
use crate::transport::Peer;

/// Clients build their id from host name, process id and start time.
const MAX_CLIENT_ID_BYTES: usize = 512;
const MAX_TIMEOUT_DIGITS: usize = 8;

#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) broker: Arc<LocalBroker>,
    pub(crate) session: Arc<Session>,
    /// When the client stops waiting. Nothing enforces it here: the client cancels its call.
    pub(crate) deadline: Option<Instant>,
    /// The subscription in the metadata of a heartbeat.
    pub(crate) subscription: Option<Arc<Subscription>>,
    pub(crate) report: Option<Arc<HandlerReport>>,
}

/// What the metadata of a ChangeInvisibleDuration says about the message's handler.
pub(crate) struct HandlerReport {
    pub(crate) outcome: HandlerOutcome,
    /// It may be empty.
    pub(crate) error: String,
}

#[derive(Clone, Copy)]
pub(crate) enum HandlerOutcome {
    /// The request says when the message comes again, and whether that uses an attempt.
    AsRequested,
    Failed,
    Permanent,
}

impl Call {
    pub(crate) fn service(&self) -> &Service {
        &self.broker.service
    }

    pub(crate) fn connection(&self) -> &Connection {
        self.session.connection()
    }
}

/// Who makes a call. The address belongs to the connection, and never comes from a call's metadata.
pub(crate) struct Caller {
    pub(crate) key: SessionKey,
    pub(crate) library: ClientLibrary,
    pub(crate) peer: Arc<Peer>,
}

impl Caller {
    /// The caller is anonymous at first.
    pub(crate) fn new(metadata: &MetadataMap, peer: Arc<Peer>) -> Result<Self, Rejection> {
        // A host name in an id may have characters beyond ASCII.
        let text = |key| metadata.get(key).map(|value| String::from_utf8_lossy(value.as_encoded_bytes()));
        let client_id = text(metadata::CLIENT_ID).unwrap_or_default();
        if client_id.trim().is_empty() || client_id.len() > MAX_CLIENT_ID_BYTES {
            let key = metadata::CLIENT_ID;
            let message = format!("each call needs the metadata {key}, with 1 to {MAX_CLIENT_ID_BYTES} bytes");
            return Err(Rejection::new(Code::ClientIdRequired, message));
        }
        let language = text(metadata::LANGUAGE).unwrap_or_default();
        let version = text(metadata::CLIENT_VERSION).unwrap_or_default();
        let key = SessionKey { client_id: client_id.into_owned(), ..SessionKey::default() };
        Ok(Self { key, library: ClientLibrary::new(&language, &version), peer })
    }

    pub(crate) fn set_principal(&mut self, principal: Principal) {
        self.key.host = (principal != Principal::Anonymous).then(|| self.peer.client_address().ip().to_canonical());
        self.key.principal = principal;
    }
}

/// Reads the subscription that a consumer without a telemetry stream sends with its heartbeats.
pub(crate) fn subscription(metadata: &MetadataMap) -> Result<Option<Arc<Subscription>>, Rejection> {
    let Some(topic) = metadata.get(metadata::TOPIC) else { return Ok(None) };
    let topic =
        Resource { name: String::from_utf8_lossy(topic.as_encoded_bytes()).into_owned(), ..Resource::default() };
    let illegal = || {
        let message = format!("{} is unreadable; send the tag expression in UTF-8", metadata::TAGS);
        Rejection::new(Code::IllegalFilterExpression, message)
    };
    let bytes = match metadata.get_bin(metadata::TAGS) {
        Some(value) => value.to_bytes().map_err(|_| illegal())?,
        None => bytes::Bytes::new(),
    };
    let tags = str::from_utf8(&bytes).map_err(|_| illegal())?;
    check_filter_size(tags)?;
    Ok(Some(Arc::new(Subscription::tags(topic_name(Some(&topic))?, tags, 0))))
}

/// An unreadable error counts as none, and an unknown outcome as `later`, so that the call still acts.
pub(crate) fn handler_report(metadata: &MetadataMap) -> Option<Arc<HandlerReport>> {
    let error = metadata.get_bin(metadata::HANDLER_ERROR).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
    let outcome = match metadata.get(metadata::OUTCOME).map(MetadataValue::as_encoded_bytes) {
        None if error.is_empty() => return None,
        Some(b"failed") => HandlerOutcome::Failed,
        Some(b"permanent") => HandlerOutcome::Permanent,
        _ => HandlerOutcome::AsRequested,
    };
    Some(Arc::new(HandlerReport { outcome, error: String::from_utf8_lossy(&error).into_owned() }))
}

/// Returns the deadline of a call that arrives now. An unreadable timeout counts as none.
pub(crate) fn deadline(metadata: &MetadataMap) -> Option<Instant> {
    Instant::now().checked_add(parse_timeout(metadata.get(metadata::TIMEOUT)?.to_str().ok()?)?)
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = digits.parse().ok().filter(|_| digits.len() <= MAX_TIMEOUT_DIGITS)?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_has_at_most_eight_digits_and_a_unit() {
        let valid = [("2H", 7_200_000), ("1M", 60_000), ("3S", 3000), ("20m", 20), ("2999000u", 2999), ("5000000n", 5)];
        for (text, millis) in valid {
            assert_eq!(parse_timeout(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "S", "5", "5s", "-5S", "123456789S", "5é"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
