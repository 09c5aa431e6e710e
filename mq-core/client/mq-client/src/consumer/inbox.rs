//! Tells operators whether a message had its effect, for consumers with an inbox. It reads the message from
//! its broker, and the inbox's own code looks for the row.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::InboxStatus;
use mq_protocol::message_id::parse_offset_id;
use tokio::time::timeout;

use crate::client::Client;
use crate::message::ReceivedMessage;
use crate::raw::RawClient;

/// Timeout of the response. An operator waits for it, and the broker in between has a timeout, too.
const TIMEOUT: Duration = Duration::from_secs(2);

type InboxLookupFuture = Pin<Box<dyn Future<Output = InboxStatus> + Send>>;

#[derive(Clone)]
pub(crate) struct InboxLookupFn(Arc<dyn Fn(ReceivedMessage) -> InboxLookupFuture + Send + Sync>);

impl InboxLookupFn {
    pub(super) fn new<F, L>(lookup: F) -> Self
    where
        F: Fn(ReceivedMessage) -> L + Send + Sync + 'static,
        L: Future<Output = InboxStatus> + Send + 'static,
    {
        Self(Arc::new(move |message| Box::pin(lookup(message))))
    }

    /// `broker` is the address of the broker that asks.
    pub(crate) async fn query(&self, client: Client, broker: &ByteString, id: &str) -> InboxStatus {
        let result = async {
            match read_message(client, broker, id).await {
                Ok(message) => (self.0)(message).await,
                Err(reason) => InboxStatus::Unknown { reason },
            }
        };
        let timed_out = || InboxStatus::Unknown { reason: format!("no response within {TIMEOUT:?}") };
        timeout(TIMEOUT, result).await.unwrap_or_else(|_| timed_out())
    }
}

/// Reads a message from `broker`. The address in the id is never dialled: whoever chooses it would get a signed request.
/// The error is the reason for the operator.
async fn read_message(client: Client, broker: &ByteString, id: &str) -> Result<ReceivedMessage, String> {
    let (_, offset) = parse_offset_id(id).ok_or_else(|| format!("{id} is not an offset id"))?;
    let found = RawClient::new(client).message_at(broker, "", offset).await.map_err(|error| error.to_string())?;
    let found = found.filter(|message| message.offset_message_id.eq_ignore_ascii_case(id));
    found.ok_or_else(|| format!("{broker} returned no message for {id}"))
}
