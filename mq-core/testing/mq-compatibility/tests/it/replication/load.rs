//! Keeps sends in flight on one connection, and records which of them got SEND_OK.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_test_support::{BlockingFrameClient, case_seed};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(super) const TOPIC: &str = "load";
pub(super) const IN_FLIGHT: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(super) struct SendHistory {
    pub(super) count: usize,
    pub(super) acknowledged: Vec<Bytes>,
    limit: Option<usize>,
}

pub(super) struct SenderThread {
    sent: Arc<Mutex<SendHistory>>,
    thread: JoinHandle<io::Result<()>>,
}

impl SenderThread {
    pub(super) fn start(broker: SocketAddr) -> Self {
        let sent = Arc::<Mutex<SendHistory>>::default();
        Self { sent: sent.clone(), thread: thread::spawn(move || send(broker, &sent)) }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.sent.lock().acknowledged.len()
    }

    /// Sends this many more messages and waits for all responses, unless the broker is dead.
    pub(super) fn end_after(self, more: usize) -> SendHistory {
        let count = self.sent.lock().count;
        self.sent.lock().limit = Some(count + more);
        let _broken_by_a_kill = self.thread.join().unwrap();
        std::mem::take(&mut self.sent.lock())
    }
}

fn send(broker: SocketAddr, sent: &Mutex<SendHistory>) -> io::Result<()> {
    let mut peer = BlockingFrameClient::connect(broker)?;
    let mut in_flight = HashMap::new();
    loop {
        while let mut sent = sent.lock()
            && in_flight.len() < IN_FLIGHT
            && sent.limit.is_none_or(|limit| sent.count < limit)
        {
            sent.count += 1;
            let mut rng = StdRng::seed_from_u64(case_seed(sent.count as u64));
            // Some messages are longer than Apache's frames of 32 KiB.
            let words = if sent.count.is_multiple_of(50) { 4_000 } else { rng.random_range(1..100) };
            let body = Bytes::from(rng.random::<[u8; 16]>().repeat(words));
            let header =
                SendMessage { queue_id: (sent.count % 4) as i32, ..SendMessage::new("load".into(), TOPIC.into()) };
            in_flight.insert(
                peer.write(Command::request_with(request::SEND_MESSAGE, &header).with_body(body.clone())),
                body,
            );
        }
        if in_flight.is_empty() {
            return Ok(());
        }
        peer.flush()?;
        let response = peer.receive(TIMEOUT)?.expect("a running broker responds to every send");
        sent.lock()
            .acknowledged
            .extend(in_flight.remove(&response.opaque).filter(|_| response.code == response::SUCCESS));
    }
}
