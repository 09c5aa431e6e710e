//! The clients of a soak: a producer and a reader for each replica. They never query a route, so they go through
//! slaves that forward, and they keep calling a master that has been replaced. They record the responses, and check nothing.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mq_client::SecurityOptions;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetMaxOffset, OffsetResponse, PullMessage, SendMessageResponse};
use mq_protocol::ids::QueueId;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record::decode_all;
use mq_test_support::BlockingFrameClient;
use parking_lot::Mutex;

use super::timeline::{QueueObservation, TimedQueueObservation};
use crate::crash::history::{ClientHistory, HalfReceipt};
use crate::crash::plan::{MessageId, MessageKind, QUEUES, SeededMessageGenerator, TOPIC};
use crate::crash::requests::{check_response, end_request, heartbeat, send_request, verdict};
use crate::group::connect;

/// A producer waits longer than a broker does for a master or for its slaves.
const SEND_TIMEOUT: Duration = Duration::from_secs(4);
/// A reader times out soon, so that a paused master wakes up to a request that began after its successor's responses.
const READ_TIMEOUT: Duration = Duration::from_millis(700);
/// The pause between two rounds keeps the load small enough for debug builds.
const PAUSE: Duration = Duration::from_millis(40);
/// A half message that nobody decides is parked after this many checks. The others must outlast any fault.
const CHECKS_UNTIL_PARKED: u32 = 2;

/// What all clients share.
pub(super) struct SharedSoakClientState {
    plan: SeededMessageGenerator,
    pub(super) user: SecurityOptions,
    started: Instant,
    next_producer: AtomicU16,
    /// The sends that each replica has acknowledged.
    acknowledged: Vec<AtomicU64>,
    pub(super) is_sending: AtomicBool,
    /// Producers respond to checks until this is false.
    pub(super) is_running: AtomicBool,
    pub(super) record: Mutex<SoakHistory>,
}

#[derive(Default)]
pub(super) struct SoakHistory {
    pub(super) history: ClientHistory,
    pub(super) events: Vec<TimedQueueObservation>,
    /// When each commit was acknowledged. Its offset is not known before the end.
    pub(super) commits: Vec<(MessageId, Duration)>,
}

impl SharedSoakClientState {
    pub(super) fn new(plan: SeededMessageGenerator, replicas: usize, user: SecurityOptions) -> Self {
        Self {
            plan,
            user,
            started: Instant::now(),
            next_producer: AtomicU16::new(0),
            acknowledged: (0..replicas).map(|_| AtomicU64::new(0)).collect(),
            is_sending: AtomicBool::new(true),
            is_running: AtomicBool::new(true),
            record: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    pub(super) fn produce(&self, replica: usize, address: SocketAddr) {
        self.keep_connected(address, |peer| {
            let mut producer =
                Producer { load: self, replica, peer, next: self.new_producer(), pending: HashMap::new() };
            producer.run()
        });
    }

    pub(super) fn read(&self, address: SocketAddr) {
        let mut next = [0; QUEUES as usize];
        self.keep_connected(address, |mut peer| {
            while self.is_running.load(Ordering::Relaxed) {
                for queue in 0..QUEUES {
                    self.query_max_offset(&mut peer, queue)?;
                    self.pull(&mut peer, queue, &mut next[queue as usize])?;
                }
                std::thread::sleep(2 * PAUSE);
            }
            Ok(())
        });
    }

    fn keep_connected(&self, address: SocketAddr, mut work: impl FnMut(BlockingFrameClient) -> io::Result<()>) {
        while self.is_running.load(Ordering::Relaxed) {
            if let Err(error) = connect(&self.user, address).and_then(&mut work)
                && error.kind() == io::ErrorKind::InvalidData
            {
                self.record.lock().history.unexpected.push(format!("{address}: {error}"));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// A send that failed may still be stored later, so its producer's sequence continues under a new number.
    fn new_producer(&self) -> MessageId {
        MessageId { producer: self.next_producer.fetch_add(1, Ordering::Relaxed), sequence: 0 }
    }

    fn note(&self, queue: u32, began: Duration, observation: QueueObservation) {
        let event = TimedQueueObservation { queue, began, ended: self.now(), observation };
        self.record.lock().events.push(event);
    }

    fn query_max_offset(&self, peer: &mut BlockingFrameClient, queue: u32) -> io::Result<()> {
        let header = GetMaxOffset { topic: TOPIC.into(), queue_id: QueueId(queue), committed: None, bname: None };
        let began = self.now();
        let response = peer.call(Command::request_with(request::GET_MAX_OFFSET, &header), READ_TIMEOUT)?;
        if response.code == response::SUCCESS {
            self.note(
                queue,
                began,
                QueueObservation::Ends(response.header::<OffsetResponse>().map_err(invalid)?.offset.0),
            );
        }
        Ok(())
    }

    /// A pull that finds nothing claims nothing. A pull that sends the reader back to an earlier offset is a violation.
    fn pull(&self, peer: &mut BlockingFrameClient, queue: u32, next: &mut u64) -> io::Result<()> {
        let header = PullMessage::new("soak-readers".into(), TOPIC.into(), QueueId(queue), *next as i64);
        let began = self.now();
        let response = peer.call(Command::request_with(request::PULL_MESSAGE, &header), READ_TIMEOUT)?;
        match response.code {
            response::SUCCESS => {}
            response::PULL_OFFSET_MOVED => {
                return Err(invalid(format!("queue {queue} does not reach {next} any more")));
            }
            _ => return Ok(()),
        }
        let mut history = ClientHistory::default();
        for record in decode_all(&response.body).map_err(invalid)? {
            let body = &record.message.body;
            let id = SeededMessageGenerator::id_of(body)
                .filter(|id| self.plan.is_intact(*id, body) && record.queue_offset.0 == *next);
            history.read.insert((queue, *next), id.ok_or_else(|| invalid(format!("{record:?} is at {queue}/{next}")))?);
            self.note(queue, began, QueueObservation::Exists(*next));
            *next += 1;
        }
        self.record.lock().history.merge(history);
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum PendingRequest {
    Send { id: MessageId, began: Duration },
    End(MessageId),
}

/// A producer on one connection.
struct Producer<'l> {
    load: &'l SharedSoakClientState,
    replica: usize,
    peer: BlockingFrameClient,
    next: MessageId,
    pending: HashMap<i32, PendingRequest>,
}

impl Producer<'_> {
    fn run(&mut self) -> io::Result<()> {
        if self.peer.call(heartbeat(self.next.producer), SEND_TIMEOUT)?.code != response::SUCCESS {
            return Ok(());
        }
        while self.load.is_running.load(Ordering::Relaxed) {
            if self.load.is_sending.load(Ordering::Relaxed) {
                (0..QUEUES).for_each(|_| self.send());
            }
            self.peer.flush()?;
            while let Some(frame) = self.peer.receive(if self.pending.is_empty() { PAUSE } else { SEND_TIMEOUT })? {
                self.on_frame(&frame)?;
                self.peer.flush()?;
            }
            if !self.pending.is_empty() {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }

    fn send(&mut self) {
        let id = self.next;
        self.next.sequence += 1;
        self.load.record.lock().history.attempted.insert(id);
        let max_checks = (self.load.plan.kind(id) == MessageKind::NeverDecided).then_some(CHECKS_UNTIL_PARKED);
        let opaque = self.peer.write(send_request(self.load.plan, id, max_checks));
        self.pending.insert(opaque, PendingRequest::Send { id, began: self.load.now() });
    }

    fn on_frame(&mut self, frame: &Command) -> io::Result<()> {
        if !frame.is_response() {
            self.load.record.lock().history.checks += 1;
            let response = check_response(self.load.plan, frame);
            self.peer.write(response.ok_or_else(|| invalid(format!("a check that nobody can read: {frame:?}")))?);
            return Ok(());
        }
        match self
            .pending
            .remove(&frame.opaque)
            .ok_or_else(|| invalid(format!("a response without a request: {frame:?}")))?
        {
            _ if frame.code != response::SUCCESS => {
                *self.load.record.lock().history.rejected.entry(frame.code).or_default() += 1;
                self.next = self.load.new_producer();
            }
            PendingRequest::Send { id, began } => self.on_stored(id, began, &frame.header().map_err(invalid)?)?,
            PendingRequest::End(id) => {
                let is_commit = self.load.plan.kind(id).is_visible();
                let mut record = self.load.record.lock();
                record.history.ended.insert(id, is_commit);
                record.commits.extend(is_commit.then(|| (id, self.load.now())));
            }
        }
        Ok(())
    }

    fn on_stored(&mut self, id: MessageId, began: Duration, response: &SendMessageResponse) -> io::Result<()> {
        self.load.acknowledged[self.replica].fetch_add(1, Ordering::Relaxed);
        let kind = self.load.plan.kind(id);
        if !kind.is_half() {
            self.load.note(response.queue_id.0, began, QueueObservation::Stored(response.queue_offset.0));
            self.load.record.lock().history.stored.insert(id, (response.queue_id.0, response.queue_offset.0));
            return Ok(());
        }
        let (_, log_offset) =
            parse_offset_id(&response.msg_id).ok_or_else(|| invalid("a half message has no offset id"))?;
        let receipt = HalfReceipt { half_offset: response.queue_offset, log_offset };
        self.load.record.lock().history.half_messages.insert(id, receipt);
        if kind.ends_at_once() {
            let opaque = self.peer.write(end_request(id, receipt, verdict(kind), false));
            self.pending.insert(opaque, PendingRequest::End(id));
        }
        Ok(())
    }
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}
