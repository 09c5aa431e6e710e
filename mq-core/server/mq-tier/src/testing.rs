//! A bucket in memory that fails on request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketFault {
    Down,
    /// Requests wait until the fault is lifted.
    Paused,
    Slow(Duration),
    /// Puts fail.
    Full,
    WrongCredentials,
    PutStoredButFailed,
    /// This many more requests succeed.
    DownAfter(u64),
    /// Becomes `Down` at this write, which fails. With `takes_effect`, only its response is lost.
    DownAt {
        write: BucketWrite,
        takes_effect: bool,
    },
    /// Becomes `Paused` at this write, which waits.
    PausedAt(BucketWrite),
}

/// The next put or delete of an object whose key contains this text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketWrite {
    Put(&'static str),
    Delete(&'static str),
}

impl BucketWrite {
    fn matches(self, is_delete: bool, key: &str) -> bool {
        match self {
            Self::Put(text) => !is_delete && key.contains(text),
            Self::Delete(text) => is_delete && key.contains(text),
        }
    }
}

#[derive(Debug)]
pub struct FaultyStore {
    objects: Arc<InMemory>,
    faults: Arc<Faults>,
}

#[derive(Debug, Default)]
struct Faults {
    fault: watch::Sender<Option<BucketFault>>,
    requests: AtomicU64,
    writes: AtomicU64,
}

fn failure(reason: &'static str) -> Error {
    Error::Generic { store: "FaultyStore", source: reason.into() }
}

impl Faults {
    /// Counts a request, and returns the fault that it still has to consider.
    async fn admit(&self) -> Result<Option<BucketFault>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.fault.subscribe().wait_for(|fault| *fault != Some(BucketFault::Paused)).await.ok();
        let mut current = None;
        self.fault.send_modify(|fault| {
            current = *fault;
            if let Some(BucketFault::DownAfter(left)) = fault {
                *left = left.saturating_sub(1);
            }
        });
        match current {
            Some(BucketFault::Down | BucketFault::DownAfter(0)) => return Err(failure("the bucket is down")),
            Some(BucketFault::WrongCredentials) => {
                return Err(Error::PermissionDenied { path: String::new(), source: "the signature is wrong".into() });
            }
            Some(BucketFault::Slow(delay)) => tokio::time::sleep(delay).await,
            _ => {}
        }
        Ok(current)
    }

    /// Admits a put or a delete. Returns true if it has to fail after it has taken effect.
    async fn admit_write(&self, is_delete: bool, key: &str) -> Result<bool> {
        let mut loses_response = false;
        self.fault.send_modify(|fault| match *fault {
            Some(BucketFault::DownAt { write, takes_effect }) if write.matches(is_delete, key) => {
                *fault = Some(BucketFault::Down);
                loses_response = takes_effect;
            }
            Some(BucketFault::PausedAt(write)) if write.matches(is_delete, key) => *fault = Some(BucketFault::Paused),
            _ => {}
        });
        if loses_response {
            self.requests.fetch_add(1, Ordering::Relaxed);
        } else {
            match self.admit().await? {
                Some(BucketFault::Full) if !is_delete => return Err(failure("the bucket is full")),
                Some(BucketFault::PutStoredButFailed) => loses_response = !is_delete,
                _ => {}
            }
        }
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(loses_response)
    }
}

impl FaultyStore {
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { objects: Arc::default(), faults: Arc::default() })
    }

    /// Returns a store with the same objects and its own faults, for another node.
    #[must_use]
    pub fn share(&self) -> Arc<Self> {
        Arc::new(Self { objects: self.objects(), faults: Arc::default() })
    }

    pub fn set_fault(&self, fault: Option<BucketFault>) {
        self.faults.fault.send_replace(fault);
    }

    #[must_use]
    pub fn fault(&self) -> Option<BucketFault> {
        *self.faults.fault.borrow()
    }

    /// The objects, without faults.
    #[must_use]
    pub fn objects(&self) -> Arc<InMemory> {
        self.objects.clone()
    }

    #[must_use]
    pub fn requests(&self) -> u64 {
        self.faults.requests.load(Ordering::Relaxed)
    }

    /// The number of puts and deletes that have taken effect.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.faults.writes.load(Ordering::Relaxed)
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory://bucket")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let loses_response = self.faults.admit_write(false, location.as_ref()).await?;
        let stored = self.objects.put_opts(location, payload, options).await?;
        if loses_response { Err(failure("internal server error")) } else { Ok(stored) }
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        Err(failure("the tier makes no multipart uploads"))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.faults.admit().await?;
        self.objects.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = Arc::new(Self { objects: self.objects(), faults: self.faults.clone() });
        let delete = move |location: Path| {
            let store = store.clone();
            async move {
                let loses_response = store.faults.admit_write(true, location.as_ref()).await?;
                store.objects.delete(&location).await?;
                if loses_response { Err(failure("internal server error")) } else { Ok(location) }
            }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let objects = self.objects();
        let faults = self.faults.clone();
        let prefix = prefix.cloned();
        stream::once(async move { faults.admit().await.map(|_| objects.list(prefix.as_ref())) }).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.faults.admit().await?;
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(failure("the tier copies no objects"))
    }
}
