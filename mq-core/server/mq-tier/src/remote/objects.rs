//! Lists and fetches each kind of object, without a cache.

use bytes::Bytes;
use mq_process::run_blocking;
use mq_protocol::ids::LogOffset;

use super::bucket::Bucket;
use crate::branch::Manifest;
use crate::error::TierError;
use crate::format::codec::{DecodeError, TRUNCATED};
use crate::format::directory::{self, Directory, MAX_DIRECTORY_BYTES};
use crate::format::object_keys::{BranchId, LogObject, MANIFESTS, ObjectKind};
use crate::format::seal::{ObjectEncoder, Section, SectionDecoder};
use crate::format::{part, tail};

/// A section up to this size is decoded on the runtime's thread, in less than a millisecond. On the blocking pool, each
/// of many threads would keep allocator pages of its own for the cached blocks.
const MAX_INLINE_BYTES: u64 = 384 << 10;

/// Enough for thousands of forks.
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// A manifest, as a listing shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListedBranch {
    pub(crate) id: BranchId,
    size: u64,
}

impl Bucket {
    /// Lists the branches, the newest last.
    pub(crate) async fn branches(&self) -> Result<Vec<ListedBranch>, TierError> {
        self.list(MANIFESTS, |name, size| Some(ListedBranch { id: BranchId::parse(name)?, size })).await
    }

    pub(crate) async fn manifest(&self, branch: ListedBranch) -> Result<Manifest, TierError> {
        let key = branch.id.manifest();
        let sealed = self.get(&key, branch.size, 0..branch.size.min(MAX_MANIFEST_BYTES)).await?;
        let json = SectionDecoder::new(self.keys(), key.clone()).open(0, &sealed, MAX_MANIFEST_BYTES);
        let json = json.map_err(|error| self.undecodable(&key, error))?;
        let manifest = serde_json::from_slice::<Manifest>(&json).ok().filter(|manifest| manifest.is_valid(branch.id));
        manifest.ok_or_else(|| self.undecodable(&key, DecodeError::Corrupt("it is not a manifest of this release")))
    }

    pub(crate) async fn put_manifest(&self, manifest: &Manifest) -> Result<(), TierError> {
        let json = serde_json::to_vec(manifest).expect("a manifest has only numbers and texts");
        self.put_section(manifest.id().manifest(), &json).await
    }

    pub(crate) async fn put_marker(&self, branch: BranchId, end: LogOffset) -> Result<(), TierError> {
        self.put_section(branch.marker(end), &[]).await
    }

    async fn put_section(&self, key: String, raw: &[u8]) -> Result<(), TierError> {
        let mut encoder = ObjectEncoder::new(self.keys(), key.clone());
        encoder.section(raw);
        self.put(&key, encoder.finish().1).await
    }

    pub(crate) async fn markers(&self, branch: BranchId) -> Result<Vec<LogOffset>, TierError> {
        self.list(&branch.markers(), |name, _| name.parse().ok()).await
    }

    /// The offset below which a branch has expired.
    pub(crate) async fn expired(&self, branch: BranchId) -> Result<LogOffset, TierError> {
        Ok(self.markers(branch).await?.pop().unwrap_or_default())
    }

    pub(crate) async fn folders(&self, branch: BranchId) -> Result<Vec<u64>, TierError> {
        self.directories(&branch.folders(), |name| name.parse().ok()).await
    }

    pub(crate) async fn parts(&self, branch: BranchId, folder: u64) -> Result<Vec<LogObject>, TierError> {
        self.list(&branch.folder(folder), |name, size| LogObject::parse(branch, ObjectKind::Part, name, size)).await
    }

    pub(crate) async fn tails(&self, branch: BranchId) -> Result<Vec<LogObject>, TierError> {
        self.list(&branch.tails(), |name, size| LogObject::parse(branch, ObjectKind::Tail, name, size)).await
    }

    /// Fetches a part's directory, in one request unless it is unusually long.
    pub(crate) async fn directory(&self, part: LogObject) -> Result<Directory, TierError> {
        let key = part.key();
        let from = part.size.saturating_sub((part.size / 256).clamp(1 << 10, 4 << 10));
        let mut suffix = self.get(&key, part.size, from..part.size).await?;
        let section = directory::locate(&suffix, part.size).map_err(|error| self.undecodable(&key, error))?;
        if section.at < from {
            suffix = [self.get(&key, part.size, section.at..from).await?, suffix].concat().into();
        }
        let sealed = suffix.slice(section.at.saturating_sub(from) as usize..).slice(..section.bytes as usize);
        self.open_section(part, section, sealed, MAX_DIRECTORY_BYTES, move |raw| Directory::decode(&part, &raw)).await
    }

    /// Fetches a section of up to `max_bytes`, and decodes it.
    pub(crate) async fn section<T: Send + 'static>(
        &self,
        part: LogObject,
        section: Section,
        max_bytes: u64,
        decode: impl FnOnce(Vec<u8>) -> Result<T, DecodeError> + Send + 'static,
    ) -> Result<T, TierError> {
        let sealed = self.get(&part.key(), part.size, section.at..section.end()).await?;
        self.open_section(part, section, sealed, max_bytes, decode).await
    }

    async fn open_section<T: Send + 'static>(
        &self,
        part: LogObject,
        section: Section,
        sealed: Bytes,
        max_bytes: u64,
        decode: impl FnOnce(Vec<u8>) -> Result<T, DecodeError> + Send + 'static,
    ) -> Result<T, TierError> {
        let keys = self.keys().clone();
        let open = move || decode(SectionDecoder::new(&keys, part.key()).open(section.at, &sealed, max_bytes)?);
        let opened = if max_bytes <= MAX_INLINE_BYTES { open() } else { run_blocking(open).await };
        opened.map_err(|error| self.undecodable(&part.key(), error))
    }

    /// Fetches a whole part or tail, and returns its log.
    pub(crate) async fn log_of(&self, object: LogObject) -> Result<Bytes, TierError> {
        let key = object.key();
        if object.size > 2 * (object.log.bytes() + MAX_DIRECTORY_BYTES) {
            return Err(self.undecodable(&key, TRUNCATED));
        }
        let bytes = self.get(&key, object.size, 0..object.size).await?;
        let keys = self.keys().clone();
        let decode = move || match object.kind {
            ObjectKind::Part => part::decode(&object, &bytes, &keys),
            ObjectKind::Tail => tail::decode(&object, &bytes, &keys),
        };
        run_blocking(decode).await.map(Bytes::from).map_err(|error| self.undecodable(&key, error))
    }
}
