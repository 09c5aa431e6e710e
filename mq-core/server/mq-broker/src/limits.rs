//! Limits that protect the broker from a single client. A client that reaches one gets a named error.

use std::time::Duration;

pub use mq_protocol::body::MAX_RECEIPTS;

/// Limit of connections. Further ones are closed at once. 15,000 clients are planned for.
pub const MAX_CONNECTIONS: usize = 20_000;
/// The share of the process's file descriptors for connections, in eighths. Queue files may take two more eighths, a
/// name server in the same process one. The log and the tables need the rest.
const CONNECTIONS_SHARE: u64 = 3;

/// Returns how many connections this process can hold.
pub(crate) fn max_connections() -> usize {
    mq_net::max_connections(MAX_CONNECTIONS, CONNECTIONS_SHARE)
}
/// Limit of requests of one connection that wait for the disk. At the limit its socket is not read until some are
/// done.
pub const MAX_WAITING_REQUESTS: usize = 4096;
/// Limit of one connection's bytes of responses that wait for the disk or were not read by the peer. At the limit its
/// socket is not read, requests already read wait, its held pulls and pops are not retried, and it gets no checks of
/// half messages.
pub const MAX_UNSENT_BYTES: usize = 4 << 20;
/// Limit of requests posted to a connection that its session has not processed yet. Further ones are rejected.
pub const MAX_POSTED_EVENTS: usize = 4096;
/// Limit of the broker's open requests to one client, and of one connection's requests that wait for another client's
/// response.
pub const MAX_OPEN_CLIENT_CALLS: usize = 4096;
/// Limit of outstanding checks of half messages on one connection. At the limit its checks wait and are not counted.
/// Checkback's client handles 256 at once and drops further ones, which would count as checks nevertheless.
pub const MAX_OUTSTANDING_CHECKS: usize = 200;
/// Limit of one connection's requests on the blocking pool. At the limit its socket is not read, and its held pulls and
/// pops are not retried.
pub const MAX_BLOCKING_PER_CONNECTION: usize = 32;
/// Limit of the body bytes of one connection's requests that are on the blocking pool or wait for another client's
/// response. At the limit its socket is not read until some are done.
pub const MAX_BACKGROUND_BYTES: usize = 4 << 20;
/// Limit of a list's entries that a connection keeps for reuse.
pub const MAX_REUSED_CAPACITY: usize = 16;
/// Limit of messages in one batch request, because their queue offsets are reserved together.
pub const MAX_BATCH_MESSAGES: usize = 4096;
/// Limit of messages in one pull response, whatever `maxTransferCountOnMessageInMemory` and `…InDisk` say.
pub const MAX_PULL_MESSAGES: usize = 1024;
/// Limit of bytes in one pull response after the first message, whatever `maxTransferBytesOnMessageInMemory` and
/// `…InDisk` say.
pub const MAX_PULL_BYTES: usize = 4 << 20;
/// Limit of bytes that one pop takes from all its queues after the first message.
pub const MAX_POP_BYTES: usize = 256 << 10;
/// Limit of the filter in a pull, because a held pull keeps it in memory.
pub const MAX_EXPRESSION_BYTES: usize = 16 << 10;
/// Limit of held pulls over all connections.
pub const MAX_HELD_PULLS: usize = 100_000;
/// Limit of held pulls of one connection, and of its held pops. A client with 1,000 topics of 8 queues has 8,000
/// pulls.
pub const MAX_HELD_PER_CONNECTION: usize = 16_384;
/// The longest hold. Clients time out after 30 s.
pub const MAX_HOLD: Duration = Duration::from_secs(20);
/// A session's share of the 128 operations that tokio allows a task before others run. So it has eight turns.
pub(crate) const TURN_BUDGET: usize = 16;
/// Timeout of the broker's requests to clients, as in Apache's broker.
pub const CLIENT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait of a pop or notification. Clients ask for 15 to 30 s.
pub const MAX_POLL: Duration = Duration::from_secs(60);
/// The longest invisible time, as in Apache's proxy. The log keeps messages in flight, so that without this limit one
/// pop could prevent all cleaning.
pub const MAX_INVISIBLE: Duration = Duration::from_secs(12 * 3600);
/// How long after its pop a consumer may still change a message's invisible time. Otherwise one consumer that renews
/// forever would prevent all cleaning.
pub const MAX_RENEWAL: Duration = Duration::from_secs(24 * 3600);
/// Limit of the lite topics of one parent. Each takes 200 to 700 bytes, and about 300 for each group that consumes it.
pub const MAX_LITE_TOPICS: usize = 500_000;
/// Limit of the subscriptions to the lite topics of one parent. Each takes about 200 bytes.
pub const MAX_LITE_SUBSCRIPTIONS: usize = 500_000;
/// How long a stop waits for pending responses.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
