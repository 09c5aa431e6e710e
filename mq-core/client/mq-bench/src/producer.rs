//! `send` and `txn`: a closed loop with a fixed number of requests in flight on each connection. The rate counts what the
//! broker acknowledged.

use std::rc::Rc;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, SendMessage};
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::sys_flag;
use rand::Rng as _;
use rand::rngs::SmallRng;

use crate::counters::LoadCounters;
use crate::frames::{BORN, FIRST_OPAQUE, KEY, RequestTemplate, ResponseFrame, batch_body};
use crate::options::{SendOptions, TxnOptions};
use crate::report::BenchmarkReport;
use crate::run::{BenchmarkRun, WorkerSet};
use crate::target::TargetTopic;
use crate::unix_ms;

const GROUP: &str = "mq-bench";

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProducerWorkload {
    pub(crate) size: usize,
    pub(crate) batch: u32,
    pub(crate) in_flight: u32,
    /// Sends half messages and ends them; the number is the part that is rolled back.
    pub(crate) transactions: Option<f64>,
    /// With more than one, each topic has one queue.
    pub(crate) topics: u32,
    pub(crate) random_bodies: bool,
}

/// One of the requests that a connection has in flight.
#[derive(Clone, Copy)]
struct InFlightSlot {
    began: Instant,
    /// The half message is accepted and its END_TRANSACTION is sent.
    is_ending: bool,
}

struct Producer {
    counters: Rc<LoadCounters>,
    work: ProducerWorkload,
    destination: TargetTopic,
    /// One for each queue.
    sends: Vec<RequestTemplate>,
    slots: Vec<InFlightSlot>,
    number: u64,
    random: SmallRng,
    rolled_back: f64,
    in_flight: usize,
    born_ms: i64,
    out: Vec<u8>,
    /// Reused to encode each END_TRANSACTION.
    verdict: BytesMut,
}

pub(crate) async fn send(options: &SendOptions) -> Result<BenchmarkReport> {
    let load = &options.load;
    let topics = options.topics;
    let work = ProducerWorkload {
        size: load.size,
        batch: options.batch,
        in_flight: load.in_flight,
        transactions: None,
        topics,
        random_bodies: options.random_bodies,
    };
    let run = BenchmarkRun::new("send", &options.target, &options.run_length).await?;
    produce_on_all(&run, work, load.connections, "send to acknowledged").await
}

pub(crate) async fn txn(options: &TxnOptions) -> Result<BenchmarkReport> {
    ensure!((0.0..=1.0).contains(&options.rollback), "--rollback is a part between 0 and 1");
    let load = &options.load;
    let transactions = Some(options.rollback);
    let work = ProducerWorkload {
        size: load.size,
        batch: 1,
        in_flight: load.in_flight,
        transactions,
        topics: 1,
        random_bodies: false,
    };
    let run = BenchmarkRun::new("txn", &options.target, &options.run_length).await?;
    produce_on_all(&run, work, load.connections, "half message to ended").await
}

async fn produce_on_all(
    run: &BenchmarkRun,
    work: ProducerWorkload,
    connections: usize,
    latency_of: &'static str,
) -> Result<BenchmarkReport> {
    ensure!(connections > 0, "at least one connection is needed");
    let mut workers = WorkerSet::new();
    run.counters.expect_connections(connections);
    for connection in 0..connections {
        workers.spawn_local(produce(run.destination.clone(), work, connection, run.counters.clone()).boxed_local());
    }
    let ProducerWorkload { size, batch, in_flight, .. } = work;
    let load = format!("{connections} connections x {in_flight} in flight, {size} bytes, {batch} a request");
    run.finish(workers, load, latency_of).await
}

/// Sends a new request for each response until the run is finished.
pub(crate) async fn produce(
    destination: TargetTopic,
    work: ProducerWorkload,
    connection: usize,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut socket = destination.connect().await?;
    let mut producer = Producer::new(&destination, work, connection, counters);
    for slot in 0..work.in_flight {
        producer.send(slot as usize);
    }
    let mut has_response = false;
    while producer.in_flight > 0 {
        socket.write(&producer.out).await?;
        producer.out.clear();
        producer.born_ms = unix_ms();
        socket.read_frames(|response| producer.on_response(&response)).await?;
        if !std::mem::replace(&mut has_response, true) {
            producer.counters.on_first_response();
        }
    }
    Ok(())
}

impl Producer {
    fn new(destination: &TargetTopic, work: ProducerWorkload, connection: usize, counters: Rc<LoadCounters>) -> Self {
        let slot = InFlightSlot { began: Instant::now(), is_ending: false };
        Self {
            sends: send_templates(destination, work, connection),
            destination: destination.clone(),
            slots: vec![slot; work.in_flight as usize],
            number: connection as u64,
            random: rand::make_rng(),
            rolled_back: 0.0,
            in_flight: 0,
            born_ms: unix_ms(),
            out: Vec::with_capacity(1 << 18),
            verdict: BytesMut::new(),
            work,
            counters,
        }
    }

    fn send(&mut self, slot: usize) {
        self.number += 1;
        let template = &self.sends[(self.number % self.sends.len() as u64) as usize];
        template.put_with(&mut self.out, slot as u32, self.born_ms, self.number, |frame| {
            if self.work.random_bodies {
                let body = frame.len() - self.work.size;
                self.random.fill_bytes(&mut frame[body..]);
            }
        });
        self.slots[slot] = InFlightSlot { began: Instant::now(), is_ending: false };
        self.in_flight += 1;
    }

    fn on_response(&mut self, response: &ResponseFrame<'_>) -> Result<()> {
        // Without a slot it is a request of the server, such as a checkback.
        let Some(slot) = response.slot().filter(|slot| *slot < self.slots.len()) else { return Ok(()) };
        let InFlightSlot { began, is_ending } = self.slots[slot];
        if response.code == 0 && !is_ending && self.work.transactions.is_some() {
            self.end(slot, response)?;
            self.slots[slot].is_ending = true;
            return Ok(());
        }
        self.in_flight -= 1;
        let messages = u64::from(self.work.batch);
        if response.code == 0 {
            self.counters.succeeded(began, messages, messages * self.work.size as u64);
        } else {
            self.counters.failed(|| response.error_text());
        }
        if !self.counters.is_finished() {
            self.send(slot);
        }
        Ok(())
    }

    fn end(&mut self, slot: usize, half: &ResponseFrame<'_>) -> Result<()> {
        self.rolled_back += self.work.transactions.unwrap_or(0.0);
        let verdict = if self.rolled_back >= 1.0 {
            self.rolled_back -= 1.0;
            sys_flag::TRANSACTION_ROLLBACK
        } else {
            sys_flag::TRANSACTION_COMMIT
        };
        let id = half.field("msgId").unwrap_or_default();
        let log_offset = parse_offset_id(&id).map_or(LogOffset(0), |(_, offset)| offset);
        let transaction_id = half.field("transactionId").map(|id| id.as_ref().into());
        let header = EndTransaction {
            topic: Some(self.destination.topic.as_str().into()),
            producer_group: GROUP.into(),
            tran_state_table_offset: QueueOffset(half.number("queueOffset")?),
            commit_log_offset: log_offset,
            commit_or_rollback: verdict,
            from_transaction_check: Some(false),
            msg_id: transaction_id.clone(),
            transaction_id,
            bname: None,
        };
        let request = Command { opaque: FIRST_OPAQUE + slot as i32, ..Command::request(request::END_TRANSACTION) };
        self.verdict.clear();
        if let Some(credentials) = self.destination.security.signer() {
            let mut request = request.with_header(&header);
            credentials.sign(&mut request);
            request.encode(&mut self.verdict);
        } else {
            request.encode_with(&header, &mut self.verdict);
        }
        self.out.extend_from_slice(&self.verdict);
        Ok(())
    }
}

/// One template for each queue. Run and connection are part of the keys, so that no other connection sends the same ones.
pub(crate) fn send_templates(
    destination: &TargetTopic,
    work: ProducerWorkload,
    connection: usize,
) -> Vec<RequestTemplate> {
    let run = (unix_ms() as u64) << 16 | connection as u64 & 0xFFFF;
    if work.topics == 1 {
        return (0..destination.queues)
            .map(|queue| destination.template(send_command(&destination.topic, queue, destination.queues, work, run)))
            .collect();
    }
    let topics = (0..work.topics).map(|number| format!("{}-{number}", destination.topic));
    topics.map(|topic| destination.template(send_command(&topic, 0, 1, work, run))).collect()
}

fn send_command(topic: &str, queue: u32, queues: u32, work: ProducerWorkload, run: u64) -> Command {
    let key = format!("UNIQ_KEY\u{1}{run:016X}{KEY}\u{2}");
    let wait = "WAIT\u{1}true\u{2}";
    let mut header = SendMessage::new(GROUP.into(), topic.into());
    header.default_topic_queue_nums = Some(queues as i32);
    header.queue_id = queue as i32;
    header.born_timestamp = UnixMillis(BORN);
    let (code, properties, body) = if work.transactions.is_some() {
        header.sys_flag = sys_flag::TRANSACTION_PREPARED;
        let half = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}");
        (request::SEND_MESSAGE_V2, half + &key + wait, plain_body(work.size))
    } else if work.batch > 1 {
        header.batch = Some(true);
        let unit = format!("UNIQ_KEY\u{1}{run:032X}\u{2}{wait}");
        (request::SEND_BATCH_MESSAGE, key + wait, batch_body(work.batch, work.size, &unit))
    } else {
        (request::SEND_MESSAGE_V2, key + wait, plain_body(work.size))
    };
    header.properties = Some(properties.into());
    let mut command = Command::request(code).with_body(body);
    header.encode_v2(&mut command.ext);
    command
}

fn plain_body(size: usize) -> Bytes {
    vec![b'x'; size.max(1)].into()
}

#[cfg(test)]
mod tests {
    use mq_client::SecurityOptions;

    use super::*;

    #[test]
    fn random_bodies_differ_between_sends() {
        const SIZE: usize = 64;
        let security = SecurityOptions::default();
        let destination = TargetTopic { address: String::new(), topic: "orders".into(), queues: 1, security };
        let work =
            ProducerWorkload { size: SIZE, batch: 1, in_flight: 1, transactions: None, topics: 1, random_bodies: true };
        let mut producer = Producer::new(&destination, work, 0, Rc::new(LoadCounters::new(None)));
        let bodies = [(); 2].map(|()| {
            producer.send(0);
            let (header, body) = producer.out.split_at(producer.out.len() - SIZE);
            assert_eq!(header.last(), Some(&b'}'));
            body.to_vec()
        });
        assert_ne!(bodies[0], bodies[1]);
    }
}
