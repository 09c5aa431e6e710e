//! Applies a change of users, topics or groups to every broker. If the cluster has a catalog, one master writes the
//! change there and the others copy it. Otherwise the change is sent to every master, but only if all are reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_client::{CallError, ClientError};
use mq_protocol::catalog::CLUSTER_WIDE;
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use tokio::time::{Instant, sleep};

use crate::{Admin, BrokerResult, BrokerResults, Master};

/// A master learns of a change with its next heartbeat, so it needs far less time than this.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Says which masters get the request for a change.
#[derive(Default)]
pub(crate) struct ChangePlan {
    pub(crate) recipients: Vec<Master>,
    /// The brokers that get no request, because they copy the change from the catalog.
    followers: Vec<String>,
    has_catalog: bool,
}

impl Admin {
    /// Waits until every registered master has applied the newest catalog version that any of them has now. Returns at
    /// once if there is no catalog. Fails after 5 s, and lists the masters that are behind.
    pub async fn await_catalog(&self) -> Result<(), ClientError> {
        let behind = self.brokers_behind(APPLY_TIMEOUT).await?;
        if behind.is_empty() { Ok(()) } else { Err(not_applied(&behind.join(", "))) }
    }

    /// Returns the registered masters that have not caught up with the others after `timeout`.
    pub(crate) async fn brokers_behind(&self, timeout: Duration) -> Result<Vec<String>, ClientError> {
        let deadline = Instant::now() + timeout;
        let mut views = self.catalog_views().await?;
        let mut newest = BTreeMap::<String, u64>::new();
        for (master, view) in &views {
            if let Ok(ClusterView { catalog: Some(cursor), .. }) = view {
                let version = newest.entry(master.cluster.clone()).or_default();
                *version = cursor.version.max(*version);
            }
        }
        loop {
            views.retain(|(master, view)| match (newest.get(&master.cluster), view) {
                (None, _) => false,
                (Some(version), Ok(view)) => view.catalog.is_some_and(|cursor| cursor.version < *version),
                (Some(_), Err(_)) => true,
            });
            if views.is_empty() || Instant::now() >= deadline {
                return Ok(views.into_iter().map(|(master, _)| master.name).collect());
            }
            sleep(POLL_INTERVAL).await;
            views = self.catalog_views().await?;
        }
    }

    /// Returns what each registered master knows. The view is empty if it is Apache's broker, or denies the caller.
    async fn catalog_views(&self) -> Result<Vec<(Master, Result<ClusterView, ClientError>)>, ClientError> {
        let mut views = Vec::new();
        for master in self.masters().await? {
            let view = match self.read(&master, Command::request(request::GET_CLUSTER_VIEW)).await {
                Err(ClientError::Call(CallError::Unreadable { .. })) => Ok(ClusterView::default()),
                Err(error) if is_denied_or_unsupported(&error) => Ok(ClusterView::default()),
                view => view,
            };
            views.push((master, view));
        }
        Ok(views)
    }

    /// Chooses the masters to which a change is sent. Fails if a broker would miss the change.
    pub(crate) async fn plan_change(&self) -> Result<ChangePlan, ClientError> {
        let mut views = self.catalog_views().await?;
        // Unreachable masters come last, because the others tell whether their cluster has a catalog.
        views.sort_by_key(|(_, view)| view.is_err());
        let has_several_brokers =
            views.len() > 1 || views.iter().any(|(_, view)| view.as_ref().is_ok_and(|view| view.brokers.len() > 1));
        let mut plan = ChangePlan::default();
        let mut clusters_with_catalog = BTreeSet::new();
        for (master, view) in views {
            let follows = match view {
                Ok(view) => view.catalog.is_some() && !clusters_with_catalog.insert(master.cluster.clone()),
                Err(_) => clusters_with_catalog.contains(&master.cluster),
            };
            if follows {
                plan.followers.push(master.name);
            } else {
                plan.recipients.push(master);
            }
        }
        plan.has_catalog = !clusters_with_catalog.is_empty();
        if !plan.has_catalog && (has_several_brokers || !self.brokers_without_master().await?.is_empty()) {
            plan.recipients = self.require_all_masters().await?;
        }
        Ok(plan)
    }

    /// Plans a change through the first master that responds and has a catalog, without waiting for the other brokers.
    pub(crate) async fn plan_early_change(&self) -> Option<ChangePlan> {
        let command = Command::request(request::GET_CLUSTER_VIEW);
        let (master, _) = self.read_first::<ClusterView>(&command, |view| view.catalog.is_some()).await?;
        Some(ChangePlan { recipients: vec![master], followers: Vec::new(), has_catalog: true })
    }

    /// Changes topics or groups on every broker.
    pub(crate) async fn define(&self, command: &Command) -> Result<(), ClientError> {
        self.define_with(self.plan_change().await?, |_| command.clone()).await
    }

    /// Sends each recipient its command, also if an earlier one fails.
    pub(crate) async fn define_with(
        &self,
        plan: ChangePlan,
        command_for: impl Fn(&Master) -> Command,
    ) -> Result<(), ClientError> {
        let mut results = Vec::new();
        for master in &plan.recipients {
            let mut command = command_for(master);
            if plan.has_catalog {
                command.ext.push(CLUSTER_WIDE, "true");
            }
            let result = self.call(master, command).await.map(drop);
            results.push(BrokerResult { broker: master.name.clone(), result });
        }
        self.await_followers(plan, BrokerResults(results)).await.all().map(drop)
    }

    /// Waits until the plan's followers have applied the change, and adds a result for each of them. Returns `results`
    /// unchanged if a recipient has failed.
    pub(crate) async fn await_followers<T: Clone>(
        &self,
        plan: ChangePlan,
        results: BrokerResults<T>,
    ) -> BrokerResults<T> {
        let BrokerResults(mut rows) = results;
        if plan.followers.is_empty() || rows.iter().any(|row| row.result.is_err()) {
            return BrokerResults(rows);
        }
        let behind = self.brokers_behind(APPLY_TIMEOUT).await;
        for broker in plan.followers {
            let result = match &behind {
                Ok(behind) if behind.contains(&broker) => Err(not_applied(&broker)),
                // A denial counts as success, because the change may have replaced the caller's own secret.
                Err(error) if !is_denied_or_unsupported(error) => Err(error.clone()),
                _ => rows[0].result.clone(),
            };
            rows.push(BrokerResult { broker, result });
        }
        rows.sort_by(|a, b| a.broker.cmp(&b.broker));
        BrokerResults(rows)
    }
}

/// Returns true if a broker has rejected a request that the caller may not send, or that it does not know.
#[must_use]
pub fn is_denied_or_unsupported(error: &ClientError) -> bool {
    let ClientError::Call(error) = error else { return false };
    matches!(error.code(), Some(response::NO_PERMISSION | response::REQUEST_CODE_NOT_SUPPORTED))
}

fn not_applied(brokers: &str) -> ClientError {
    ClientError::Invalid(format!(
        "the catalog has a change that is not applied yet on {brokers}; the log of the master says why"
    ))
}
