//! The clients of a crash test: producers that keep requests in flight and respond to checks, and a reader. Each stops
//! when its connection breaks and returns its history.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_protocol::body::{self, ConsumeType, ConsumerData, HeartbeatData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetMaxOffset, OffsetResponse, PullMessage, SendMessageResponse};
use mq_protocol::ids::QueueId;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record::{StoredMessage, decode_all};
use mq_test_support::BlockingFrameClient;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::evidence::{ObservedMessage, ObservedTopicContents};
use super::history::{ClientHistory, HalfReceipt, QueuePosition};
use super::plan::{MessageId, QUEUES, SeededMessageGenerator, TOPIC};
use super::requests::{check_response, end_request, heartbeat, send_request, verdict};

const READER_GROUP: &str = "crash-reader";
/// A longer wait means that the broker hangs, not that the disk is slow.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_ROUND: u32 = 16;
/// The largest pause between two rounds.
const MAX_PAUSE_MICROS: u64 = 3000;

enum PendingRequest {
    Message(MessageId),
    End(MessageId, HalfReceipt),
}

/// A producer that survives all crashes. It never reuses a number.
pub struct Producer {
    plan: SeededMessageGenerator,
    number: u16,
    next: u32,
    rng: SmallRng,
    /// Verdicts to send again on the next connection.
    verdicts_to_resend: Vec<(MessageId, HalfReceipt)>,
}

impl Producer {
    #[must_use]
    pub fn new(plan: SeededMessageGenerator, number: u16) -> Self {
        let rng = SmallRng::seed_from_u64(plan.seed.wrapping_add(u64::from(number)));
        Self { plan, number, next: 0, rng, verdicts_to_resend: Vec::new() }
    }

    /// Sends until `stop` is set or the connection breaks. Responds to checks until `disconnect` is set, too.
    pub fn run(&mut self, broker: SocketAddr, stop: &AtomicBool, disconnect: &AtomicBool) -> ClientHistory {
        let mut session =
            ProducerSession { producer: self, history: ClientHistory::default(), pending: HashMap::new() };
        let end = BlockingFrameClient::connect(broker).and_then(|mut peer| session.work(&mut peer, stop, disconnect));
        let mut history = session.history;
        let open = session.pending.into_values().filter_map(|pending| match pending {
            PendingRequest::End(id, receipt) => Some((id, receipt)),
            PendingRequest::Message(_) => None,
        });
        self.verdicts_to_resend = open.collect();
        history.unacknowledged.extend(self.verdicts_to_resend.iter().copied());
        if let Err(error) = end
            && matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::InvalidData)
        {
            history.unexpected.push(format!("producer {}: {error}", self.number));
        }
        history
    }
}

struct ProducerSession<'p> {
    producer: &'p mut Producer,
    history: ClientHistory,
    pending: HashMap<i32, PendingRequest>,
}

impl ProducerSession<'_> {
    fn work(&mut self, peer: &mut BlockingFrameClient, stop: &AtomicBool, disconnect: &AtomicBool) -> io::Result<()> {
        peer.call(heartbeat(self.producer.number), RESPONSE_TIMEOUT)?;
        for (id, receipt) in std::mem::take(&mut self.producer.verdicts_to_resend) {
            self.end(peer, id, receipt);
        }
        self.settle(peer)?;
        while !stop.load(Ordering::Relaxed) {
            for _ in 0..self.producer.rng.random_range(1..=MAX_ROUND) {
                self.send_next(peer);
            }
            self.settle(peer)?;
            let pause = Duration::from_micros(self.producer.rng.random_range(1..MAX_PAUSE_MICROS));
            self.respond_to_checks(peer, pause)?;
        }
        while !disconnect.load(Ordering::Relaxed) {
            self.respond_to_checks(peer, Duration::from_millis(20))?;
        }
        Ok(())
    }

    fn send_next(&mut self, peer: &mut BlockingFrameClient) {
        let id = MessageId { producer: self.producer.number, sequence: self.producer.next };
        self.producer.next += 1;
        self.history.attempted.insert(id);
        let opaque = peer.write(send_request(self.producer.plan, id, None));
        self.pending.insert(opaque, PendingRequest::Message(id));
    }

    fn end(&mut self, peer: &mut BlockingFrameClient, id: MessageId, receipt: HalfReceipt) {
        let opaque = peer.write(end_request(id, receipt, verdict(self.producer.plan.kind(id)), false));
        self.pending.insert(opaque, PendingRequest::End(id, receipt));
    }

    /// Waits until every request has its response.
    fn settle(&mut self, peer: &mut BlockingFrameClient) -> io::Result<()> {
        peer.flush()?;
        while !self.pending.is_empty() {
            let frame = peer.receive(RESPONSE_TIMEOUT)?;
            let hang = || io::Error::new(io::ErrorKind::TimedOut, format!("no response in {RESPONSE_TIMEOUT:?}"));
            self.on_frame(peer, &frame.ok_or_else(hang)?);
            peer.flush()?;
        }
        Ok(())
    }

    /// Responds to the broker's checks for a while.
    fn respond_to_checks(&mut self, peer: &mut BlockingFrameClient, timeout: Duration) -> io::Result<()> {
        while let Some(frame) = peer.receive(timeout)? {
            self.on_frame(peer, &frame);
            self.settle(peer)?;
        }
        Ok(())
    }

    fn on_frame(&mut self, peer: &mut BlockingFrameClient, frame: &Command) {
        if !frame.is_response() {
            if frame.code == request::CHECK_TRANSACTION_STATE {
                self.check(peer, frame);
            }
            return;
        }
        let Some(pending) = self.pending.remove(&frame.opaque) else {
            self.history.unexpected.push(format!("a response without a request: {frame:?}"));
            return;
        };
        if frame.code != response::SUCCESS {
            *self.history.rejected.entry(frame.code).or_default() += 1;
            return;
        }
        match pending {
            PendingRequest::Message(id) => self.on_stored(peer, id, frame),
            PendingRequest::End(id, _) => {
                self.history.ended.insert(id, self.producer.plan.kind(id).is_visible());
            }
        }
    }

    fn on_stored(&mut self, peer: &mut BlockingFrameClient, id: MessageId, response: &Command) {
        let Ok(header) = response.header::<SendMessageResponse>() else {
            self.history.unexpected.push(format!("{id}: no receipt in {response:?}"));
            return;
        };
        let kind = self.producer.plan.kind(id);
        if !kind.is_half() {
            self.history.stored.insert(id, (header.queue_id.0, header.queue_offset.0));
            return;
        }
        let Some((_, log_offset)) = parse_offset_id(&header.msg_id) else {
            self.history.unexpected.push(format!("{id}: {:?} is no offset id", header.msg_id));
            return;
        };
        let receipt = HalfReceipt { half_offset: header.queue_offset, log_offset };
        self.history.half_messages.insert(id, receipt);
        if kind.ends_at_once() {
            self.end(peer, id, receipt);
        }
    }

    fn check(&mut self, peer: &mut BlockingFrameClient, check: &Command) {
        self.history.checks += 1;
        match check_response(self.producer.plan, check) {
            Some(response) => drop(peer.write(response)),
            None => self.history.unexpected.push(format!("a check that nobody can read: {check:?}")),
        }
    }
}

/// Reads the topic's queues from its last position.
pub struct TopicReader {
    plan: SeededMessageGenerator,
    next: [u64; QUEUES as usize],
}

impl TopicReader {
    #[must_use]
    pub fn new(plan: SeededMessageGenerator) -> Self {
        Self { plan, next: [0; QUEUES as usize] }
    }

    /// Reads behind the producers until `stop` or until the connection breaks.
    pub fn follow(&mut self, broker: SocketAddr, stop: &AtomicBool) -> ClientHistory {
        let mut history = ClientHistory::default();
        let end = BlockingFrameClient::connect(broker).and_then(register_reader).and_then(|mut peer| {
            while !stop.load(Ordering::Relaxed) {
                let seen = self.round(&mut peer)?;
                if seen.is_empty() {
                    std::thread::sleep(Duration::from_millis(2));
                }
                for (position, seen) in seen {
                    match seen.id {
                        Some(id) if seen.intact => drop(history.read.insert(position, id)),
                        _ => history.unexpected.push(format!("the reader got {seen:?} at {position:?}")),
                    }
                }
            }
            Ok(())
        });
        if let Err(error) = end
            && matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::InvalidData)
        {
            history.unexpected.push(format!("reader: {error}"));
        }
        history
    }

    /// Reads the whole topic and the end offset of each queue.
    pub fn read_all(plan: SeededMessageGenerator, peer: BlockingFrameClient) -> io::Result<ObservedTopicContents> {
        let mut peer = register_reader(peer)?;
        let mut view = ObservedTopicContents::default();
        for queue in 0..QUEUES {
            view.ends.insert(queue, max_offset(&mut peer, queue)?);
        }
        let mut reader = Self::new(plan);
        loop {
            let more = reader.round(&mut peer)?;
            if more.is_empty() {
                return Ok(view);
            }
            view.messages.extend(more);
        }
    }

    /// Pulls once from each queue.
    fn round(&mut self, peer: &mut BlockingFrameClient) -> io::Result<Vec<(QueuePosition, ObservedMessage)>> {
        let mut seen = Vec::new();
        for queue in 0..QUEUES {
            for record in pull(peer, queue, self.next[queue as usize])? {
                let body = &record.message.body;
                let id = SeededMessageGenerator::id_of(body);
                let intact = id.is_some_and(|id| self.plan.is_intact(id, body));
                seen.push(((queue, record.queue_offset.0), ObservedMessage { id, intact }));
                self.next[queue as usize] = record.queue_offset.0 + 1;
            }
        }
        Ok(seen)
    }
}

/// Registers the group by a heartbeat.
fn register_reader(mut peer: BlockingFrameClient) -> io::Result<BlockingFrameClient> {
    let consumer = ConsumerData {
        group_name: READER_GROUP.into(),
        consume_type: ConsumeType::ConsumeActively,
        subscription_data_set: vec![Subscription::tags(TOPIC, "*", 1)],
        ..ConsumerData::default()
    };
    let data = HeartbeatData {
        client_id: "127.0.0.1@reader".into(),
        consumer_data_set: vec![consumer],
        ..HeartbeatData::default()
    };
    peer.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data)), RESPONSE_TIMEOUT)?;
    Ok(peer)
}

fn pull(peer: &mut BlockingFrameClient, queue: u32, from: u64) -> io::Result<Vec<StoredMessage>> {
    let header = PullMessage::new(READER_GROUP.into(), TOPIC.into(), QueueId(queue), from as i64);
    let response = peer.call(Command::request_with(request::PULL_MESSAGE, &header), RESPONSE_TIMEOUT)?;
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    match response.code {
        response::SUCCESS => decode_all(&response.body).map_err(|error| invalid(format!("pull of {queue}: {error}"))),
        response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::TOPIC_NOT_EXIST => Ok(Vec::new()),
        // Messages that were read before have disappeared.
        response::PULL_OFFSET_MOVED => Err(invalid(format!("queue {queue} does not reach {from} any more"))),
        code => Err(io::Error::other(format!("pull of {queue} from {from}: code {code}, {:?}", response.remark))),
    }
}

fn max_offset(peer: &mut BlockingFrameClient, queue: u32) -> io::Result<u64> {
    let header = GetMaxOffset { topic: TOPIC.into(), queue_id: QueueId(queue), committed: None, bname: None };
    let response = peer.call(Command::request_with(request::GET_MAX_OFFSET, &header), RESPONSE_TIMEOUT)?;
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    response.header::<OffsetResponse>().map(|header| header.offset.0).map_err(invalid)
}
