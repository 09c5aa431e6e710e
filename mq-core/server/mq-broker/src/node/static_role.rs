//! Runs a node whose settings fix its role: a single broker, or the master or a slave of a pair. Its store stays open
//! throughout.

use std::sync::Arc;

use mq_replica::ReplicationConnectionError;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::tasks::TaskGroup;
use super::{Listeners, Node, close, stale_log, wait_committed, wait_for_role_tasks};
use crate::background::follower::{self, FollowError};
use crate::background::{archive, cluster, expansion, recording};
use crate::broker::{Broker, Log, RunError};

impl Node {
    /// Serves until `shutdown`. Then it stops in order: no new connections, no new requests, send the responses, let
    /// the slaves copy the rest, save the tables, close the store.
    pub(super) async fn run_static_role(
        &self,
        listeners: Listeners,
        shutdown: &CancellationToken,
    ) -> Result<(), RunError> {
        let Listeners { clients, slaves, http2 } = listeners;
        let broker = self.handle.broker().expect("a node outside a group has opened its store");
        cluster::read_records_at_start(&broker).await;
        shutdown.run_until_cancelled(Box::pin(expansion::copy_users(&broker))).await;
        let shutdown = shutdown.child_token();
        let registration = TaskGroup::registration(&broker, shutdown.child_token());
        let replication = TaskGroup::replication(&broker, slaves);
        let common_tasks = TaskGroup::common(&broker);
        self.handle.issue_permits(shutdown.child_token());
        let serving = async {
            let _ends_the_role = shutdown.drop_guard_ref();
            // This does not wait for the connections, because a gRPC connection waits for the long polls that it ends.
            let revoking = async {
                shutdown.cancelled().await;
                let holders = self.handle.revoke_permits();
                holders.wait().await;
            };
            let draining = async {
                tokio::join!(self.remoting.run(clients, http2, &shutdown), revoking);
            };
            unless_store_fails(&broker.log, draining).await
        };
        let acting = async {
            let acted = shutdown.run_until_cancelled(take_role(&broker)).await.transpose();
            acted.inspect_err(|_| shutdown.cancel())
        };
        let (served, leader_tasks) = tokio::join!(serving, acting);
        let stop_leading = async {
            let Some(tasks) = leader_tasks? else { return Ok(()) };
            tasks.stop().await;
            recording::finish(&broker).await;
            Ok::<_, RunError>(())
        };
        let ((), acted, ()) = tokio::join!(registration.stop(), stop_leading, common_tasks.stop());
        wait_for_role_tasks(&broker.replication).await;
        served?;
        if let Some(master) = broker.replication.role.master()
            && timeout(broker.settings.config.replication.slave_timeout, master.all_copied()).await.is_err()
        {
            warn!("the master stops although a slave lacks the end of its log");
        }
        archive::upload_rest(&broker).await;
        let closed = close(broker.clone()).await;
        replication.stop().await;
        if matches!(acted, Err(RunError::StaleLogDeleted)) {
            closed?;
            self.delete_stale_log().await?;
            return acted;
        }
        acted.and(closed)
    }
}

/// Drops `serving` at once if a sync fails, which ends all connections.
async fn unless_store_fails(log: &Log, serving: impl Future<Output = ()>) -> Result<(), RunError> {
    tokio::select! {
        () = serving => {}
        () = log.durability.failed.occurred() => {}
    }
    log.durability.failed.get().map_or(Ok(()), |reason| Err(RunError::Store(reason.clone())))
}

/// A master returns the tasks with which it leads, once its log is committed. A slave follows for as long as it can.
async fn take_role(broker: &Arc<Broker>) -> Result<TaskGroup, RunError> {
    let shared = broker.clone();
    if let Some(slave) = broker.replication.role.slave().cloned() {
        // In a task, it runs on a thread that also polls its socket.
        let following = AbortOnDropHandle::new(
            broker.replication.role_tasks.spawn(async move { follower::run(&shared, &slave).await }),
        );
        let ended = following.await.map_err(|panic| RunError::Following(panic.to_string()))?;
        let is_stale = matches!(
            ended,
            FollowError::Link(ReplicationConnectionError::TooOld { .. })
                | FollowError::Copying { error: ReplicationConnectionError::TooOld { .. }, .. }
        );
        if is_stale && stale_log::is_archived(broker, None).await {
            // The caller deletes the log once the store is closed.
            return Err(RunError::StaleLogDeleted);
        }
        return Err(RunError::Following(ended.to_string()));
    }
    if !broker.replication.leads() {
        let end = broker.log.store.end();
        warn!(
            committed = %broker.log.store.high_watermark(),
            %end,
            "the master waits until minInSyncReplicas have all of its log"
        );
        wait_committed(&broker.log).await;
        broker.run_blocking(|broker| broker.read_rest_of_log().map(|()| broker.start_recording())).await?;
        broker.replication.set_leading();
    }
    Ok(TaskGroup::leader(broker))
}

#[cfg(test)]
mod tests {
    use mq_store::MemoryBackend;
    use mq_test_support::eventually;

    use super::*;
    use crate::config::BrokerConfig;
    use crate::handle::RequestTarget;
    use crate::node::NodeOptions;
    use crate::service::Completion;

    fn open_node(directory: &tempfile::TempDir) -> Node {
        let config = BrokerConfig {
            store_root: directory.path().to_owned(),
            commit_log_segment_bytes: 32 << 20,
            ..BrokerConfig::default()
        };
        let options = NodeOptions { backend: Some(Arc::new(MemoryBackend::default())), ..NodeOptions::new(config) };
        Node::open(options).expect("an empty store opens")
    }

    #[tokio::test]
    async fn node_closes_its_store_when_the_last_permit_is_dropped() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = open_node(&directory);
        let (handle, shutdown) = (node.handle(), CancellationToken::new());
        let running = tokio::spawn(node.run(Listeners::default(), shutdown.clone()));
        let permit = handle.acquire().await;
        assert_eq!(handle.target(), RequestTarget::Local);

        let mut role = handle.watch_role();
        shutdown.cancel();
        role.changed().await;
        assert!(permit.revoked().is_cancelled());
        assert_eq!(handle.target(), RequestTarget::Unavailable);
        assert!(!permit.broker().replication.role_tasks.is_closed(), "the stop waits for the permit");

        drop(permit);
        running.await.expect("no panic").expect("an orderly stop");
        assert!(handle.broker().is_none(), "a handle does not keep the store open");
    }

    #[tokio::test]
    async fn stop_waits_for_blocking_jobs_and_rejects_later_ones() {
        let directory = tempfile::tempdir().expect("a directory");
        let node = open_node(&directory);
        let (handle, shutdown) = (node.handle(), CancellationToken::new());
        let running = tokio::spawn(node.run(Listeners::default(), shutdown.clone()));
        let permit = handle.acquire().await;
        let (service, broker) = (permit.service(), permit.broker().clone());
        let early = service.guard_job::<()>(Box::new(|| Ok(Completion::Ready(()))));
        drop(permit);

        shutdown.cancel();
        eventually("the stop reaches the role's tasks", async || broker.replication.role_tasks.is_closed()).await;
        assert!(!broker.replication.role_tasks.is_empty(), "the stop waits for the job");
        let late = service.guard_job::<()>(Box::new(|| Ok(Completion::Ready(()))));
        assert!(late().is_err(), "nothing would wait for it");
        assert!(early().is_ok(), "the store is still open");
        running.await.expect("no panic").expect("an orderly stop");
    }
}
