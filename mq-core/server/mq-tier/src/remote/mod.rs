//! Requests to the bucket, and the caches of their results. Nothing here knows the local log.

pub(crate) mod bucket;
pub(crate) mod cache;
pub(crate) mod client;
pub(crate) mod key_files;
pub(crate) mod location;
#[cfg(feature = "object-store")]
mod object_store_client;
pub(crate) mod objects;
pub(crate) mod part_index;
#[cfg(feature = "s3")]
mod s3_client;
#[cfg(feature = "s3")]
mod s3_endpoint;
