//! Adds, drains and removes brokers. The drained master does the work, so every method can be interrupted and
//! called again.

use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::body::{self, TopicConfigList};
use mq_protocol::cluster::{BrokerRecord, BrokerState, ClusterView, KeyPlacement, ORDER_NAMESPACE};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::drain::{DrainCommand, DrainOptions, DrainReport, with_successor};
use tokio::time::{Instant, sleep};

use crate::{Admin, Master};

/// How long to wait for an added broker, whose processes may still be starting.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How long all masters may take to learn a broker's new state. It leaves time for a failover.
const VIEW_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Gives a new broker the topics and groups on which the other brokers agree, and the rate of each group. With
    /// `replicas` it first creates the replica group, if that is missing. Returns the definitions that it has skipped.
    ///
    /// # Errors
    /// If the broker has no master within two minutes, or was drained before.
    pub async fn add_broker(&self, name: &str, replicas: Option<usize>) -> Result<Vec<String>, ClientError> {
        if let Some(replicas) = replicas {
            Box::pin(self.bootstrap_group(name, replicas, START_TIMEOUT)).await?;
            Box::pin(self.wait_in_sync(name, replicas, START_TIMEOUT)).await?;
        }
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = self.master_of_broker(name).await {
            if error.is_denied() || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        if state_of(&self.cluster_view().await?, name).is_some_and(BrokerState::has_moved) {
            return Err(ClientError::Invalid(format!(
                "{name} was drained and is never used again; add a broker with another name"
            )));
        }
        Box::pin(self.wait_until_known(name, BrokerState::Active)).await?;
        Box::pin(self.await_catalog()).await?;
        let skipped = Box::pin(self.copy_definitions(None, name)).await?;
        Box::pin(self.copy_rates()).await?;
        Ok(skipped)
    }

    /// Gives the successor the topics and groups that it lacks, and starts the drain. It does not wait for its end.
    ///
    /// # Errors
    /// If another broker drains, or if the successor is not active or has other timer settings.
    pub async fn start_drain(&self, name: &str, mut options: DrainOptions) -> Result<(), ClientError> {
        let own = self.drain_report(name).await?.record;
        let successor = match own.successor {
            Some(successor) => successor,
            None => choose_successor(&self.cluster_view().await?, &own.name, options.successor.as_deref())?,
        };
        if !own.state.has_moved() {
            Box::pin(self.copy_definitions(Some(own.name.as_str()), &successor)).await?;
        }
        options.successor.get_or_insert(successor);
        self.change_drain(name, &DrainCommand::Start(options)).await
    }

    /// Makes a draining broker active again.
    ///
    /// # Errors
    /// If its keys have moved.
    pub async fn cancel_drain(&self, name: &str) -> Result<(), ClientError> {
        self.change_drain(name, &DrainCommand::Cancel).await
    }

    /// Returns what would be lost if the broker were removed now. No drain needs to run. Apache's brokers reject this.
    pub async fn drain_report(&self, name: &str) -> Result<DrainReport, ClientError> {
        self.read(&self.master_of_broker(name).await?, Command::request(request::GET_DRAIN_REPORT)).await
    }

    /// Removes a drained broker for good. Its processes may be stopped afterwards.
    ///
    /// # Errors
    /// If anything would be lost, or if another broker does not learn of the removal within 30 s.
    pub async fn remove_broker(&self, name: &str) -> Result<(), ClientError> {
        if state_of(&self.cluster_view().await?, name) != Some(BrokerState::Removed) {
            self.change_drain(name, &DrainCommand::Remove).await?;
        }
        Box::pin(self.wait_until_known(name, BrokerState::Removed)).await
    }

    /// Removes a dead broker, and gives up all its messages. `successor` inherits its keys, and gets the queues that
    /// placements and static orders list for them.
    ///
    /// # Errors
    /// If a replica of the broker runs, or if its keys have moved to another successor.
    pub async fn remove_lost_broker(&self, name: &str, successor: &str) -> Result<(), ClientError> {
        let controller = Box::pin(self.find_controller()).await?;
        let group = controller.and_then(|mut controller| controller.groups.remove(name)).unwrap_or_default();
        if !group.alive.is_empty() || self.clusters().await?.broker_addr_table.contains_key(name) {
            return Err(ClientError::Invalid(format!(
                "a replica of {name} runs; drain the broker, or stop all its replicas"
            )));
        }
        let mut view = self.cluster_view().await?;
        let record = lost_record(&view, name, successor)?;
        let master = self.master_of_broker(successor).await?;
        view.merge([record.clone()]);
        Box::pin(self.add_owned_queues(&view, &master)).await?;
        // The successor passes the record on to the other brokers.
        let command = Command::request(request::PUT_NAME_RECORD).with_body(body::to_json(&record));
        self.call(&master, command).await?;
        for (topic, list) in self.kv(ORDER_NAMESPACE).await? {
            // Unchanged lists are written too, because an interrupted call may have updated only one name server.
            let list = with_successor(&list, name, successor).unwrap_or(list);
            self.put_kv(ORDER_NAMESPACE, &topic, &list).await?;
        }
        Box::pin(self.remove_broker(name)).await
    }

    /// Creates the queues that `owner` lacks for the keys that it has inherited. For example, the successor of `a`
    /// needs eight queues of a topic whose placement lists `a:8`.
    async fn add_owned_queues(&self, view: &ClusterView, owner: &Master) -> Result<(), ClientError> {
        let mut masters = self.masters().await?;
        masters.retain(|master| master.cluster == owner.cluster);
        let orders = self.kv(ORDER_NAMESPACE).await?;
        let mut topic_config_list = Vec::new();
        for (topic, configs) in self.topics_on(&masters).await? {
            let mut lists = Vec::from_iter(self.placements(&topic).await?.into_values());
            lists.extend(orders.get(&topic).and_then(|list| KeyPlacement::parse(0, list)));
            let held = configs.get(&owner.name);
            if let Some(queues) = inherited_queues(view, &lists, &owner.name)
                && let Some(mut config) = held.or_else(|| configs.values().next()).cloned()
            {
                config.read_queue_nums = config.read_queue_nums.max(queues);
                config.write_queue_nums = config.write_queue_nums.max(queues);
                if held != Some(&config) {
                    topic_config_list.push(config);
                }
            }
        }
        let body = body::to_json(&TopicConfigList { topic_config_list });
        self.call(owner, Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(body)).await.map(drop)
    }

    async fn master_of_broker(&self, name: &str) -> Result<Master, ClientError> {
        Ok(Box::pin(self.masters_named(Some(name))).await?.remove(0))
    }

    async fn change_drain(&self, name: &str, command: &DrainCommand) -> Result<(), ClientError> {
        let command = Command::request(request::CHANGE_DRAIN).with_body(body::to_json(command));
        self.call(&self.master_of_broker(name).await?, command).await.map(drop)
    }

    /// Waits until all masters know that broker `name` has reached `state`. A stopped broker learns it when it starts.
    async fn wait_until_known(&self, name: &str, state: BrokerState) -> Result<(), ClientError> {
        let deadline = Instant::now() + VIEW_TIMEOUT;
        while let Err(error) = self.check_known(name, state).await {
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn check_known(&self, name: &str, state: BrokerState) -> Result<(), ClientError> {
        let command = Command::request(request::GET_CLUSTER_VIEW);
        let views = self.read_all::<ClusterView>(&command, &[response::REQUEST_CODE_NOT_SUPPORTED]).await?;
        // The name servers may also have other clusters, which never learn of the broker.
        let cluster = views.iter().find(|(_, view)| view.brokers.contains_key(name)).map(|(master, _)| &master.cluster);
        for (master, view) in &views {
            if cluster.is_none_or(|cluster| *cluster == master.cluster) && state_of(view, name) < Some(state) {
                let behind = &master.name;
                return Err(ClientError::Invalid(format!(
                    "{behind} does not know the new drain state of {name}; run the command again"
                )));
            }
        }
        Ok(())
    }
}

fn state_of(view: &ClusterView, name: &str) -> Option<BrokerState> {
    view.brokers.get(name).map(|record| record.state)
}

/// Verifies the `wanted` successor, or returns the active broker with the fewest predecessors.
fn choose_successor(view: &ClusterView, name: &str, wanted: Option<&str>) -> Result<String, ClientError> {
    let is_eligible = |other: &str| {
        other != name
            && state_of(view, other) == Some(BrokerState::Active)
            && wanted.is_none_or(|wanted| wanted == other)
    };
    let owned_brokers = |owner: &str| view.brokers.keys().filter(|other| view.resolve(other) == owner).count();
    let found = view.masters.keys().filter(|other| is_eligible(other)).min_by_key(|other| owned_brokers(other));
    found.cloned().ok_or_else(|| {
        ClientError::Invalid(format!(
            "the successor of {name} must be another active broker with a master; see `mq admin cluster status`"
        ))
    })
}

/// Returns how many queues `owner` needs for the keys of its predecessors. `None`: they have no keys in these lists.
fn inherited_queues(view: &ClusterView, lists: &[KeyPlacement], owner: &str) -> Option<u32> {
    let segments = lists.iter().flat_map(|list| &list.segments);
    segments.filter(|(name, _)| name != owner && view.resolve(name) == owner).map(|(_, queues)| *queues).max()
}

fn lost_record(view: &ClusterView, name: &str, successor: &str) -> Result<BrokerRecord, ClientError> {
    let Some(known) = view.brokers.get(name) else {
        return Err(ClientError::Invalid(format!("the cluster has no broker {name}; check its spelling")));
    };
    let owner = view.resolve(name);
    if known.state.has_moved() && owner != successor {
        return Err(ClientError::Invalid(format!(
            "the keys of {name} have moved to {owner}; name that as the successor"
        )));
    }
    let successor = Some(choose_successor(view, name, Some(successor))?);
    Ok(BrokerRecord { name: name.to_owned(), version: known.version + 1, state: BrokerState::Removed, successor })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` has moved to `b`, and `e` is dead.
    fn view() -> ClusterView {
        let mut view = ClusterView::default();
        view.merge(["b", "c", "d", "e"].map(BrokerRecord::active));
        view.merge([BrokerRecord {
            name: "a".into(),
            version: 2,
            state: BrokerState::Moved,
            successor: Some("b".into()),
        }]);
        view.masters.extend(["a", "b", "c", "d"].map(|name| (name.to_owned(), String::new())));
        view
    }

    #[test]
    fn successor_is_a_live_active_broker_with_the_fewest_predecessors() {
        for (wanted, expected) in
            [(None, Some("d")), (Some("b"), Some("b")), (Some("a"), None), (Some("c"), None), (Some("e"), None)]
        {
            assert_eq!(choose_successor(&view(), "c", wanted).ok().as_deref(), expected, "{wanted:?}");
        }
    }

    #[test]
    fn successor_needs_the_queues_of_its_predecessors() {
        for (list, expected) in [("a:4;b:2;c:8", Some(4)), ("a:1;a:3", Some(3)), ("b:2;c:8", None)] {
            assert_eq!(inherited_queues(&view(), &[KeyPlacement::parse(1, list).unwrap()], "b"), expected, "{list}");
        }
    }

    #[test]
    fn lost_broker_keeps_the_successor_that_has_its_keys() {
        for (name, successor, is_accepted) in [("a", "b", true), ("a", "c", false), ("e", "c", true), ("x", "c", false)]
        {
            assert_eq!(lost_record(&view(), name, successor).is_ok(), is_accepted, "{name} to {successor}");
        }
    }
}
