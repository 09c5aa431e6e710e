//! A client's settings as the broker keeps them, within the memory that the client's connection may use for them.

use std::ops::Deref;
use std::sync::Arc;

use mq_grpc_api::v2::{self, Code};
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;

use crate::rejection::Rejection;
use crate::transport::{MAX_SETTINGS_BYTES_PER_CONNECTION, Peer};

/// Limit of one client's settings. It has room for a thousand topics.
const MAX_SETTINGS_BYTES: usize = 256 << 10;

/// A session and its streams share them. They count toward their connection's limit until the last one drops them.
pub(crate) struct ClientSettings {
    settings: v2::Settings,
    _reservation: OwnedSemaphorePermit,
}

impl ClientSettings {
    pub(crate) fn new(settings: v2::Settings, peer: &Peer) -> Result<Arc<Self>, Rejection> {
        let bytes = settings.encoded_len();
        let too_large = |message| Rejection::new(Code::PayloadTooLarge, message);
        if bytes > MAX_SETTINGS_BYTES {
            let limit = MAX_SETTINGS_BYTES;
            return Err(too_large(format!("the settings take {bytes} bytes, the limit is {limit}; use fewer topics")));
        }
        let reservation = peer.reserve_settings(bytes).ok_or_else(|| {
            let limit = MAX_SETTINGS_BYTES_PER_CONNECTION;
            too_large(format!("the settings of this connection's clients exceed {limit} bytes; use fewer clients"))
        })?;
        Ok(Arc::new(Self { settings, _reservation: reservation }))
    }
}

impl Deref for ClientSettings {
    type Target = v2::Settings;

    fn deref(&self) -> &v2::Settings {
        &self.settings
    }
}
