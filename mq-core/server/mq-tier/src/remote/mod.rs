//! Requests to the bucket, and the caches of their results. Nothing here knows the local log.

pub(crate) mod bucket;
pub(crate) mod cache;
pub(crate) mod catalog;
pub(crate) mod key_files;
pub(crate) mod location;
pub(crate) mod objects;
