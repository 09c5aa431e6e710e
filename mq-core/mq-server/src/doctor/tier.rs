//! The check of the archive: the key file, and whether the bucket can be listed and read. It writes nothing.

use std::time::Duration;

use anyhow::{Context, Result};
use mq_broker::BrokerConfig;
use mq_broker::tier::{Backup, Bucket, TierError};

use super::CheckResult;
use crate::nodes;

const WHAT: &str = "archive";
const BUCKET_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns no finding if the tier is off.
pub(super) fn check(config: &BrokerConfig) -> Option<CheckResult> {
    let bucket = match config.bucket() {
        Ok(bucket) => bucket?,
        Err(error) => return Some(CheckResult::fail(WHAT, error.to_string(), "correct the setting or the key file")),
    };
    let is_encrypted = config.tier.encryption_key_file.is_some();
    if !is_encrypted && nodes::has_users(&config.store_root).unwrap_or(false) {
        let fix = "write a key with `openssl rand -hex 32`, and name its file in tieredStoreEncryptionKeyFile";
        return Some(CheckResult::fail(WHAT, "the store has users, and the tier has no key", fix));
    }
    let url = bucket.to_string();
    let encryption = if is_encrypted { "encrypted" } else { "not encrypted" };
    Some(match crate::block_on(contents(bucket)) {
        Ok(contents) => CheckResult::ok(WHAT, format!("{url} {contents}; {encryption}")),
        Err(error) => CheckResult::fail(
            WHAT,
            format!("{url}: {}", crate::format_error(&error)),
            "check the endpoint, the credentials and the key; a broker starts, but archives nothing and fills its disk",
        ),
    })
}

async fn contents(bucket: Bucket) -> Result<String> {
    let opening = tokio::time::timeout(BUCKET_TIMEOUT, Box::pin(Backup::open(bucket, None)));
    match opening.await.context("the bucket does not respond")? {
        Ok(backup) => Ok(format!("has the history {}", backup.history())),
        Err(TierError::NoHistory { .. }) => Ok("has no history yet".to_owned()),
        Err(error) => Err(error.into()),
    }
}
