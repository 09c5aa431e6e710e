//! The broker's operations, whatever the protocol. Each one admits its caller, acts, and returns a [`PendingResult`]
//! that completes once it is durable and replicated.
//!
//! Nothing here knows a frame, a request code or a status code. `operation.rs` has what each operation requires.

mod access;
mod append;
mod assignment;
mod barrier;
pub(crate) mod catalog;
mod cluster;
mod commit;
mod completion;
mod delivery_states;
mod front_end;
mod hold;
mod lite;
mod membership;
mod offsets;
mod operation;
mod operators;
mod pop;
mod pop_scan;
mod pull;
mod pull_rules;
mod queries;
mod read_rules;
mod recall;
mod receipts;
mod receive;
mod reply;
mod resend;
mod routes;
mod scheduled_pop;
mod scheduled_receipts;
mod scheduled_state;
mod send;
mod send_back;
mod send_rules;
mod settle;
mod throttle;
mod transaction;

use std::net::SocketAddr;
use std::sync::Arc;

pub use self::append::SendReceipt;
pub(crate) use self::append::{AppendBatch, AppendResult};
pub(crate) use self::commit::{CommitResult, CommitWaitQueue, ReplicationOutcome};
pub use self::completion::PendingResult;
pub(crate) use self::completion::{AsyncTask, BlockingJob, Completion, CompletionResult};
pub use self::front_end::CallLabels;
pub use self::membership::HeartbeatRequest;
pub use self::offsets::OffsetCommitAckMode;
pub use self::operation::Operation;
pub(crate) use self::operators::read_closed_log;
pub use self::operators::{
    BrokerSettingsSnapshot, ManualLogCleanupReport, TablePage, check_group_request, check_topic_request,
};
pub(crate) use self::pop::PopMode;
pub use self::pop::ReceiveRequest;
pub(crate) use self::pop_scan::{PopResult, PopStatus};
pub(crate) use self::pull::{PullFilterRequest, PullOutcome, PullRequest, PullResult};
pub use self::read_rules::check_filter_size;
pub use self::recall::RecallRequest;
pub use self::receipts::PopReceipt;
pub use self::receive::{ReceivedBatch, ReceivedMessage};
pub use self::routes::{MasterQueues, Route};
pub use self::send::{SendProperties, SendRequest};
pub(crate) use self::send_back::{NextAttempt, SendBackRequest};
pub use self::settle::{SettleResult, Settlement, VisibilityChange};
pub(crate) use self::transaction::VerdictBatch;
pub use self::transaction::VerdictRequest;
use crate::broker::{Broker, Target};
use crate::peers::connection::{ClientProtocol, Connection, ConnectionId};

/// The only way for a client's request to reach the broker. It is cheap to clone.
///
/// A service belongs to one opening of the store, and rejects everything once that store is closed. So a front end gets
/// it from a [`ServicePermit`](crate::ServicePermit), and gets a new one after that permit is revoked.
#[derive(Clone)]
pub struct Service {
    broker: Arc<Broker>,
    /// True if changes of topics and groups go to the catalog. Only `cluster_wide` sets it.
    writes_catalog: bool,
}

impl Service {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self { broker, writes_catalog: false }
    }

    /// Returns the connection by which operations know a client at this address. End it with [`Service::disconnect`].
    #[must_use]
    pub fn connect(&self, address: SocketAddr) -> Connection {
        Connection::new(ConnectionId::next(), address)
    }

    /// Like [`Service::connect`], for a client of any protocol.
    #[must_use]
    pub fn connect_with(&self, address: SocketAddr, protocol: ClientProtocol) -> Connection {
        Connection::with_protocol(ConnectionId::next(), address, protocol)
    }

    /// Repeats the checkbacks of this client's producer groups that found no reachable producer. Call it when the
    /// client can receive checkbacks again.
    pub fn repeat_missed_checks(&self, connection: &Connection) {
        self.broker.peers.clients.producer_reachable(connection.id());
    }

    /// Closes a connection, drops its held requests, and takes its client out of its groups.
    pub fn disconnect(&self, connection: &Connection) {
        connection.close();
        self.broker.peers.disconnected(&self.broker.metadata.groups, connection);
    }

    /// Runs an operation that touches no single topic or group. The others name theirs in [`Service::begin`].
    fn run<T: Send + 'static>(
        &self,
        from: &Connection,
        operation: Operation,
        act: impl FnOnce(&Arc<Broker>) -> CompletionResult<T>,
    ) -> PendingResult<'_, T> {
        self.begin(from, operation, [Target::Cluster]).run(act)
    }

    /// Like [`Service::run`], for an action that may wait for the disk.
    fn run_blocking<T: Send + 'static>(
        &self,
        from: &Connection,
        operation: Operation,
        act: impl FnOnce(&Arc<Broker>) -> CompletionResult<T> + Send + 'static,
    ) -> PendingResult<'_, T> {
        self.begin(from, operation, [Target::Cluster]).run_blocking(act)
    }
}
