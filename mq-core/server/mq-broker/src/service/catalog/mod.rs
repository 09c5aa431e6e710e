//! Keeps a master's users, topics and groups in step with the controller's catalog, and writes changes to it
//! (`docs/internals/catalog.md`). `definitions.rs` translates between entries and tables.
//!
//! A catch-up or a write is one job on the blocking pool, with its requests to the controller. So a caller that gives
//! up cannot release the lock while entries are still being applied.

mod definitions;

use std::sync::Arc;
use std::time::Duration;

use mq_auth::{AuthenticationMode, UserError, UserTable};
use mq_net::LogThrottle;
use mq_protocol::body::to_json;
use mq_protocol::catalog::{CatalogChanges, CatalogCommand, Definition, MAX_CATALOG_COMMAND_BYTES};
use mq_protocol::group::GroupCommand;
use mq_protocol::random::random_u64;
use mq_protocol::rejections::IN_DOUBT;
use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

pub(super) use self::definitions::GroupDefinition;
use super::Service;
use crate::background::expansion;
use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};
use crate::tables::audit::AuditEntry;

/// The key of [`CatalogProgress`] in the cluster table.
const PROGRESS: &str = "catalog";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Requests must not fill the blocking pool while the controller is down.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit of the attempts of a write, which is computed again whenever another broker has changed the catalog first.
const MAX_WRITE_ATTEMPTS: usize = 8;
/// A joining broker waits this long for the others to seed the catalog, that is, to upload their existing definitions.
/// It gets those of a broker that is down later.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit of the definitions in one `Seed` command. The other half is room for the rest of the command.
const MAX_SEED_BYTES: usize = MAX_CATALOG_COMMAND_BYTES / 2;

/// What a broker saves about the catalog besides its cursor.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CatalogProgress {
    catalog_id: u64,
    /// True if the broker had no topics when it joined. Only then does it apply entries adopted from other brokers.
    is_new: bool,
    /// Deletions up to this version are done. A repeated one would delete a re-created topic.
    deleted_up_to: u64,
}

impl Service {
    /// Returns a service whose changes of topics and groups apply to all brokers, if the cluster has a catalog.
    pub(crate) fn cluster_wide(&self) -> Self {
        Self { broker: self.broker.clone(), writes_catalog: self.broker.uses_catalog() }
    }
}

/// Completes once an elected master has applied the catalog as it is now.
pub(crate) async fn catch_up_before_serving(broker: &Arc<Broker>) {
    let is_joining = broker.metadata.cluster.view().catalog.is_none();
    let deadline = Instant::now() + SEED_TIMEOUT;
    let mut changes = catch_up_with_retries(broker).await;
    if is_joining {
        while !changes.unseeded.is_empty() && Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
            changes = catch_up_with_retries(broker).await;
        }
        expansion::copy_groups_once(broker).await;
    }
    // A broker that has not seeded the catalog yet may have a Super user that has replaced the initial one.
    if changes.unseeded.is_empty()
        && let Err(error) = broker.run_blocking(create_initial_user).await
    {
        error!(%error, "the user of initAuthenticationUser cannot be created");
    }
}

fn create_initial_user(broker: &Broker) -> Result<(), BrokerError> {
    let Some((user, entry)) = broker.missing_initial_user() else { return Ok(()) };
    change_users(broker, "initAuthenticationUser", &entry, None, |users| users.create_user(&user))
}

/// Catches up whenever the controller announces another version of the catalog.
pub(crate) async fn follow(broker: Arc<Broker>, stop: CancellationToken) {
    let mut versions = broker.replication.as_replica().member.catalog_version();
    versions.mark_changed();
    let following = async {
        while versions.changed().await.is_ok() {
            if broker.uses_catalog() {
                catch_up_with_retries(&broker).await;
            }
        }
    };
    stop.run_until_cancelled(following).await;
}

async fn catch_up_with_retries(broker: &Arc<Broker>) -> CatalogChanges {
    let log = LogThrottle::default();
    loop {
        match broker.run_blocking(|broker| LockedCatalog::lock(broker)?.catch_up()).await {
            Ok(changes) => return changes,
            Err(error) if log.count().is_some() => {
                warn!(%error, "cannot update users, topics and groups from the controller's catalog; retrying")
            }
            Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the definitions that `plan` computes from the tables, and applies them here. It blocks.
pub(super) fn write(
    broker: &Broker,
    plan: impl Fn() -> Result<Vec<Definition>, BrokerError>,
) -> Result<(), BrokerError> {
    LockedCatalog::lock(broker)?.write(|| Ok((plan()?, ())))
}

/// Changes the users of the cluster, or those of this broker if there is no catalog. It blocks.
///
/// The user `subject` is written even if it does not change here, because it may differ on another broker.
pub(super) fn change_users<T>(
    broker: &Broker,
    by: &str,
    entry: &AuditEntry,
    subject: Option<&str>,
    edit: impl Fn(&mut UserTable) -> Result<T, UserError>,
) -> Result<T, BrokerError> {
    if broker.replication.role.replica().is_none() {
        return broker.change_users(by, entry, edit);
    }
    // A local change takes the lock too, or a seed could miss it.
    let catalog = LockedCatalog::lock(broker)?;
    if !broker.uses_catalog() {
        return broker.change_users(by, entry, edit);
    }
    catalog.write(|| {
        let before = broker.metadata.users.snapshot();
        let mut after = UserTable::clone(&before);
        let outcome = edit(&mut after)?;
        broker.admit_users(by, entry, &after)?;
        Ok((definitions::changed_users(&before, &after, subject), outcome))
    })
}

/// A master's exclusive access to the catalog. Its methods block.
struct LockedCatalog<'b> {
    broker: &'b Broker,
    _lock: MutexGuard<'b, ()>,
}

impl<'b> LockedCatalog<'b> {
    fn lock(broker: &'b Broker) -> Result<Self, BrokerError> {
        let Some(_lock) = broker.replication.as_replica().catalog_lock.try_lock_for(LOCK_TIMEOUT) else {
            return Err(BrokerError::new(
                ErrorKind::Busy,
                "earlier changes of users, topics or groups are still in progress; try again",
            ));
        };
        Ok(Self { broker, _lock })
    }

    fn write<T>(&self, plan: impl Fn() -> Result<(Vec<Definition>, T), BrokerError>) -> Result<T, BrokerError> {
        let mut version = self.catch_up()?.cursor.version;
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let (definitions, outcome) = plan()?;
            let Some(rejection) = self.propose(CatalogCommand::Write { version, definitions })? else {
                self.catch_up().map_err(|error| {
                    BrokerError::new(
                        ErrorKind::InDoubt,
                        format!("{IN_DOUBT} the catalog has the change, but this broker applies it later: {error}"),
                    )
                })?;
                return Ok(outcome);
            };
            let current = self.catch_up()?.cursor.version;
            if current == version {
                return Err(BrokerError::new(ErrorKind::InvalidArgument, rejection));
            }
            version = current;
        }
        Err(BrokerError::new(ErrorKind::Busy, "other brokers keep changing the catalog; try again"))
    }

    /// Applies and returns the changes that this broker lacks. The cursor is saved last, so that the next master
    /// repeats unfinished work.
    fn catch_up(&self) -> Result<CatalogChanges, BrokerError> {
        let broker = self.broker;
        let cluster = &broker.metadata.cluster;
        let mut changes = self.read()?;
        if changes.unseeded.contains(&broker.settings.config.broker_name) {
            // A restored broker seeds nothing, or it would bring back deleted users whose tombstones are gone.
            let is_restored = cluster.view().catalog.is_some_and(|cursor| cursor.id == changes.cursor.id);
            self.seed(if is_restored { Vec::new() } else { definitions::all(broker) })?;
            changes = self.read()?;
        }
        if cluster.view().catalog == Some(changes.cursor) {
            return Ok(changes);
        }
        let mut progress = self.progress(&changes)?;
        changes
            .entries
            .retain(|entry| !entry.is_adopted || (progress.is_new && !definitions::exists(broker, &entry.definition)));
        // Users come first, so that trouble with a topic cannot keep revoked rights valid.
        definitions::apply_users(broker, &changes)?;
        changes.entries.sort_by_key(|entry| entry.deleted_at);
        // Deletions from before this broker joined are skipped, so that a restore can bring back a deleted topic.
        let joined_at =
            changes.seeded.get(&broker.settings.config.broker_name).copied().unwrap_or(changes.cursor.version);
        for entry in &changes.entries {
            if !entry.definition.is_user() && entry.deleted_at > progress.deleted_up_to.max(joined_at) {
                definitions::delete(broker, &entry.definition)?;
                broker.record_changes()?;
                progress.deleted_up_to = entry.deleted_at;
                cluster.set_progress(PROGRESS, &progress)?;
            }
        }
        definitions::apply_groups(broker, &changes)?;
        definitions::apply_topics(broker, &changes)?;
        broker.record_changes()?;
        cluster.set_catalog_cursor(changes.cursor)?;
        Ok(changes)
    }

    /// Returns the saved progress, or starts a new one if this broker has not seen this catalog before.
    fn progress(&self, changes: &CatalogChanges) -> Result<CatalogProgress, BrokerError> {
        let Broker { settings, metadata, .. } = self.broker;
        let is_new = match metadata.cluster.progress::<CatalogProgress>(PROGRESS) {
            Some(progress) if progress.catalog_id == changes.cursor.id => return Ok(progress),
            _ => expansion::user_topics(&settings.config, &metadata.topics).is_empty(),
        };
        let progress = CatalogProgress { catalog_id: changes.cursor.id, is_new, deleted_up_to: 0 };
        metadata.cluster.set_progress(PROGRESS, &progress)?;
        Ok(progress)
    }

    fn seed(&self, all: Vec<Definition>) -> Result<(), BrokerError> {
        let send = |definitions, is_last| -> Result<(), BrokerError> {
            // Tools that read JSON numbers as doubles show an id below 2^53 exactly.
            match self.propose(CatalogCommand::Seed { id: random_u64() >> 11, definitions, is_last })? {
                Some(rejection) => Err(BrokerError::new(ErrorKind::Unavailable, rejection)),
                None => Ok(()),
            }
        };
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for definition in all {
            let bytes = to_json(&definition).len();
            if bytes > MAX_SEED_BYTES {
                warn!(?definition, bytes, "a definition is too large for the catalog, so new brokers lack it");
                continue;
            }
            if batch_bytes + bytes > MAX_SEED_BYTES {
                send(std::mem::take(&mut batch), false)?;
                batch_bytes = 0;
            }
            batch.push(definition);
            batch_bytes += bytes;
        }
        send(batch, true)
    }

    fn read(&self) -> Result<CatalogChanges, BrokerError> {
        let member = &self.broker.replication.as_replica().member;
        let cursor = self.broker.metadata.cluster.view().catalog;
        let changes = Handle::current().block_on(member.read_catalog(cursor)).map_err(|errors| {
            BrokerError::new(
                ErrorKind::Unavailable,
                format!("the catalog cannot be read; check that most name servers run ({errors})"),
            )
        })?;
        if changes.is_public && self.broker.authentication_mode() == AuthenticationMode::Enforcing {
            return Err(BrokerError::new(
                ErrorKind::Unavailable,
                "anybody could read and change the catalog's users; start the name servers with --authentication-mode enforcing",
            ));
        }
        Ok(changes)
    }

    /// Returns the reason if the controller rejects the command.
    fn propose(&self, command: CatalogCommand) -> Result<Option<String>, BrokerError> {
        let member = &self.broker.replication.as_replica().member;
        let result =
            Handle::current().block_on(member.propose(GroupCommand::ChangeCatalog(command))).map_err(|errors| {
                BrokerError::new(
                    ErrorKind::InDoubt,
                    format!("{IN_DOUBT} the controller has not confirmed the change; repeat it ({errors})"),
                )
            })?;
        Ok(result.rejection)
    }
}
