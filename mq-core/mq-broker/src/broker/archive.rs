//! Opens the archive of a store, and rejects settings that would expose signing keys or lose the archive silently.

use std::sync::Arc;

use mq_auth::{AuthenticationMode, UserTable};
use mq_store::{Backend, Clock, Store};
use mq_tier::Archive;

use super::StartError;
use crate::config::{BrokerConfig, ConfigError};
use crate::control::ControlRecordRules;

/// Returns `None` if the tier is off. It sends no request, so a bucket that is down does not delay a start.
pub(super) fn open_archive(
    config: &BrokerConfig,
    store: &Store,
    backend: &Arc<dyn Backend>,
    users: &UserTable,
    clock: &Arc<dyn Clock>,
) -> Result<Option<Archive>, StartError> {
    let may_have_users = !users.is_empty()
        || config.security_settings.initial_user.is_some()
        || config.security.authentication != AuthenticationMode::Disabled;
    if may_have_users && config.tier.is_unencrypted() {
        return Err(ConfigError::UsersWithoutTierKey.into());
    }
    let Some(bucket) = config.bucket()? else {
        let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
        if !config.tier.is_disabled && Archive::is_pinned(&**backend).map_err(io_error)? {
            return Err(ConfigError::ArchiveWithoutTier.into());
        }
        return Ok(None);
    };
    let options = config.tier.archive.clone();
    let rules = Arc::new(ControlRecordRules);
    Ok(Some(Archive::open(bucket, store.clone(), backend.clone(), options, rules, clock.clone())?))
}
