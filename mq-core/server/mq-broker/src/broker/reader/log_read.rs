//! The result of a read, which may still have to come from the archive.

use std::pin::Pin;

use crate::error::BrokerError;

/// A request to the archive. Nothing is sent before it is awaited.
pub(crate) type ArchiveRead<T> = Pin<Box<dyn Future<Output = Result<T, BrokerError>> + Send>>;

/// The local part of a read runs on the caller's thread. The rest is a future, so the bucket never holds a thread.
#[must_use]
pub(crate) enum LogRead<T> {
    Local(T),
    Pending(ArchiveRead<T>),
}

impl<T: Send + 'static> LogRead<T> {
    pub(crate) fn pending(read: impl Future<Output = Result<T, BrokerError>> + Send + 'static) -> Self {
        Self::Pending(Box::pin(read))
    }

    /// Combines reads in their order. The result is local if all of them are.
    pub(crate) fn all(reads: Vec<Self>) -> LogRead<Vec<T>> {
        if !reads.iter().any(Self::is_pending) {
            return LogRead::Local(reads.into_iter().filter_map(Self::local).collect());
        }
        LogRead::pending(async move {
            let mut values = Vec::with_capacity(reads.len());
            for read in reads {
                values.push(read.wait().await?);
            }
            Ok(values)
        })
    }

    pub(crate) fn map<U: Send + 'static>(self, convert: impl FnOnce(T) -> U + Send + 'static) -> LogRead<U> {
        match self {
            Self::Local(value) => LogRead::Local(convert(value)),
            Self::Pending(read) => LogRead::pending(async move { read.await.map(convert) }),
        }
    }

    /// Converts the error with which a pending read may end.
    pub(crate) fn map_err(self, convert: impl FnOnce(BrokerError) -> BrokerError + Send + 'static) -> Self {
        match self {
            Self::Local(value) => Self::Local(value),
            Self::Pending(read) => Self::pending(async move { read.await.map_err(convert) }),
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending(_))
    }

    fn local(self) -> Option<T> {
        match self {
            Self::Local(value) => Some(value),
            Self::Pending(_) => None,
        }
    }

    pub(crate) async fn wait(self) -> Result<T, BrokerError> {
        match self {
            Self::Local(value) => Ok(value),
            Self::Pending(read) => read.await,
        }
    }
}
