//! Where a bucket is, and the client that reaches it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use crate::error::TierError;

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

impl BucketLocation {
    pub(crate) fn client(&self) -> Result<Arc<dyn ObjectStore>, TierError> {
        let invalid = |error: &dyn fmt::Display| TierError::Config(format!("{self} cannot be used: {error}"));
        match self {
            Self::Directory(path) => {
                std::fs::create_dir_all(path).map_err(|error| invalid(&error))?;
                Ok(Arc::new(LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(&error))?.with_fsync(true)))
            }
            #[cfg(feature = "s3")]
            Self::S3 { endpoint, bucket, region, access_key, secret_key } => {
                let mut builder = s3_builder(endpoint.as_deref()).map_err(|error| invalid(&error))?;
                if let Some(key) = access_key {
                    builder = builder.with_access_key_id(key);
                }
                if let Some(key) = secret_key {
                    builder = builder.with_secret_access_key(key);
                }
                Ok(Arc::new(
                    builder.with_bucket_name(bucket).with_region(region).build().map_err(|error| invalid(&error))?,
                ))
            }
            #[cfg(not(feature = "s3"))]
            Self::S3 { .. } => {
                Err(invalid(&"this program was built without the feature `s3`; use tieredStoreFilePath"))
            }
        }
    }
}

#[cfg(feature = "s3")]
fn s3_builder(endpoint: Option<&str>) -> Result<object_store::aws::AmazonS3Builder, &'static str> {
    use object_store::{ClientOptions, RetryConfig};

    // The HTTP client takes the provider of the process. An error means that there is one already.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc takes minutes to compile")]
    let provider = rustls::crypto::ring::default_provider();
    provider.install_default().ok();
    let is_plain = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    // `Bucket` has the timeouts, and its callers repeat what has failed.
    let options = ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain);
    let builder = object_store::aws::AmazonS3Builder::from_env()
        .with_client_options(options.with_no_system_certificates(is_plain))
        .with_retry(RetryConfig { max_retries: 2, ..RetryConfig::default() })
        // Not every compatible server has the request that deletes several objects.
        .with_disable_bulk_delete(true)
        // A signed payload is hashed on a thread of the runtime, where it would delay sends.
        .with_unsigned_payload(true);
    let Some(endpoint) = endpoint else { return Ok(builder) };
    let url = reqwest_tls::Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.map(|_| builder.with_endpoint(endpoint)).ok_or("objectStoreEndpoint must be a URL with http:// or https://")
}
