//! Opens the archive of a store, rejects settings that would expose signing keys or lose the archive silently, and
//! reports its state.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::{AuthenticationMode, UserTable};
use mq_protocol::body::TierStatus;
use mq_store::{AppendError, Backend, Clock, Store};
use mq_tier::{Archive, TierError};

use super::{Broker, Log, Settings, StartError};
use crate::config::ConfigError;
use crate::control::ControlRecordRules;
use crate::error::BrokerError;

/// Returns `None` if the tier is off. It sends no request, so a bucket that is down does not delay a start.
pub(super) fn open_archive(
    settings: &Settings,
    store: &Store,
    backend: Arc<dyn Backend>,
    users: &UserTable,
    clock: &Arc<dyn Clock>,
) -> Result<Option<Archive>, StartError> {
    let config = &settings.config;
    // A replica with DISABLE starts, because it may yet learn that its group has turned the tier off.
    if !config.tier.is_disabled {
        settings.check_tier_is_on()?;
    }
    let may_have_users = !users.is_empty()
        || config.security_settings.initial_user.is_some()
        || config.security.authentication != AuthenticationMode::Disabled;
    if may_have_users && config.tier.is_unencrypted() {
        return Err(ConfigError::UsersWithoutTierKey.into());
    }
    let Some(bucket) = config.bucket()? else {
        let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
        if !config.tier.is_disabled && Archive::is_pinned(&*backend).map_err(io_error)? {
            return Err(ConfigError::ArchiveWithoutTier.into());
        }
        return Ok(None);
    };
    let options = config.tier.archive.clone();
    let rules = Arc::new(ControlRecordRules);
    let archive = Archive::open(bucket, store.clone(), backend, options, rules, clock.clone())?;
    archive.expect_branch(settings.inherited().branch.as_deref());
    Ok(Some(archive))
}

impl Settings {
    /// Fails if the master has an archive, and this node would lead without it against the operator's will.
    pub(super) fn check_tier_is_on(&self) -> Result<(), ConfigError> {
        let tier = &self.config.tier;
        if tier.is_enabled() || self.inherited().branch.is_none() {
            return Ok(());
        }
        if self.replicated().get("tieredStorageLevel").is_some_and(|level| level.eq_ignore_ascii_case("DISABLE")) {
            return Ok(());
        }
        if !tier.is_disabled {
            return Err(ConfigError::ArchiveWithoutTier);
        }
        // Outside a group, an operator chooses the master.
        if self.config.replication.in_group { Err(ConfigError::TierDisabledOnReplica) } else { Ok(()) }
    }
}

impl Broker {
    /// Returns true if this node's tier settings do not point to the archive that its master uses.
    pub(crate) fn lacks_archive(&self) -> bool {
        self.settings.check_tier_is_on().is_err() || self.log.archive.as_ref().is_some_and(Archive::is_wrong_bucket)
    }

    /// Returns the longest retention that a topic may ask for. `None`: the archive keeps messages for any time.
    pub(crate) fn max_reserve_time(&self) -> Option<Duration> {
        self.log.archive.is_none().then(|| self.settings.live().file_reserved_time)
    }

    /// Returns what this broker knows about its archive. It sends no request.
    #[must_use]
    pub fn tier_status(&self) -> TierStatus {
        let store = &self.log.store;
        let local = TierStatus {
            local_start: store.min_local(),
            committed_end: store.high_watermark(),
            error: self.settings.check_tier_is_on().err().map(|error| error.to_string()),
            ..TierStatus::default()
        };
        let Some(archive) = &self.log.archive else { return local };
        let status = archive.status();
        let requests = archive.bucket().stats();
        let pending = status.pending_since.map_or(Duration::ZERO, |since| self.clock.now().since(since));
        TierStatus {
            enabled: true,
            bucket: archive.bucket().to_string(),
            branch: status.branch,
            is_encrypted: !self.settings.config.tier.is_unencrypted(),
            is_leader: self.replication.leads(),
            start: status.start,
            parts_end: status.parts_end,
            uploaded_end: status.uploaded_end,
            oldest_time: status.oldest_time,
            pending_ms: pending.as_millis() as u64,
            gaps: status.gaps,
            damaged_reads: status.damaged_reads,
            is_conflict: status.error.as_ref().is_some_and(TierError::is_conflict),
            error: status.error.as_ref().map(TierError::to_string),
            gets: requests.gets,
            downloaded_bytes: requests.downloaded_bytes,
            ..local
        }
    }
}

impl Log {
    /// Converts the rejection of a send. If the disk is full and the archive keeps its oldest file, it adds the cause.
    pub(super) fn send_rejection(&self, error: AppendError) -> BrokerError {
        let is_full = matches!(error, AppendError::ReserveReached { .. } | AppendError::ReplicasFull);
        let rejection = BrokerError::from(error);
        let oldest_end = self.store.min_local().plus(self.store.segment_bytes());
        let Some(archive) = self.archive.as_ref().filter(|archive| is_full && archive.removable_until() < oldest_end)
        else {
            return rejection;
        };
        let cause = archive.status().error.map_or_else(|| "the upload is behind".to_owned(), |error| error.to_string());
        let bucket = archive.bucket();
        let message = format!("{rejection}. The oldest file stays until it is archived in {bucket}: {cause}");
        BrokerError::new(rejection.kind(), message)
    }
}
