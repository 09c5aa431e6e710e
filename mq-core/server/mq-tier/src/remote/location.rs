//! Where a bucket is.

use std::fmt;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq)]
pub enum BucketLocation {
    /// Without an endpoint the bucket is at AWS. Without keys the `AWS_*` variables or the machine's role count.
    S3 {
        endpoint: Option<String>,
        bucket: String,
        region: String,
        access_key: Option<String>,
        secret_key: Option<String>,
    },
    Directory(PathBuf),
}

impl fmt::Display for BucketLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, .. } => write!(f, "s3://{bucket}"),
            Self::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}

impl fmt::Debug for BucketLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(not(feature = "object-store"))]
impl BucketLocation {
    pub(crate) fn client(&self) -> Result<std::sync::Arc<dyn crate::BucketClient>, crate::TierError> {
        Err(crate::TierError::Config(format!(
            "{self} cannot be used: this broker was built without the feature `archive`"
        )))
    }
}
