//! The requests that the tier makes: put, get, list and delete, each with a timeout.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::client::{BucketClient, RequestError};
use super::location::BucketLocation;
use crate::error::TierError;
use crate::format::codec::DecodeError;
use crate::format::seal::EncryptionKeys;

/// The time for a request, without that for its bytes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A listing has several pages.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
/// A slower transfer times out.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;
const CONCURRENT_DELETES: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketStats {
    pub puts: u64,
    pub gets: u64,
    pub lists: u64,
    pub deletes: u64,
    pub failures: u64,
    pub uploaded_bytes: u64,
    pub downloaded_bytes: u64,
}

/// One broker's prefix in a bucket. Clones share their statistics.
#[derive(Clone)]
pub struct Bucket(Arc<BucketInner>);

struct BucketInner {
    store: Arc<dyn BucketClient>,
    prefix: String,
    url: String,
    keys: EncryptionKeys,
    stats: Mutex<BucketStats>,
}

impl Bucket {
    /// Makes no request. `prefix` is `{cluster}/{brokerName}`.
    pub fn open(location: &BucketLocation, prefix: &str, keys: EncryptionKeys) -> Result<Self, TierError> {
        Ok(Self::new(location.client()?, location, prefix, keys))
    }

    #[must_use]
    pub fn with_store(store: Arc<dyn BucketClient>, prefix: &str, keys: EncryptionKeys) -> Self {
        Self::new(store.clone(), &store, prefix, keys)
    }

    fn new(store: Arc<dyn BucketClient>, root: &dyn fmt::Display, prefix: &str, keys: EncryptionKeys) -> Self {
        let url = format!("{root}/{prefix}");
        Self(Arc::new(BucketInner { store, prefix: prefix.to_owned(), url, keys, stats: Mutex::default() }))
    }

    #[must_use]
    pub fn stats(&self) -> BucketStats {
        *self.0.stats.lock()
    }

    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        !self.0.keys.is_empty()
    }

    pub(crate) fn keys(&self) -> &EncryptionKeys {
        &self.0.keys
    }

    /// The full name of an object, for messages to people.
    pub(crate) fn locate(&self, key: &str) -> String {
        format!("{self}/{key}")
    }

    pub(crate) fn undecodable(&self, key: &str, error: DecodeError) -> TierError {
        match error {
            DecodeError::Corrupt(reason) => TierError::Damaged { object: self.locate(key), reason: reason.into() },
            DecodeError::UnknownKey => TierError::UnknownKey { object: self.locate(key) },
        }
    }

    pub(crate) fn not_ready(&self) -> TierError {
        TierError::NotReady { bucket: self.to_string() }
    }

    fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.0.prefix)
    }

    async fn request<T>(
        &self,
        key: &str,
        timeout: Duration,
        request: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, TierError> {
        let error = match tokio::time::timeout(timeout, request).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(RequestError::NotFound)) => return Err(TierError::Missing { object: self.locate(key) }),
            Ok(Err(RequestError::Denied(reason))) => TierError::Denied { object: self.locate(key), reason },
            Ok(Err(RequestError::Other(reason))) => TierError::Request { object: self.locate(key), reason },
            Err(_) => TierError::Request { object: self.locate(key), reason: format!("no response in {timeout:?}") },
        };
        self.0.stats.lock().failures += 1;
        Err(error)
    }

    /// Only a get can miss an object. Other requests miss the bucket.
    fn without_missing(&self, error: TierError) -> TierError {
        let TierError::Missing { object } = error else { return error };
        self.0.stats.lock().failures += 1;
        TierError::Request { object, reason: "the bucket does not exist".into() }
    }

    pub(crate) async fn put(&self, key: &str, chunks: Vec<Bytes>) -> Result<(), TierError> {
        let bytes = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        self.0.stats.lock().puts += 1;
        let path = self.path(key);
        let put = self.0.store.put_object(&path, chunks);
        self.request(key, transfer_timeout(bytes), put).await.map_err(|error| self.without_missing(error))?;
        self.0.stats.lock().uploaded_bytes += bytes;
        Ok(())
    }

    /// Returns a range of an object that was listed with `size` bytes.
    pub(crate) async fn get(&self, key: &str, size: u64, range: Range<u64>) -> Result<Bytes, TierError> {
        let resized = || self.undecodable(key, DecodeError::Corrupt("it is truncated, or its length has changed"));
        if range.is_empty() || range.end > size {
            return Err(resized());
        }
        self.0.stats.lock().gets += 1;
        let path = self.path(key);
        let length = range.end - range.start;
        let get = self.0.store.get_object(&path, size, range);
        let bytes = self.request(key, transfer_timeout(length), get).await?;
        let bytes = bytes.filter(|bytes| bytes.len() as u64 == length).ok_or_else(resized)?;
        self.0.stats.lock().downloaded_bytes += length;
        Ok(bytes)
    }

    /// Returns the objects in a directory that `parse` accepts by name and size. Some servers do not sort, so this does.
    pub(crate) async fn list<T: Ord + Send>(
        &self,
        directory: &str,
        parse: impl Fn(&str, u64) -> Option<T> + Send + Sync,
    ) -> Result<Vec<T>, TierError> {
        self.0.stats.lock().lists += 1;
        let list = async {
            let mut listing = self.0.store.list_objects(&self.path(directory));
            let mut found = Vec::new();
            while let Some((name, size)) = listing.try_next().await? {
                found.extend(parse(&name, size));
            }
            Ok(found)
        };
        let mut found =
            self.request(directory, LIST_TIMEOUT, list).await.map_err(|error| self.without_missing(error))?;
        found.sort_unstable();
        Ok(found)
    }

    /// Returns the directories in a directory that `parse` accepts, sorted.
    pub(crate) async fn directories<T: Ord>(
        &self,
        directory: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, TierError> {
        self.0.stats.lock().lists += 1;
        let path = self.path(directory);
        let listed = self.request(directory, LIST_TIMEOUT, self.0.store.list_directories(&path)).await;
        let listed = listed.map_err(|error| self.without_missing(error))?;
        let mut found: Vec<T> = listed.iter().filter_map(|name| parse(name)).collect();
        found.sort_unstable();
        Ok(found)
    }

    /// Deletes objects. One that is gone already is no error.
    pub(crate) async fn delete(&self, keys: Vec<String>) -> Result<(), TierError> {
        let delete = |key: String| async move {
            self.0.stats.lock().deletes += 1;
            match self.request(&key, REQUEST_TIMEOUT, self.0.store.delete_object(&self.path(&key))).await {
                Err(TierError::Missing { .. }) => Ok(()),
                other => other,
            }
        };
        stream::iter(keys).map(delete).buffer_unordered(CONCURRENT_DELETES).try_collect().await
    }
}

fn transfer_timeout(bytes: u64) -> Duration {
    REQUEST_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.url)
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
