//! What the replicas of a group say about themselves, and the comparison of their logs. It needs no controller.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::ByteString;
use mq_protocol::body;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::group::{LogChecksum, LogRange, QueueRange, Replica, ReplicaStatus};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};

use crate::{Admin, from_json};

/// A replica may have to read [`LogRange::MAX_BYTES`] from a busy disk.
const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(60);
/// A difference is narrowed down to a range of at most this length.
const MIN_RANGE_BYTES: u64 = 4096;

/// A range of the log in which replicas have different bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaLogMismatch {
    pub range: LogRange,
    /// Each replica's checksum of the range, in the order of the addresses.
    pub checksums: Vec<LogChecksum>,
}

/// A queue in which a replica would reuse the offsets of expired messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaQueueEndMismatch {
    pub topic: String,
    pub queue_id: QueueId,
    /// Each replica's next offset, in the order of the addresses.
    pub ends: Vec<QueueOffset>,
}

/// Returns the status that came from a replica's address, unless another replica has that address now.
pub fn verify_replica_status(replica: &Replica, status: ReplicaStatus) -> Result<ReplicaStatus, ClientError> {
    if status.token == replica.token {
        return Ok(status);
    }
    Err(ClientError::Invalid(format!(
        "another replica has its address {} now; start it again, or remove it with `mq admin cluster forget`",
        replica.addresses.clients
    )))
}

impl Admin {
    /// Returns the status of this replica. A response of another replica on its address is an error.
    pub async fn status_of(&self, replica: &Replica) -> Result<ReplicaStatus, ClientError> {
        verify_replica_status(replica, self.replica_status(&replica.addresses.clients).await?)
    }

    /// Returns the role and the log's marks of the replica at this address.
    pub async fn replica_status(&self, address: &str) -> Result<ReplicaStatus, ClientError> {
        self.read_at(address, request::GET_REPLICA_STATUS).await
    }

    /// Asks these replicas for their status at the same time. The responses have the order of the addresses.
    pub async fn replica_statuses(&self, addresses: &[String]) -> Vec<Result<ReplicaStatus, ClientError>> {
        self.query_each(addresses, |admin, address| async move { admin.replica_status(&address).await }).await
    }

    /// Compares a committed range of the log at these replicas, and returns the first difference.
    pub async fn compare_logs(
        &self,
        addresses: &[String],
        range: LogRange,
    ) -> Result<Option<ReplicaLogMismatch>, ClientError> {
        let mut from = range.from;
        while from < range.to {
            let to = range.to.min(LogOffset(from.0 + LogRange::MAX_BYTES));
            if let Some(difference) = self.difference_in(addresses, LogRange { from, to }).await? {
                return self.narrow(addresses, difference).await.map(Some);
            }
            from = to;
        }
        Ok(None)
    }

    /// Returns the first queue that ends at one of these replicas before it starts at another. Equal logs do not rule
    /// that out. A replica that is still catching up may be reported too.
    pub async fn compare_queues(&self, addresses: &[String]) -> Result<Option<ReplicaQueueEndMismatch>, ClientError> {
        let responses = self.query_each(addresses, |admin, address| admin.queue_ranges(address.into())).await;
        let mut queues = BTreeMap::new();
        for (replica, ranges) in responses.into_iter().enumerate() {
            for QueueRange { topic, queue_id, start, end } in ranges? {
                let unknown = || (QueueOffset::ZERO, vec![QueueOffset::ZERO; addresses.len()]);
                let (highest_start, ends) = queues.entry((topic, queue_id)).or_insert_with(unknown);
                *highest_start = start.max(*highest_start);
                ends[replica] = end;
            }
        }
        let differing = queues.into_iter().find(|(_, (start, ends))| ends.iter().any(|end| end < start));
        Ok(differing.map(|((topic, queue_id), (_, ends))| ReplicaQueueEndMismatch { topic, queue_id, ends }))
    }

    async fn queue_ranges(self, address: ByteString) -> Result<Vec<QueueRange>, ClientError> {
        let mut ranges: Vec<QueueRange> = Vec::new();
        loop {
            let after = ranges.last().map(|last| last.topic.clone()).unwrap_or_default();
            let command = Command::request(request::GET_QUEUE_RANGES).with_body(after.into_bytes());
            let response = self.0.call_broker(&address, command, CHECKSUM_TIMEOUT).await?;
            let page: Vec<QueueRange> = from_json(&address, request::GET_QUEUE_RANGES, &response)?;
            if page.is_empty() {
                return Ok(ranges);
            }
            ranges.extend(page);
        }
    }

    /// Halves the range of a difference until it is short, and keeps the first half that differs.
    async fn narrow(
        &self,
        addresses: &[String],
        mut found: ReplicaLogMismatch,
    ) -> Result<ReplicaLogMismatch, ClientError> {
        while found.range.to.0 - found.range.from.0 > MIN_RANGE_BYTES {
            let LogRange { from, to } = found.range;
            let middle = LogOffset(from.0.midpoint(to.0));
            let half = match self.difference_in(addresses, LogRange { from, to: middle }).await? {
                None => self.difference_in(addresses, LogRange { from: middle, to }).await?,
                first => first,
            };
            let Some(half) = half else { break };
            found = half;
        }
        Ok(found)
    }

    async fn difference_in(
        &self,
        addresses: &[String],
        range: LogRange,
    ) -> Result<Option<ReplicaLogMismatch>, ClientError> {
        let responses = self.query_each(addresses, |admin, address| admin.log_checksum(address.into(), range)).await;
        let checksums: Vec<LogChecksum> = responses.into_iter().collect::<Result<_, _>>()?;
        let differs = checksums.windows(2).any(|pair| pair[0] != pair[1]);
        Ok(differs.then_some(ReplicaLogMismatch { range, checksums }))
    }

    async fn log_checksum(self, address: ByteString, range: LogRange) -> Result<LogChecksum, ClientError> {
        let command = Command::request(request::GET_LOG_CHECKSUM).with_body(body::to_json(&range));
        let response = self.0.call_broker(&address, command, CHECKSUM_TIMEOUT).await?;
        from_json(&address, request::GET_LOG_CHECKSUM, &response)
    }

    async fn query_each<Fut>(&self, addresses: &[String], query: impl Fn(Self, String) -> Fut) -> Vec<Fut::Output>
    where
        Fut: Future<Output: Send> + Send + 'static,
    {
        let tasks: Vec<_> =
            addresses.iter().map(|address| tokio::spawn(query(self.clone(), address.clone()))).collect();
        let mut responses = Vec::new();
        for task in tasks {
            responses.push(task.await.expect("the task neither panics nor is aborted"));
        }
        responses
    }
}
