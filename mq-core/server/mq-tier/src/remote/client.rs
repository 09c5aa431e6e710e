//! What the tier needs of object storage. A path is relative to the root of the bucket.

use std::fmt;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;

/// Why a request has failed. The text is the reason, for people.
#[derive(Debug)]
pub enum RequestError {
    NotFound,
    Denied(String),
    Other(String),
}

/// Sends requests without timeouts. With the feature `object-store`, every `ObjectStore` is such a client.
#[async_trait]
pub trait BucketClient: fmt::Display + fmt::Debug + Send + Sync {
    async fn put_object(&self, path: &str, chunks: Vec<Bytes>) -> Result<(), RequestError>;

    /// Returns a range of an object's bytes, or `None` if the object does not have `size` bytes.
    async fn get_object(&self, path: &str, size: u64, range: Range<u64>) -> Result<Option<Bytes>, RequestError>;

    /// Yields the file name and the size in bytes of each object below `path`, in any order.
    fn list_objects(&self, path: &str) -> BoxStream<'static, Result<(String, u64), RequestError>>;

    /// Returns the names of the directories in `path`, in any order.
    async fn list_directories(&self, path: &str) -> Result<Vec<String>, RequestError>;

    async fn delete_object(&self, path: &str) -> Result<(), RequestError>;
}
