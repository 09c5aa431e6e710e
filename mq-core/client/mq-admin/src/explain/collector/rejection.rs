//! Tells a broker that has no such data from one that has failed.

use mq_client::ClientError;
use mq_protocol::codes::response;

/// Turns a rejection into `None`, because it means that the broker has no such data. A broker that is unavailable may have it.
pub(super) fn none_if_rejected<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(ClientError::Call(error)) if error.code().is_some_and(|code| code != response::SERVICE_NOT_AVAILABLE) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Like [`none_if_rejected`], but a denial stays an error, because the explanation would claim that nobody is connected.
pub(super) fn default_if_unknown<T: Default>(response: Result<T, ClientError>) -> Result<T, ClientError> {
    match response {
        Err(error) if error.is_denied() => Err(error),
        response => Ok(none_if_rejected(response)?.unwrap_or_default()),
    }
}
