//! The admin client: [`Admin`] has one typed method for each request of an operator to brokers and name servers. `mq
//! admin` and the console use it.
//!
//! A request about a topic or group goes to the master of every broker, and the responses are combined.

mod brokers;
mod catalog;
mod cluster;
mod concurrency;
mod controller;
mod dead_letters;
mod definitions;
mod drain;
pub mod explain;
mod groups;
mod inboxes;
mod kv;
mod lags;
mod lite;
mod messages;
mod name_servers;
mod parked_messages;
mod queue_reader;
mod relays;
mod replicas;
mod runtime_stats;
mod search;
pub mod shell;
mod statistics;
mod summaries;
mod throttle;
mod tier;
pub mod time;
mod time_series;
mod topics;
mod transactions;
mod users;

use futures_util::stream::{FuturesUnordered, StreamExt};
use mq_client::{CallError, Client, ClientError, ClientOptions, RawClient};
use mq_protocol::ByteString;
use mq_protocol::body::{self, BrokerData, ClusterInfo, MASTER_ID};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use serde::de::DeserializeOwned;

pub use brokers::{CleanupResult, CleanupTarget};
pub use catalog::is_denied_or_unsupported;
pub use concurrency::concurrently;
pub use controller::ControllerStatus;
pub use dead_letters::{DeadLetter, DeadLetterAction, DeadLetterOutcome, DeadLetterPosition, DeadLetterScan};
pub use groups::{GroupProgress, OffsetResetTarget, QueueOffsetReset, QueueProgress};
pub use inboxes::{GroupConsumers, InboxRepeatOutcome, InboxSkipCounts};
pub use lags::ConsumerLag;
pub use mq_protocol::body::SubscriptionGroupConfig;
pub use mq_protocol::dead_letter::DeadLetterState;
pub use parked_messages::{HalfMessageResumeSummary, ParkedHalfMessages};
pub use relays::{RelaySurvey, RelayedOutbox};
pub use replicas::{ReplicaLogMismatch, ReplicaQueueEndMismatch, verify_replica_status};
pub use runtime_stats::RuntimeStats;
pub use search::{MessageFilter, MessageSearch, SearchCursor, SearchPage};
pub use throttle::GroupRateStatus;
pub use topics::TopicSettings;
pub use users::{BrokerResult, BrokerResults, UserAdmin};

/// Sends operators' requests to the clusters behind the name servers.
#[derive(Clone, Debug)]
pub struct Admin(RawClient);

/// A broker that takes writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    pub cluster: String,
    pub name: String,
    pub address: ByteString,
}

impl Admin {
    /// Makes a client of its own. It does not connect yet. Must be called inside a tokio runtime. Credentials and TLS
    /// come from [`ClientOptions::security()`], or else from the environment.
    pub fn new(options: ClientOptions) -> Result<Self, ClientError> {
        Client::new(options).map(Self::with_client)
    }

    /// Uses the connections of an existing client.
    pub fn with_client(client: Client) -> Self {
        Self(RawClient::new(client))
    }

    /// Returns the client, for a producer or consumer that shares its connections.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.0.client()
    }

    /// Returns the masters of all clusters, by name.
    pub async fn masters(&self) -> Result<Vec<Master>, ClientError> {
        let clusters = self.clusters().await?;
        let masters = Master::among(&clusters);
        if masters.is_empty() {
            return Err(ClientError::Invalid(match clusters.broker_addr_table.keys().next() {
                Some(name) => format!("{name} has no master; `mq admin cluster status` shows its slaves"),
                None => "no broker is registered at the name servers".into(),
            }));
        }
        Ok(masters)
    }

    /// Returns the brokers that have only slaves, or that only the other brokers still know. Removed brokers are left
    /// out. Whatever is gathered from [`Admin::masters`] lacks their share.
    pub async fn brokers_without_master(&self) -> Result<Vec<String>, ClientError> {
        let view = Box::pin(self.cluster_view()).await?;
        let without_master = view.members().filter(|record| !view.masters.contains_key(&record.name));
        Ok(without_master.map(|record| record.name.clone()).collect())
    }

    /// Returns the master with this name or address, or all masters.
    pub async fn masters_named(&self, wanted: Option<&str>) -> Result<Vec<Master>, ClientError> {
        let masters = self.masters().await?;
        let Some(wanted) = wanted else { return Ok(masters) };
        let names: Vec<String> = masters.iter().map(|master| master.name.clone()).collect();
        let found: Vec<Master> = masters.into_iter().filter(|it| it.name == wanted || *it.address == *wanted).collect();
        if found.is_empty() {
            return Err(ClientError::Invalid(format!("there is no broker {wanted}; there are {}", names.join(", "))));
        }
        Ok(found)
    }

    async fn call(&self, master: &Master, command: Command) -> Result<Command, ClientError> {
        Ok(self.0.call_broker(&master.address, command, self.0.request_timeout()).await?)
    }

    async fn read<T: DeserializeOwned>(&self, master: &Master, command: Command) -> Result<T, ClientError> {
        let request = command.code;
        let response = self.call(master, command).await?;
        from_json(&master.address, request, &response)
    }

    /// Asks every master, and skips those that respond with one of these codes, which mean that they do not know the
    /// topic or group.
    async fn read_all<T: DeserializeOwned>(
        &self,
        command: &Command,
        unknown: &[i32],
    ) -> Result<Vec<(Master, T)>, ClientError> {
        self.read_each(self.masters().await?, command, unknown).await
    }

    /// Asks these masters as [`Self::read_all`] does.
    async fn read_each<T: DeserializeOwned>(
        &self,
        masters: Vec<Master>,
        command: &Command,
        unknown: &[i32],
    ) -> Result<Vec<(Master, T)>, ClientError> {
        let mut responses = Vec::new();
        let mut rejection = None;
        for master in masters {
            match self.read(&master, command.clone()).await {
                Ok(response) => responses.push((master, response)),
                Err(ClientError::Call(error)) if error.code().is_some_and(|code| unknown.contains(&code)) => {
                    rejection = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        match rejection {
            Some(error) if responses.is_empty() => Err(error.into()),
            _ => Ok(responses),
        }
    }

    /// Asks all masters concurrently, and returns the first wanted response. A master that hangs does not delay it.
    async fn read_first<T: DeserializeOwned>(
        &self,
        command: &Command,
        is_wanted: fn(&T) -> bool,
    ) -> Option<(Master, T)> {
        let masters = self.masters().await.ok()?;
        let mut reads = FuturesUnordered::new();
        for master in masters {
            reads.push(async move {
                let response = self.read::<T>(&master, command.clone()).await.ok()?;
                is_wanted(&response).then_some((master, response))
            });
        }
        while let Some(found) = reads.next().await {
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Returns the JSON body of the first name server that responds.
    async fn read_from_name_server<T: DeserializeOwned>(&self, command: &Command) -> Result<T, ClientError> {
        let response = self.0.call_any_name_server(command).await?;
        from_json(&self.0.name_servers()[0], command.code, &response)
    }

    /// Sends a command to every name server, because they do not know of each other. Returns the responses by address.
    async fn call_name_servers(&self, command: &Command) -> Result<Vec<(ByteString, Command)>, ClientError> {
        let mut responses = Vec::new();
        for address in self.0.name_servers() {
            responses.push((address.clone(), self.0.call_name_server(address, command.clone()).await?));
        }
        Ok(responses)
    }

    /// Sends a command to each of these masters, also if an earlier one fails.
    async fn send_to(&self, masters: Vec<Master>, command: &Command) -> Result<(), ClientError> {
        let mut results = Vec::new();
        for master in masters {
            let result = self.call(&master, command.clone()).await.map(drop);
            results.push(BrokerResult { broker: master.name, result });
        }
        BrokerResults(results).all().map(drop)
    }
}

impl Master {
    /// Returns the masters among these brokers.
    #[must_use]
    pub fn among(clusters: &ClusterInfo) -> Vec<Self> {
        let master = |broker: &BrokerData| {
            let address = broker.broker_addrs.get(&MASTER_ID)?.as_str().into();
            Some(Self { cluster: broker.cluster.clone(), name: broker.broker_name.clone(), address })
        };
        clusters.broker_addr_table.values().filter_map(master).collect()
    }
}

fn from_json<T: DeserializeOwned>(address: &ByteString, request: i32, response: &Command) -> Result<T, ClientError> {
    body::from_json("valid response", &response.body)
        .map_err(|error| CallError::unreadable(address, request, error).into())
}

/// Turns the rejection of a broker that does not know a request into `None`.
fn none_if_unsupported<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Err(ClientError::Call(error)) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => Ok(None),
        response => response.map(Some),
    }
}

/// The codes of a rejection that mean that the topic is not on this broker.
const NO_TOPIC: &[i32] = &[response::TOPIC_NOT_EXIST];
