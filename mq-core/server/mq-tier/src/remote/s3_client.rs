//! The client of S3. It combines the settings with the `AWS_*` variables, and gives each upload a checksum.
//!
//! The checksum is `Content-MD5`. Object Lock accepts it, and Alibaba OSS and Huawei OBS verify it, whereas compatible servers differ
//! on the `x-amz-checksum-*` headers. Each object is uploaded with one request.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientOptions, HeaderMap, HeaderValue, RetryConfig};

use super::client::{BucketClient, RequestError};
use super::s3_endpoint::S3Endpoint;

/// Makes no request. The keys of the settings override those of the variables.
pub(super) fn open(
    endpoint: Option<&str>,
    bucket: &str,
    region: &str,
    access_key: Option<&str>,
    secret_key: Option<&str>,
) -> Result<Arc<dyn BucketClient>, Box<dyn Error>> {
    if bucket.contains(['/', '?', '#']) {
        return Err("objectStoreBucket must be a name, without s3://, a path or options".into());
    }
    // The HTTP client takes the provider of the process. An error means that there is one already.
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc takes minutes to compile")]
    let provider = rustls::crypto::ring::default_provider();
    provider.install_default().ok();
    let is_plain = endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"));
    // `Bucket` has the timeouts, and its callers repeat what has failed.
    let options =
        ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain).with_no_system_certificates(is_plain);
    let mut builder = builder_from_variables()
        .with_bucket_name(bucket)
        .with_region(region)
        .with_client_options(options.clone())
        .with_retry(RetryConfig { max_retries: 2, ..RetryConfig::default() })
        // Not every compatible server has the request that deletes several objects.
        .with_disable_bulk_delete(true)
        // A signed payload is hashed on a thread of the runtime, where it would delay sends.
        .with_unsigned_payload(true);
    if let Some(endpoint) = endpoint {
        builder = with_endpoint(builder, endpoint, bucket)?;
    }
    if let Some(key) = access_key {
        builder = builder.with_access_key_id(key);
    }
    if let Some(key) = secret_key {
        builder = builder.with_secret_access_key(key);
    }
    let store = builder.clone().build()?;
    // `AWS_CHECKSUM_ALGORITHM` has chosen another checksum, which `object_store` sends by itself.
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_some() {
        return Ok(Arc::new(store));
    }
    let connections = SharedConnections(ReqwestConnector::default().connect(&options)?);
    let upload_builder = builder.with_credentials(store.credentials().clone()).with_http_connector(connections);
    Ok(Arc::new(S3Client { store, upload_builder, options }))
}

/// Reads the `AWS_*` variables. One that holds a whole file ends with its line break, which is ignored.
fn builder_from_variables() -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        if let (Some(name), Some(value)) = (name.to_str(), value.to_str())
            && name.starts_with("AWS_")
            && let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>()
        {
            builder = builder.with_config(key, value.trim_end_matches(['\r', '\n']));
        }
    }
    builder
}

fn with_endpoint(builder: AmazonS3Builder, text: &str, bucket: &str) -> Result<AmazonS3Builder, &'static str> {
    let S3Endpoint { url, is_virtual_hosted } = S3Endpoint::parse(text, bucket)?;
    let variable = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    if variable.is_some_and(|variable| variable.trim_end_matches('/') != text.trim_end_matches('/')) {
        return Err("AWS_ENDPOINT_URL_S3 and objectStoreEndpoint name different servers: remove one of them");
    }
    let builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, url);
    Ok(if is_virtual_hosted { builder.with_virtual_hosted_style_request(true) } else { builder })
}

/// AWS requires `Content-MD5` to be signed, and object_store 0.14 signs a header of ours only if the whole store has it. So each
/// upload gets a store of its own. These stores share their connections and their credentials.
struct S3Client {
    store: AmazonS3,
    upload_builder: AmazonS3Builder,
    options: ClientOptions,
}

#[async_trait]
impl BucketClient for S3Client {
    async fn put_object(&self, path: &str, chunks: Vec<Bytes>) -> Result<(), RequestError> {
        let hashed = chunks.clone();
        let headers = tokio::task::spawn_blocking(move || checksum_headers(&hashed)).await;
        let headers = headers.map_err(|error| RequestError::Other(error.to_string()))?;
        let options = self.options.clone().with_default_headers(headers);
        let store = self.upload_builder.clone().with_client_options(options).build()?;
        store.put_object(path, chunks).await
    }

    async fn get_object(&self, path: &str, size: u64, range: Range<u64>) -> Result<Option<Bytes>, RequestError> {
        self.store.get_object(path, size, range).await
    }

    fn list_objects(&self, path: &str) -> BoxStream<'static, Result<(String, u64), RequestError>> {
        self.store.list_objects(path)
    }

    async fn list_directories(&self, path: &str) -> Result<Vec<String>, RequestError> {
        self.store.list_directories(path).await
    }

    async fn delete_object(&self, path: &str) -> Result<(), RequestError> {
        self.store.delete_object(path).await
    }
}

impl fmt::Display for S3Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

/// The builder would print the secret key.
impl fmt::Debug for S3Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn checksum_headers(chunks: &[Bytes]) -> HeaderMap {
    let digest = chunks.iter().fold(Md5::new(), |md5, chunk| md5.chain_update(chunk)).finalize();
    let value = HeaderValue::try_from(STANDARD.encode(digest)).expect("a header may have any character of Base64");
    let mut headers = HeaderMap::new();
    headers.insert("content-md5", value);
    headers
}

/// Gives every store the same HTTP client.
#[derive(Debug)]
struct SharedConnections(HttpClient);

impl HttpConnector for SharedConnections {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}
