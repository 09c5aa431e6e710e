//! Archives a commit log in object storage, reads messages from there, and gives the log back for a restore.
//!
//! [`Archive`] belongs to a running store, and [`Backup`] reads a bucket without one. The caller's [`LogRules`]
//! say what a control record means. `docs/internals/tiering.md` has the reasons, and `docs/internals/format.md` draws
//! the objects.
//!
//! Each module imports only those above it in this list. `format` and `branch` do no IO.
//!
//! ```text
//! error, options   the public plain types
//! format/          object keys, part boundaries, and the bytes of parts, tails and footers
//! branch           manifests, and what a listing means
//! remote/          requests to the bucket, the caches, and the index of a branch's parts
//! read/            reads by queue, time, log offset and key
//! write/           compares the bucket with the log, uploads, forks and expires
//! archive, backup  the two entry points
//! ```

mod archive;
mod backup;
mod branch;
mod error;
mod format;
mod options;
mod read;
mod remote;
#[cfg(feature = "testing")]
pub mod testing;
mod write;

pub use archive::Archive;
pub use backup::{Backup, VerifyReport};
pub use error::TierError;
pub use format::seal::EncryptionKeys;
#[cfg(feature = "testing")]
pub use object_store;
pub use options::{ArchiveOptions, ArchiveRole, ArchiveStatus, ArchivedRecord, ArchivedRun, LogRules, PartContents};
pub use remote::bucket::{Bucket, BucketStats};
pub use remote::client::{BucketClient, RequestError};
pub use remote::location::BucketLocation;
