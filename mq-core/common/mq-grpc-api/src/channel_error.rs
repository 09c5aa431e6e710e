//! Tells a request that the server has certainly not processed from one that is in doubt.

use std::error::Error;
use std::fmt;

use hyper::client::conn::TrySendError;

/// The error of a stream above the last one that a graceful GOAWAY accepts (RFC 9113, 8.7). hyper has no method for it.
const REFUSED_BY_GOAWAY: &str = "connection error received: not a result of an error";

/// A call has got no response. A generated client returns this as the source of its status.
#[derive(Debug)]
pub struct ChannelError {
    source: hyper::Error,
    is_unprocessed: bool,
}

impl ChannelError {
    pub(crate) fn new<T>(error: TrySendError<T>) -> Self {
        // hyper gives a request back only if it has written none of it.
        let is_unsent = error.message().is_some();
        let source = error.into_error();
        let is_refused = source.source().is_some_and(|cause| cause.to_string() == REFUSED_BY_GOAWAY);
        Self { source, is_unprocessed: is_unsent || is_refused }
    }

    /// Returns true if the request has certainly had no effect, so that it can be repeated.
    #[must_use]
    pub fn is_unprocessed(&self) -> bool {
        self.is_unprocessed
    }
}

impl fmt::Display for ChannelError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.source, formatter)
    }
}

impl Error for ChannelError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.source)
    }
}
