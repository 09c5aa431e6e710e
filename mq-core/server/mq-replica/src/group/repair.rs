//! Fetches the damaged ranges of a replica's log from the other replicas of its group, while its own store is closed.
//!
//! It trusts no replica and compares no epochs: [`LogRepairSession::repair`] takes only bytes that match the log's own
//! checksums.

use std::fmt;
use std::io;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use mq_net::{Connector, RpcClient};
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{LogRange, ReplicaGroupReports};
use mq_protocol::ids::{LogOffset, ReplicaId};
use mq_store::{DiskError, LogRepairSession};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::StoreIdentity;
use super::controller::{call_once, connect};

/// No request begins after this time. After a power failure the other replicas may need most of it to start.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// A replica reads a range from a disk that may be busy.
const RANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before replicas that did not respond are asked again.
const REPAIR_RETRY_DELAY: Duration = Duration::from_millis(500);

/// What one replica has contributed to a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRepairContribution {
    pub replica: ReplicaId,
    pub address: String,
    pub ranges: usize,
    /// From the start of the first range to the end of the last one.
    pub within: Range<LogOffset>,
}

impl fmt::Display for ReplicaRepairContribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replica, address, ranges, within: Range { start, end } } = self;
        let noun = if *ranges == 1 { "range was" } else { "ranges were" };
        write!(f, "{ranges} {noun} fetched from replica {replica} at {address}, within log offsets {start}..{end}")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LogRepairError {
    #[error("the repaired bytes cannot be written: {0}")]
    Disk(#[from] DiskError),
    #[error("the repair cannot begin: {0}")]
    Runtime(#[from] io::Error),
    #[error("the repair was interrupted, because the process stops")]
    Stopped,
    #[error("the log stays damaged in {ranges} of its ranges ({}); try again while the other replicas run", tried.join("; "))]
    Incomplete {
        ranges: usize,
        tried: Vec<String>,
        /// False if a replica or the controller has not responded, so the ranges may still exist.
        all_responded: bool,
        repaired: Vec<ReplicaRepairContribution>,
    },
}

/// Repairs all ranges of `log`, and returns once they are on disk. After an error, the ranges that were repaired stay
/// so. It blocks its thread.
///
/// It tries `node_connector` for a replica before `connector`. During a migration `connector` uses plain text, while
/// some replicas already give their log only to nodes.
pub fn fetch_damaged(
    mut log: LogRepairSession,
    identity: &StoreIdentity,
    connector: &Connector,
    node_connector: Option<&Connector>,
    name_servers: &[String],
    stop: &CancellationToken,
) -> Result<Vec<ReplicaRepairContribution>, LogRepairError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let repair = LogRepair {
        log: &mut log,
        connector,
        node_connector,
        deadline: Instant::now() + REPAIR_TIMEOUT,
        repaired: Vec::new(),
    };
    let outcome = runtime.block_on(stop.run_until_cancelled(repair.run(identity, name_servers)));
    // A lookup of a host name may still run.
    runtime.shutdown_background();
    outcome.unwrap_or(Err(LogRepairError::Stopped))
}

struct LogRepair<'l> {
    log: &'l mut LogRepairSession,
    connector: &'l Connector,
    node_connector: Option<&'l Connector>,
    deadline: Instant,
    repaired: Vec<ReplicaRepairContribution>,
}

/// Why a replica has not given a range.
#[derive(Debug, thiserror::Error)]
enum RangeFetchError {
    /// The replica may respond later.
    #[error("{0}")]
    NoResponse(#[from] io::Error),
    #[error("{0}")]
    Rejected(String),
    #[error("its bytes at log offset {0} do not match the checksum of the damaged replica")]
    OtherBytes(LogOffset),
}

impl LogRepair<'_> {
    /// Asks the replicas in turn until nothing is damaged, all have responded, or the time is over.
    async fn run(
        mut self,
        identity: &StoreIdentity,
        name_servers: &[String],
    ) -> Result<Vec<ReplicaRepairContribution>, LogRepairError> {
        let mut reported = Vec::new();
        while self.log.remaining() > 0 {
            let (mut tried, mut may_change) = (Vec::new(), false);
            match other_replicas(identity, self.connector, name_servers).await {
                Err(reason) => (tried, may_change) = (vec![reason], true),
                Ok(others) if others.is_empty() => tried.push(format!("{} has no other replica", identity.group)),
                Ok(others) => {
                    for (id, address) in others {
                        let Some(failure) = self.fetch_from(id, &address).await? else { continue };
                        may_change |= matches!(failure, RangeFetchError::NoResponse(_));
                        tried.push(format!("replica {id} at {address}: {failure}"));
                    }
                }
            }
            let ranges = self.log.remaining();
            if ranges == 0 {
                break;
            }
            if !may_change || Instant::now() + REPAIR_RETRY_DELAY >= self.deadline {
                tried.extend(tried.is_empty().then(|| "one repair has a limit of time and of ranges".to_owned()));
                return Err(LogRepairError::Incomplete {
                    ranges,
                    tried,
                    all_responded: !may_change,
                    repaired: self.repaired,
                });
            }
            if tried != reported {
                warn!(
                    ranges,
                    limit_seconds = REPAIR_TIMEOUT.as_secs(),
                    "the repair of the log waits: {}",
                    tried.join("; ")
                );
                reported = tried;
            }
            sleep(REPAIR_RETRY_DELAY).await;
        }
        Ok(self.repaired)
    }

    /// Asks one replica for each damaged range, and syncs what it gives. Returns why it has not given all of them.
    async fn fetch_from(&mut self, replica: ReplicaId, address: &str) -> Result<Option<RangeFetchError>, DiskError> {
        let (mut client, mut last_failure, mut fetched) = (None, None, Vec::new());
        for range in self.log.ranges() {
            if Instant::now() >= self.deadline {
                break;
            }
            match fetch(&mut client, self.connector, self.node_connector, address, &range).await {
                Ok(bytes) if self.log.repair(range.start, &bytes)? => fetched.push(range),
                Ok(_) => last_failure = Some(RangeFetchError::OtherBytes(range.start)),
                Err(failure @ RangeFetchError::NoResponse(_)) => {
                    last_failure = Some(failure);
                    break;
                }
                Err(failure) => last_failure = Some(failure),
            }
        }
        self.log.sync()?;
        if let Some((first, last)) = fetched.first().zip(fetched.last()) {
            let within = first.start..last.end;
            let repaired =
                ReplicaRepairContribution { replica, address: address.to_owned(), ranges: fetched.len(), within };
            info!("{repaired}");
            self.repaired.push(repaired);
        }
        Ok(last_failure)
    }
}

/// Asks a replica for one range. It connects first if there is no `client` yet.
async fn fetch(
    client: &mut Option<RpcClient>,
    connector: &Connector,
    node_connector: Option<&Connector>,
    address: &str,
    range: &Range<LogOffset>,
) -> Result<Bytes, RangeFetchError> {
    if client.is_none()
        && let Some(node_connector) = node_connector
    {
        *client = connect(node_connector, address, RANGE_TIMEOUT).await.ok();
    }
    let client = match client {
        Some(client) => client,
        None => client.insert(connect(connector, address, RANGE_TIMEOUT).await?),
    };
    let range = LogRange { from: range.start, to: range.end };
    let request = Command::request(request::GET_LOG_BYTES).with_body(to_json(&range));
    let response = client.exchange(request).await.map_err(io::Error::from)?;
    let remark = response.remark.unwrap_or_default().to_string();
    match response.code {
        response::SUCCESS => Ok(response.body),
        response::SERVICE_NOT_AVAILABLE | response::SYSTEM_BUSY => Err(io::Error::other(remark).into()),
        _ => Err(RangeFetchError::Rejected(remark)),
    }
}

/// Returns the id and the address of each other replica, as the controller's leader knows them.
async fn other_replicas(
    identity: &StoreIdentity,
    connector: &Connector,
    name_servers: &[String],
) -> Result<Vec<(ReplicaId, String)>, String> {
    let request = Command::request(request::GET_GROUPS);
    let mut errors = Vec::new();
    for name_server in name_servers {
        match call_once::<ReplicaGroupReports>(connector, name_server, request.clone()).await {
            Ok(mut groups) => {
                let replicas = groups.remove(&identity.group).unwrap_or_default().state.replicas;
                let others = replicas.into_iter().filter(|(_, replica)| replica.token != identity.token);
                return Ok(others.map(|(id, replica)| (id, replica.addresses.for_replicas())).collect());
            }
            Err(error) => errors.push(format!("{name_server}: {error}")),
        }
    }
    Err(format!("no name server leads the controller, so the other replicas are unknown: {}", errors.join(", ")))
}
