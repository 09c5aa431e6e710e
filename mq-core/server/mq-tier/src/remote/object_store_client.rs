//! Opens a bucket, and sends the tier's requests through the crate `object_store`, which only this folder knows.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore, ObjectStoreExt};

use super::client::{BucketClient, RequestError};
use super::location::BucketLocation;
use crate::error::TierError;

impl BucketLocation {
    pub(crate) fn client(&self) -> Result<Arc<dyn BucketClient>, TierError> {
        let invalid = |error: &dyn fmt::Display| TierError::Config(format!("{self} cannot be used: {error}"));
        match self {
            Self::Directory(path) if path.to_string_lossy().contains("://") => {
                Err(invalid(&"tieredStoreFilePath takes a directory, not a URL; name a bucket in objectStoreBucket"))
            }
            Self::Directory(path) => {
                std::fs::create_dir_all(path).map_err(|error| invalid(&error))?;
                Ok(Arc::new(LocalFileSystem::new_with_prefix(path).map_err(|error| invalid(&error))?.with_fsync(true)))
            }
            #[cfg(feature = "s3")]
            Self::S3 { endpoint, bucket, region, access_key, secret_key } => super::s3_client::open(
                endpoint.as_deref(),
                bucket,
                region,
                access_key.as_deref(),
                secret_key.as_deref(),
            )
            .map_err(|error| invalid(&error)),
            #[cfg(not(feature = "s3"))]
            Self::S3 { .. } => {
                Err(invalid(&"this program was built without S3; build it with `make mq`, or use tieredStoreFilePath"))
            }
        }
    }
}

#[async_trait]
impl<S: ObjectStore> BucketClient for S {
    async fn put_object(&self, path: &str, chunks: Vec<Bytes>) -> Result<(), RequestError> {
        self.put(&Path::from(path), chunks.into_iter().collect()).await?;
        Ok(())
    }

    async fn get_object(&self, path: &str, size: u64, range: Range<u64>) -> Result<Option<Bytes>, RequestError> {
        let path = Path::from(path);
        let is_partial = range.end - range.start < size;
        let options = GetOptions { range: is_partial.then(|| range.into()), ..GetOptions::default() };
        match self.get_opts(&path, options).await {
            Ok(found) if found.meta.size == size => Ok(Some(found.bytes().await?)),
            Ok(_) => Ok(None),
            // A range behind the end of a truncated object has no error of its own.
            Err(error @ Error::Generic { .. }) => match self.head(&path).await {
                Ok(meta) if meta.size != size => Ok(None),
                _ => Err(error.into()),
            },
            Err(error) => Err(error.into()),
        }
    }

    fn list_objects(&self, path: &str) -> BoxStream<'static, Result<(String, u64), RequestError>> {
        let listing = self.list(Some(&Path::from(path)));
        listing.map_ok(|meta| (file_name(&meta.location), meta.size)).map_err(RequestError::from).boxed()
    }

    async fn list_directories(&self, path: &str) -> Result<Vec<String>, RequestError> {
        let listing = self.list_with_delimiter(Some(&Path::from(path))).await?;
        Ok(listing.common_prefixes.iter().map(file_name).collect())
    }

    async fn delete_object(&self, path: &str) -> Result<(), RequestError> {
        Ok(self.delete(&Path::from(path)).await?)
    }
}

fn file_name(path: &Path) -> String {
    path.filename().unwrap_or_default().to_owned()
}

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotFound { .. } => Self::NotFound,
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => Self::Denied(failure_reason(&error)),
            _ => Self::Other(failure_reason(&error)),
        }
    }
}

/// Returns the code and the message of S3's response, or else the error with its causes.
fn failure_reason(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    if let Some(code) = xml_element(&text, "Code") {
        return xml_element(&text, "Message").map_or_else(|| code.to_owned(), |message| format!("{code}: {message}"));
    }
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    if text.contains("peer certificate") {
        text.push_str("; if a private CA has signed the endpoint's certificate, name the CA's file in SSL_CERT_FILE");
    }
    text
}

fn xml_element<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    let (_, rest) = text.split_once(format!("<{name}>").as_str())?;
    rest.split_once('<').map(|(content, _)| content)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::failure_reason;

    #[derive(Debug, thiserror::Error)]
    #[error("error sending request")]
    struct SendError(#[source] io::Error);

    #[test]
    fn response_of_s3_is_reduced_to_its_code_and_message() {
        let response =
            "403: <Error><Code>AccessDenied</Code><Message>Access Denied</Message><HostId>7</HostId></Error>";
        assert_eq!(failure_reason(&io::Error::other(response)), "AccessDenied: Access Denied");
    }

    #[test]
    fn untrusted_certificate_is_reported_with_its_remedy() {
        let reason = failure_reason(&SendError(io::Error::other("invalid peer certificate: UnknownIssuer")));
        assert!(reason.contains("UnknownIssuer") && reason.contains("SSL_CERT_FILE"), "{reason}");
    }
}
