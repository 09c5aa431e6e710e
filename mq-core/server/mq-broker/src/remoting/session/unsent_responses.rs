//! Responses that the peer has not received: some wait for the disk, the others for the socket. A response is counted
//! once its result is certain.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mq_net::{Encode, FrameWriter, WriteQueue};
use mq_protocol::command::Command;
use mq_protocol::ids::LogOffset;
use tokio::time::Instant;
use txn_coordinator::StoredHalf;

use crate::error::BrokerError;
use crate::limits;
use crate::remoting::metrics::{RpcMetricBatch, RpcMetricKey};
use crate::remoting::unsynced_responses::UnsyncedResponses;
use crate::service::{CommitResult, CommitWaitQueue, ReplicationOutcome, Service};
use crate::stats::BrokerMetricInstruments;

pub(super) struct UnsentResponses {
    /// The service decides there how long a response waits for the disk and the slaves.
    pub(super) commits: CommitWaitQueue<UnsyncedResponses>,
    buffer: SendBuffer,
    instruments: Arc<BrokerMetricInstruments>,
    /// The number of waiting requests when the instruments were last updated.
    reported: usize,
}

/// The responses that wait for the socket, and the size of those that are still to join them.
#[derive(Default)]
struct SendBuffer {
    output: WriteQueue,
    unsynced_requests: usize,
    unsynced_bytes: usize,
    /// The responses of this turn. `None`: metrics are switched off.
    counts: Option<RpcMetricBatch>,
}

impl SendBuffer {
    fn put_released(&mut self, mut responses: UnsyncedResponses, since: Instant, result: CommitResult) {
        self.unsynced_requests -= responses.requests;
        self.unsynced_bytes -= responses.encoded.len();
        match result {
            Ok(ReplicationOutcome::Complete) => {}
            Ok(ReplicationOutcome::Insufficient) => responses.recode_receipts(&BrokerError::under_replicated()),
            Err(error) => responses.reject(&error),
        }
        self.output.push_encoded(responses.encoded);
        if let Some(counts) = &mut self.counts {
            responses.calls.into_iter().for_each(|(call, times)| counts.count(call, since, times));
        }
    }
}

impl UnsentResponses {
    pub(super) fn new(service: &Service, instruments: Arc<BrokerMetricInstruments>, metered: bool) -> Self {
        let buffer = SendBuffer { counts: metered.then(RpcMetricBatch::default), ..SendBuffer::default() };
        Self { commits: CommitWaitQueue::new(service), buffer, instruments, reported: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.wait_for_disk() && !self.wait_for_peer()
    }

    pub(super) fn wait_for_disk(&self) -> bool {
        !self.commits.is_empty()
    }

    pub(super) fn wait_for_peer(&self) -> bool {
        !self.buffer.output.is_empty()
    }

    /// Returns how many bytes the peer has not received.
    pub(super) fn unsent(&self) -> usize {
        self.buffer.output.bytes()
    }

    /// Returns true if there is room for more bytes.
    pub(super) fn have_room(&self) -> bool {
        self.buffer.unsynced_bytes + self.unsent() < limits::MAX_UNSENT_BYTES
    }

    /// Returns true if there is room for the response to one more request.
    pub(super) fn have_request_room(&self) -> bool {
        self.buffer.unsynced_requests < limits::MAX_WAITING_REQUESTS && self.have_room()
    }

    /// Counts a request that arrived at `since` as completed now. `None`: it is counted already.
    pub(super) fn count(&mut self, call: Option<RpcMetricKey>, since: Instant) {
        if let (Some(counts), Some(call)) = (&mut self.buffer.counts, call) {
            counts.count(call, since, 1);
        }
    }

    pub(super) fn put(&mut self, response: &impl Encode) {
        self.buffer.output.push(response);
    }

    /// Adds a response whose body is not copied.
    pub(super) fn put_slices(&mut self, head: &Command, slices: Vec<Bytes>, bytes: usize) {
        self.buffer.output.push_slices(head, slices, bytes);
    }

    /// Keeps the response, if any, until the log is committed up to `at`, and counts it then.
    pub(super) fn put_after_commit(
        &mut self,
        at: LogOffset,
        now: Instant,
        call: Option<RpcMetricKey>,
        response: Option<&dyn Encode>,
        half: Option<StoredHalf>,
    ) {
        self.buffer.unsynced_bytes += self.commits.push(at, now, half).push(call, response);
        self.buffer.unsynced_requests += 1;
    }

    /// Moves the responses whose wait has ended to the output.
    pub(super) fn release(&mut self) {
        self.commits.release(|responses, since, result| self.buffer.put_released(responses, since, result));
    }

    /// Rejects the requests that have waited too long for slaves.
    pub(super) fn expire(&mut self) {
        self.commits.expire(|responses, since, result| self.buffer.put_released(responses, since, result));
    }

    /// Updates the instruments once a turn, with one reading of the clock.
    pub(super) fn update_instruments(&mut self) {
        if let Some(counts) = &mut self.buffer.counts {
            counts.flush(&self.instruments.rpc);
        }
        let waiting = self.buffer.unsynced_requests;
        if waiting != self.reported {
            self.instruments.waiting_changed(self.reported, waiting);
            self.reported = waiting;
        }
    }

    /// Writes until everything is written or the socket is full.
    pub(super) fn write_to(&mut self, writer: &FrameWriter) -> io::Result<()> {
        writer.write_ready(&mut self.buffer.output)
    }
}

impl Drop for UnsentResponses {
    fn drop(&mut self) {
        self.instruments.waiting_changed(self.reported, 0);
    }
}
