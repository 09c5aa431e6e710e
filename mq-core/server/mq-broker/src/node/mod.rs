//! The lifecycle of a broker: a [`Node`] opens the store, runs the front ends and background tasks, and stops them in
//! order.
//!
//! A node gets its role from its settings (`static_role.rs`), or from the controller of its replica group (`group.rs`).
//! Front ends do not see the difference, because they only hold a [`NodeHandle`].

mod directory;
mod group;
mod interruption;
mod leadership;
mod permissions;
mod registration_role;
mod repair;
mod restore;
mod stale_log;
mod static_role;
mod tasks;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mq_net::{Http2Handler, Listener};
use mq_process::spawn_blocking;
use mq_store::{Backend, Clock, SystemClock};
use tokio_util::sync::CancellationToken;

pub use self::directory::{
    EditUsersError, StoreDirectoryError, bootstrap_group, bootstrap_group_on, edit_user_table, is_replica,
    release_replica,
};
pub use self::repair::{repair_replica, repair_replica_on};
pub use self::restore::{RestoreError, RestoreOptions, RestoreReport, RestoreWarning, restore, restore_on};
use crate::background::transactions;
use crate::broker::{Broker, Log, ReplicationState, RunError, StartError, file_backend};
use crate::config::BrokerConfig;
use crate::handle::NodeHandle;
use crate::remoting::router::ClientRouter;

pub struct NodeOptions {
    /// Its ports must be those of the node's [`Listeners`], because message ids and registrations contain them. To
    /// apply what tools changed earlier, call [`BrokerConfig::apply_changed`] first.
    pub config: BrokerConfig,
    /// Holds the store's files. `None`: the store directory. Configuration files are in that directory with any
    /// backend.
    pub backend: Option<Arc<dyn Backend>>,
    pub clock: Arc<dyn Clock>,
}

impl NodeOptions {
    /// Returns the options of a node on the store directory and the system's clock.
    #[must_use]
    pub fn new(config: BrokerConfig) -> Self {
        Self { config, backend: None, clock: Arc::new(SystemClock) }
    }
}

/// The ports of a node.
#[derive(Default)]
pub struct Listeners {
    /// The main port, and the VIP and gRPC ports if the node has them. All of them serve the same protocols.
    pub clients: Vec<Listener>,
    /// A master's port for slaves. Every replica of a group needs one.
    pub slaves: Option<Listener>,
    /// Gets each client's connection that begins with HTTP/2 or TLS. Without it such connections are closed.
    pub http2: Option<Http2Handler>,
}

impl<L: Into<Listener>> From<L> for Listeners {
    fn from(main: L) -> Self {
        Self { clients: vec![main.into()], ..Self::default() }
    }
}

/// A single broker, the master or a slave of a pair, or a replica of a group. There is one per store directory.
pub struct Node {
    handle: NodeHandle,
    remoting: Arc<ClientRouter>,
    backend: Arc<dyn Backend>,
    clock: Arc<dyn Clock>,
}

impl Node {
    /// Opens the store, which blocks the thread. A replica of a group only reads the directory's identity, or gives an
    /// empty directory one. Its store opens in [`Node::run`], while requests are forwarded already.
    pub fn open(options: NodeOptions) -> Result<Self, StartError> {
        let NodeOptions { config, backend, clock } = options;
        let backend = backend.map_or_else(|| file_backend(&config), Ok)?;
        restore::check_no_restore_is_unfinished(&*backend, &config)?;
        stale_log::finish_deletion(&*backend, &config)?;
        let handle = if config.replication.in_group {
            let member = group::member(&config, backend.clone())?;
            NodeHandle::new(config, Some(member))
        } else {
            directory::check_is_not_a_replica(&*backend, &config)?;
            if config.tier.is_enabled() {
                permissions::make_log_private(&config);
            }
            let broker = Broker::open(None, backend.clone(), config, clock.clone())?;
            // The store decides some settings.
            let handle = NodeHandle::new(broker.settings.config.clone(), None);
            handle.set_broker(Some(broker));
            handle
        };
        permissions::make_store_private(&handle.config().store_root);
        permissions::make_archive_private(handle.config());
        let remoting = ClientRouter::new(handle.clone(), backend.clone());
        Ok(Self { handle, remoting, backend, clock })
    }

    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// Serves clients until `shutdown`, and then stops in order. Dropping the future ends the node without saving
    /// anything.
    ///
    /// After an error the process should end with an error status. It should also call [`mq_process::exit_on_panic`],
    /// because nothing restarts a background task.
    pub fn run(self, listeners: Listeners, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(async move {
            match self.handle.member() {
                Some(member) => Box::pin(self.run_in_group(member, listeners, &shutdown)).await,
                None => Box::pin(self.run_static_role(listeners, &shutdown)).await,
            }
        })
    }
}

impl Drop for Node {
    /// Handles may outlive the node, and must not keep its store locked.
    fn drop(&mut self) {
        self.handle.revoke_permits();
        self.handle.set_broker(None);
    }
}

/// Completes once the log is committed up to its present end.
async fn wait_committed(log: &Log) {
    let end = log.store.end();
    let _ = log.durability.high_watermark.subscribe().wait_for(|high_watermark| *high_watermark >= end).await;
}

/// Completes once the tasks and threads of the broker's role have ended. They write files, so the store closes after
/// them.
async fn wait_for_role_tasks(replication: &ReplicationState) {
    replication.role_tasks.close();
    replication.role_tasks.wait().await;
}

/// Writes everything in memory to disk, and closes the store.
async fn close(broker: Arc<Broker>) -> Result<(), RunError> {
    let closing = spawn_blocking(move || -> Result<(), RunError> {
        transactions::save(&broker.metadata.offsets, &broker.transactions);
        let saved = broker.save_offsets();
        broker.compact_tables();
        broker.log.archive_files.close();
        broker.log.store.close()?;
        Ok(saved?)
    });
    closing.await.expect("closing does not panic")
}
