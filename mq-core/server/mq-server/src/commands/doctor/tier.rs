//! The check of the archive: the key file, and whether the bucket can be listed and read. It writes nothing.

use std::time::Duration;

use anyhow::{Context, Result};
use mq_broker::tier::{Backup, Bucket, BucketLocation, TierError};
use mq_broker::{BrokerConfig, BrokerRole};

use super::CheckResult;
use crate::output::format_error;
use crate::runtime::block_on;
use crate::store_directory::nodes;

const WHAT: &str = "archive";
const BUCKET_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns no finding if the tier is off.
pub(super) fn check(config: &BrokerConfig, is_store_empty: bool) -> Option<CheckResult> {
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
    // A replica or a slave gets its log from the master.
    let may_join_empty = config.replication.in_group || matches!(config.replication.role, BrokerRole::Slave);
    Some(match block_on(newest_branch(bucket)) {
        Ok(None) => CheckResult::ok(WHAT, format!("{url} has no branch yet; {encryption}")),
        Ok(Some(branch)) if is_store_empty && !may_join_empty => CheckResult::warn(
            WHAT,
            format!("{url} has the branch {branch}, and the store {} is empty", config.store_root.display()),
            "run `mq store restore` before the first start, or give a new installation its own bucket or brokerName",
        ),
        Ok(Some(branch)) => CheckResult::ok(WHAT, format!("{url} has the branch {branch}; {encryption}")),
        Err(error) if lacks_access_key(config) => CheckResult::fail(
            WHAT,
            format!("{url}: the credentials are missing, unless the machine has a role: {}", format_error(&error)),
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or objectStoreAccessKey and objectStoreSecretKey",
        ),
        Err(error) => CheckResult::fail(
            WHAT,
            format!("{url}: {}", format_error(&error)),
            "check the endpoint, the credentials and the key; a broker starts, but archives nothing and fills its disk",
        ),
    })
}

fn lacks_access_key(config: &BrokerConfig) -> bool {
    matches!(config.tier.bucket_settings.location(), Some(BucketLocation::S3 { access_key: None, .. }))
        && std::env::var_os("AWS_ACCESS_KEY_ID").is_none_or(|key| key.is_empty())
}

async fn newest_branch(bucket: Bucket) -> Result<Option<String>> {
    let opening = tokio::time::timeout(BUCKET_TIMEOUT, Box::pin(Backup::open(bucket, None)));
    match opening.await.context("the bucket does not respond")? {
        Ok(backup) => Ok(Some(backup.branch().to_owned())),
        Err(TierError::NoBranch { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
