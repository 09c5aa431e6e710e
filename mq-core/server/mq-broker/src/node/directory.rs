//! Converts a store directory to a replica's, and back to a standalone store, and edits the users of a stopped one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mq_auth::{UserError, UserTable};
use mq_protocol::body;
use mq_protocol::group::EpochStart;
use mq_protocol::ids::LogOffset;
use mq_replica::OffsetCheckpointFile;
use mq_replica::group::{LogRepairError, StoreIdentity};
use mq_store::{Backend, CloseError, FileBackend, OpenError, Store, StoreOptions, SystemClock};
use tracing::warn;

use super::permissions::make_store_private;
use super::restore::check_no_restore_is_unfinished;
use crate::broker::role::COMMITTED;
use crate::broker::settings::store_options;
use crate::broker::{StartError, file_backend};
use crate::config::BrokerConfig;
use crate::control::{ControlRecordReplayer, ReplicatedTableName};
use crate::tables::config_file::ConfigSaveError;
use crate::tables::users::DurableUserTable;

#[derive(Debug, thiserror::Error)]
pub enum StoreDirectoryError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("the store cannot be opened: {0}")]
    Open(#[from] OpenError),
    #[error(transparent)]
    Close(#[from] CloseError),
    #[error("a file in checkback/replica cannot be used: {0}")]
    Io(#[from] io::Error),
    #[error("the directory is not a replica of a group")]
    NoReplica,
    #[error(transparent)]
    Fetch(#[from] LogRepairError),
}

/// Why [`edit_user_table`] has changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum EditUsersError {
    #[error("a broker runs on {}; send the change to it, or stop it first", .0.display())]
    InUse(PathBuf),
    #[error(
        "{} is a replica of {group}, and gets its users from the group's log; start the group, and send the change to \
         its master",
        directory.display()
    )]
    Replica { directory: PathBuf, group: String },
    #[error(transparent)]
    Rejected(#[from] UserError),
    #[error(transparent)]
    Save(#[from] ConfigSaveError),
    #[error("the users cannot be changed: {0}")]
    Io(#[from] io::Error),
}

/// Changes the users of a store on which no broker runs, and returns once they are on disk. Creates a missing directory.
///
/// A replica's store is rejected, because the group's log would undo the change. The exception is a store that is to
/// bootstrap a group and has never led: its users become those of the group.
pub fn edit_user_table<T>(
    store_root: &Path,
    edit: impl FnOnce(&mut UserTable) -> Result<T, UserError>,
) -> Result<T, EditUsersError> {
    let in_directory = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", store_root.display()));
    let backend = FileBackend::new(store_root).map_err(in_directory)?;
    let _lock = backend.lock("lock").map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => EditUsersError::InUse(store_root.to_owned()),
        _ => in_directory(error).into(),
    })?;
    if let Some(StoreIdentity { group, bootstrap, epochs, .. }) = StoreIdentity::read(&backend)?
        && (!bootstrap || epochs.start_of_group().is_some())
    {
        return Err(EditUsersError::Replica { directory: store_root.to_owned(), group });
    }
    make_store_private(store_root);
    DurableUserTable::open(store_root)?.change(|users| edit(users).map_err(EditUsersError::Rejected))
}

/// Returns the identity of the directory that a replica starts on. An empty one gets a new identity.
pub(super) fn identity(backend: &dyn Backend, config: &BrokerConfig) -> Result<StoreIdentity, StartError> {
    let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
    let name = &config.broker_name;
    match StoreIdentity::read(backend).map_err(io_error)? {
        Some(identity) if identity.group == *name => Ok(identity),
        Some(StoreIdentity { group, .. }) => {
            Err(StartError::Directory(format!("it is a replica of {group}, and brokerName is {name}")))
        }
        None if backend.list("commitlog").map_err(io_error)?.is_empty() => {
            let identity = StoreIdentity::joining(name);
            identity.write(backend).map_err(io_error)?;
            Ok(identity)
        }
        None => Err(StartError::Directory(
            "it has a log and is not a replica; run `mq cluster init` on it to bootstrap a group, or join one with an \
             empty directory"
                .into(),
        )),
    }
}

/// A replica's log must only grow through its group: other bytes would count as those of its last epoch.
pub(super) fn check_is_not_a_replica(backend: &dyn Backend, config: &BrokerConfig) -> Result<(), StartError> {
    let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
    let Some(StoreIdentity { group, .. }) = StoreIdentity::read(backend).map_err(io_error)? else { return Ok(()) };
    Err(StartError::Directory(format!(
        "it is a replica of {group}; set enableControllerMode=true, or run `mq cluster release` on it"
    )))
}

/// Returns true if the directory that `config` names is a replica's.
#[must_use]
pub fn is_replica(config: &BrokerConfig) -> bool {
    file_backend(config).is_ok_and(|backend| matches!(StoreIdentity::read(&*backend), Ok(Some(_))))
}

/// Prepares the directory of a stopped broker to bootstrap a group at its next start. It may be empty, a single
/// broker's, or a replica whose controller has lost its disks. Returns the last epoch of its log, and the log's end.
pub fn bootstrap_group(config: &BrokerConfig) -> Result<(EpochStart, LogOffset), StoreDirectoryError> {
    bootstrap_group_on(file_backend(config)?, config)
}

/// Like [`bootstrap_group`], with any backend.
pub fn bootstrap_group_on(
    backend: Arc<dyn Backend>,
    config: &BrokerConfig,
) -> Result<(EpochStart, LogOffset), StoreDirectoryError> {
    check_no_restore_is_unfinished(&*backend, config)?;
    // The operator's choice commits all of this log.
    let store = open(&backend, config)?;
    let identity = StoreIdentity::bootstrapping(&config.broker_name, StoreIdentity::read(&*backend)?);
    OffsetCheckpointFile::open(&*backend, COMMITTED)?.write(store.end());
    identity.write(&*backend)?;
    store.close()?;
    Ok((identity.epochs.all().last().copied().unwrap_or_default(), store.end()))
}

/// Converts the directory of a stopped replica to a standalone store. All of its log counts as committed from then on.
pub fn release_replica(config: &BrokerConfig) -> Result<(), StoreDirectoryError> {
    let backend = file_backend(config)?;
    let identity = StoreIdentity::read(&*backend)?.ok_or(StoreDirectoryError::NoReplica)?;
    let store = open(&backend, config)?;
    // Damage must not prevent this, because it may be the way to save the last copy of the log.
    if let Some(start_of_group) = identity.epochs.start_of_group()
        && let Err(error) = save_recorded_users(&store, start_of_group, &config.store_root)
    {
        warn!(%error, "the store may lack the group's last change of users; check them with `mq user list`");
    }
    StoreIdentity::remove(&*backend)?;
    Ok(store.close()?)
}

/// Writes the users of the log's end to their file. A slave that stopped may not have applied its last records, and no
/// later start would.
fn save_recorded_users(
    store: &Store,
    start_of_group: LogOffset,
    store_root: &Path,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut replay = ControlRecordReplayer::default();
    let mut newest = None;
    while let Some(batch) = replay.next(store, start_of_group)? {
        newest = batch.tables.into_iter().find(|(name, _)| *name == ReplicatedTableName::Users).or(newest);
    }
    let Some((_, table)) = newest else { return Ok(()) };
    Ok(DurableUserTable::open(store_root)?.copy(UserTable::from_json(&body::to_json(&table))?)?)
}

/// Opens the store, which also makes sure that no broker runs on it.
fn open(backend: &Arc<dyn Backend>, config: &BrokerConfig) -> Result<Store, OpenError> {
    let options = StoreOptions { is_follower: true, ..store_options(config) };
    Store::open(backend.clone(), options, Arc::new(SystemClock)).map(|(store, _)| store)
}

/// The directories stay, because an operator may have linked or mounted them.
pub(super) fn remove_files_in(backend: &dyn Backend, directory: &str) -> io::Result<()> {
    backend.list(directory)?.into_iter().try_for_each(|entry| {
        let path = format!("{directory}/{}", entry.name);
        if entry.is_directory { remove_files_in(backend, &path) } else { backend.remove(&path) }
    })
}
