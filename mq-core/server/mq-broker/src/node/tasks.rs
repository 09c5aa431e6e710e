//! The background tasks of a broker, in the groups that a node starts and stops together.

use std::sync::Arc;

use mq_net::Listener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::background::registration;
use crate::background::{
    archive, checkback, cluster, dead_letters, deletions, drain, expansion, file_roll, housekeeping, leftovers, lite,
    rate_claims, rebalance, recording, retention, retry_moves, revival, scheduling, time_series, topic_retention,
    transactions,
};
use crate::broker::Broker;
use crate::notifier::Notifier;
use crate::service::{Service, catalog};

/// Tasks that end together, on request or when this is dropped.
pub(super) struct TaskGroup {
    broker: Arc<Broker>,
    stop: CancellationToken,
    /// Threads cannot wait for `stop`. Each is stopped by its notifier.
    notifiers: Vec<Arc<Notifier>>,
    running: Vec<(&'static str, JoinHandle<()>)>,
}

impl TaskGroup {
    /// Serves the slaves of a master that is in no group.
    pub(super) fn replication(broker: &Arc<Broker>, slaves: Option<Listener>) -> Self {
        let mut tasks = Self::until(CancellationToken::new(), broker);
        if let Some(master) = broker.replication.role.master().cloned() {
            tasks.task("replication", async move |_, stop| _ = stop.run_until_cancelled(master.run(slaves)).await);
        }
        tasks
    }

    /// Unregisters on `leaving`, before the last connection ends, so that clients can go to other brokers.
    pub(super) fn registration(broker: &Arc<Broker>, leaving: CancellationToken) -> Self {
        let mut tasks = Self::until(leaving, broker);
        tasks.task("registration", registration::run);
        tasks
    }

    /// Starts the tasks that run in every role.
    pub(super) fn common(broker: &Arc<Broker>) -> Self {
        let mut tasks = Self::until(CancellationToken::new(), broker);
        tasks.thread("flushing", &broker.log.durability.flush_notifier, |broker, notifier| {
            broker.log.flush_on_demand(notifier)
        });
        tasks.task("loading and saving of transactions", transactions::run);
        tasks.task("discovery of other masters", cluster::watch_masters);
        tasks.task("housekeeping", housekeeping::run);
        tasks.task("removal of leftovers", leftovers::run);
        tasks.task("time series of rates and lag", time_series::run);
        tasks.task("retention", retention::run);
        tasks.task("retention of topics", topic_retention::run);
        if broker.log.archive.is_some() {
            tasks.task("archiving", archive::run);
        }
        tasks.task("deletion of topics", deletions::run);
        tasks.task("reading of dead letters' states", dead_letters::run);
        tasks.task("indexing of lite topics", lite::run);
        tasks.task("rebalance notification", rebalance::run);
        tasks.task("expiry of held requests", async |broker, stop| {
            stop.run_until_cancelled(broker.peers.held.expire()).await;
        });
        tasks
    }

    /// Starts the tasks of a leading node. If two nodes ran them for one log, messages would be delivered twice.
    pub(super) fn leader(broker: &Arc<Broker>) -> Self {
        let mut tasks = Self::until(CancellationToken::new(), broker);
        let notifiers = &broker.leader_state.notifiers;
        tasks.task("checkback", checkback::run);
        tasks.task("rolling of the log's last file", file_roll::run);
        tasks.task("exchange of broker records", cluster::exchange_records);
        tasks.task("exchange of rate claims", rate_claims::run);
        tasks.task("pinning of topics", async |broker, stop| {
            stop.run_until_cancelled(Service::new(broker).pin_requested_topics()).await;
        });
        if broker.replication.role.replica().is_some() {
            tasks.task("following of the catalog", catalog::follow);
        }
        if broker.replication.leading_recorder().is_some() {
            tasks.task("recording of tables", recording::run);
        }
        tasks.task("import of dead letters' states", dead_letters::run_import);
        tasks.task("scheduling of deliveries", scheduling::run);
        tasks.task("move of retries", retry_moves::run);
        tasks.task("copy of groups from other brokers", expansion::run);
        // The drain starts before the timer driver, which must know the cutoff so as not to deliver exported timers.
        tasks.task("drain", drain::run);
        tasks.thread("revival of popped messages", &notifiers.revival, revival::run);
        tasks.thread("delivery of delayed messages", &notifiers.schedule, |broker, notifier| {
            broker.leader_state.schedule.lock().run(notifier);
        });
        tasks.thread("delivery by time", &notifiers.timers, |broker, notifier| {
            if let Some(timers) = &broker.leader_state.timers {
                timers.lock().run(notifier);
            }
        });
        tasks
    }

    fn until(stop: CancellationToken, broker: &Arc<Broker>) -> Self {
        Self { broker: broker.clone(), stop, notifiers: Vec::new(), running: Vec::new() }
    }

    fn task<F>(&mut self, name: &'static str, run: impl FnOnce(Arc<Broker>, CancellationToken) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.running.push((name, mq_process::spawn(run(self.broker.clone(), self.stop.clone()))));
    }

    fn thread(
        &mut self,
        name: &'static str,
        notifier: &Arc<Notifier>,
        run: impl FnOnce(&Broker, &Notifier) + Send + 'static,
    ) {
        self.notifiers.push(notifier.clone());
        let broker = self.broker.clone();
        let notifier = notifier.clone();
        self.running.push((name, mq_process::spawn_blocking(move || run(&broker, &notifier))));
    }

    /// Stops the tasks, and completes when all have ended.
    pub(super) async fn stop(mut self) {
        self.stop.cancel();
        self.notifiers.drain(..).for_each(|notifier| notifier.stop());
        for (name, running) in std::mem::take(&mut self.running) {
            if let Err(error) = running.await {
                error!(%error, "the {name} ended early");
            }
        }
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        self.stop.cancel();
        self.notifiers.iter().for_each(|notifier| notifier.abandon());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mq_protocol::ids::UnixMillis;
    use mq_store::{ManualClock, MemoryBackend};

    use super::*;
    use crate::config::BrokerConfig;

    fn open_broker(directory: &tempfile::TempDir) -> Arc<Broker> {
        let config = BrokerConfig {
            store_root: directory.path().to_owned(),
            commit_log_segment_bytes: 32 << 20,
            ..BrokerConfig::default()
        };
        let clock = Arc::new(ManualClock::at(UnixMillis(0)));
        Broker::open(None, Arc::new(MemoryBackend::default()), config, clock).expect("an empty store opens")
    }

    #[tokio::test]
    async fn stopping_leader_tasks_leaves_common_tasks_running() {
        let directory = tempfile::tempdir().expect("a directory");
        let broker = open_broker(&directory);
        let common_tasks = TaskGroup::common(&broker);
        let leader_tasks = TaskGroup::leader(&broker);
        tokio::time::timeout(Duration::from_secs(60), leader_tasks.stop()).await.expect("the tasks stop");
        assert!(broker.leader_state.schedule.try_lock().is_some(), "nobody delivers any more");
        for (name, running) in &common_tasks.running {
            assert!(!running.is_finished(), "the {name} ended with them");
        }
        common_tasks.stop().await;
    }

    #[tokio::test]
    async fn dropped_tasks_do_not_save_the_delay_offsets() {
        let directory = tempfile::tempdir().expect("a directory");
        let broker = open_broker(&directory);
        let file = broker.settings.config.config_directory().join("delayOffset.json");
        std::fs::remove_file(&file).expect("the start has saved it");
        let mut tasks = TaskGroup::leader(&broker);
        let running = std::mem::take(&mut tasks.running);
        drop(tasks);
        for (name, task) in running {
            task.await.expect(name);
        }
        assert!(!file.exists());
    }
}
