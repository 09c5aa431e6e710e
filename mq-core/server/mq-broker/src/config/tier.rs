//! Settings of the tier: where the bucket is, how it is encrypted, and how long messages stay.

use std::borrow::Cow;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mq_tier::{ArchiveOptions, Bucket, BucketClient, BucketLocation, EncryptionKeys, TierError};

use super::kinds::{SettingCodec, SettingValueError};
use super::{BrokerConfig, ConfigError};

fields! {
    /// Settings of the archive in object storage.
    pub struct TierConfig {
        pub bucket_settings: BucketSettings,
        /// True with `tieredStorageLevel=DISABLE`, which turns the tier off although a bucket is named.
        pub is_disabled: bool,
        pub encryption_key_file: Option<PathBuf>,
        pub archive: ArchiveOptions,
        /// How long an archived segment stays on a disk that has room.
        pub local_retention: Duration,
        /// It is used instead of `bucket_settings`. Only tests set it.
        pub object_store: Option<SharedObjectStore>,
    }
}

impl Default for TierConfig {
    fn default() -> Self {
        BrokerConfig::default().tier
    }
}

impl TierConfig {
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        let BucketSettings { bucket, directory, .. } = &self.bucket_settings;
        !self.is_disabled && (bucket.is_some() || directory.is_some() || self.object_store.is_some())
    }

    #[must_use]
    pub fn with_object_store(self, store: Arc<dyn BucketClient>) -> Self {
        Self { object_store: Some(SharedObjectStore(store)), ..self }
    }

    /// Returns true if objects would reach a bucket in plain text.
    pub(crate) fn is_unencrypted(&self) -> bool {
        self.is_enabled() && self.encryption_key_file.is_none()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let BucketSettings { endpoint, bucket, access_key, secret_key, directory, .. } = &self.bucket_settings;
        match () {
            () if self.is_disabled => Ok(()),
            () if bucket.is_some() && directory.is_some() => Err(ConfigError::TwoTierLocations),
            () if bucket.is_none() && endpoint.is_some() => Err(ConfigError::EndpointWithoutBucket),
            () if access_key.is_some() != secret_key.is_some() => Err(ConfigError::IncompleteBucketCredentials),
            () => Ok(()),
        }
    }

    fn encryption_keys(&self) -> Result<EncryptionKeys, TierError> {
        let Some(path) = &self.encryption_key_file else { return Ok(EncryptionKeys::default()) };
        let unusable = |reason: String| {
            TierError::Config(format!("tieredStoreEncryptionKeyFile={} cannot be used: {reason}", path.display()))
        };
        let text = mq_files::read_text(path).map_err(|error| unusable(error.to_string()))?;
        EncryptionKeys::parse(&text).map_err(|error| unusable(error.to_string()))
    }
}

impl BrokerConfig {
    /// Returns this broker's part of the bucket, or `None` if the tier is off. It reads the key file, and sends no request.
    pub fn bucket(&self) -> Result<Option<Bucket>, TierError> {
        let tier = &self.tier;
        let prefix = format!("{}/{}", self.cluster_name, self.broker_name);
        match (&tier.object_store, &tier.bucket_settings.location()) {
            _ if tier.is_disabled => Ok(None),
            (Some(store), _) => Ok(Some(Bucket::with_store(store.0.clone(), &prefix, tier.encryption_keys()?))),
            (None, Some(location)) => Bucket::open(location, &prefix, tier.encryption_keys()?).map(Some),
            (None, None) => Ok(None),
        }
    }
}

/// An object store in a configuration. It equals only its own clones.
#[derive(Clone, Debug)]
pub struct SharedObjectStore(pub Arc<dyn BucketClient>);

impl PartialEq for SharedObjectStore {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedObjectStore {}

/// The settings that together name a bucket, as `broker.conf` has them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketSettings {
    pub(super) endpoint: Option<String>,
    pub(super) bucket: Option<String>,
    pub(super) region: Option<String>,
    pub(super) access_key: Option<String>,
    pub(super) secret_key: Option<String>,
    pub(super) directory: Option<String>,
}

impl BucketSettings {
    #[must_use]
    pub fn location(&self) -> Option<BucketLocation> {
        let Self { endpoint, bucket, region, access_key, secret_key, directory } = self.clone();
        match bucket {
            Some(bucket) => {
                let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
                Some(BucketLocation::S3 { endpoint, bucket, region, access_key, secret_key })
            }
            None => directory.map(|directory| BucketLocation::Directory(directory.into())),
        }
    }
}

impl fmt::Debug for BucketSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketSettings").finish_non_exhaustive()
    }
}

pub(super) const DEFAULT_REGION: &str = "us-east-1";

/// Tools can read the endpoint, so a URL with credentials is rejected, and the error does not quote it.
pub(super) struct EndpointCodec;

impl SettingCodec<Option<String>> for EndpointCodec {
    fn expected(&self) -> Cow<'static, str> {
        "a URL with http or https and without credentials".into()
    }

    fn read(&self, text: &str) -> Result<Option<String>, SettingValueError> {
        match text {
            "" => Ok(None),
            _ if text.contains('@') => Err(SettingValueError::Secret(self.expected())),
            _ if text.starts_with("http://") || text.starts_with("https://") => Ok(Some(text.to_owned())),
            _ => Err(self.invalid()),
        }
    }

    fn show(&self, endpoint: &Option<String>) -> Option<String> {
        endpoint.clone()
    }
}
