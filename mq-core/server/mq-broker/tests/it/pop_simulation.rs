//! Random histories of pops from a seed: consumers that acknowledge in time, late or never, that want other times,
//! jumps of the clock, kills, power cuts and restarts.
//!
//! `POP_SEED=7 cargo test -p mq-broker --test it pop_simulation` replays one seed and prints its history;
//! `POP_RUNS=100` runs more of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mq_broker::BrokerConfig;
use mq_protocol::body::{self, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_protocol::ids::UnixMillis;
use mq_store::Clock;
use mq_store::backend::{CrashBackend, CrashMode};
use mq_test_support::case_seed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::harness::{BrokerEnv, Client, SendBuilder, TestBroker};
use crate::pop::{PoppedMessage, call_ok, pop, popped};

const RUNS: u64 = 6;
const STEPS: usize = 70;
const QUEUES: i32 = 3;
/// Longer than any time that a consumer asks for.
const MAX_INVISIBLE_TIME: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedPopState {
    /// No consumer has it, or its time has ended.
    Free,
    /// No other consumer may get it before this time.
    HeldUntil(UnixMillis),
    /// It was acknowledged in time. No consumer may get it again.
    Done,
    /// It was acknowledged or changed after its time, so its delivery may or may not have come first.
    Unknown,
}

struct PopSimulation {
    env: BrokerEnv,
    disk: CrashBackend,
    broker: Option<TestBroker>,
    client: Client,
    rng: StdRng,
    messages: BTreeMap<String, ExpectedPopState>,
    /// The messages of the consumers, with the end of their times.
    in_flight: Vec<(PoppedMessage, UnixMillis)>,
    history: Vec<String>,
    seed: u64,
}

impl PopSimulation {
    async fn start(seed: u64) -> Self {
        let disk = CrashBackend::new();
        let env = BrokerEnv::on(Arc::new(disk.clone()));
        let broker = env.start_with(small).await;
        let client = member(&broker).await;
        let rng = StdRng::seed_from_u64(seed);
        let messages = BTreeMap::new();
        let in_flight = Vec::new();
        let history = Vec::new();
        Self { env, disk, broker: Some(broker), client, rng, messages, in_flight, history, seed }
    }

    fn now(&self) -> UnixMillis {
        self.env.clock.now()
    }

    fn record(&mut self, what: String) {
        self.history.push(format!("{:>9} {what}", self.now().0 - crate::harness::START.0));
    }

    async fn step(&mut self) {
        match self.rng.random_range(0..100) {
            0..25 => self.send().await,
            25..55 => {
                let max_msg_nums = self.rng.random_range(1..6);
                self.pop(PopMessage { max_msg_nums, ..pop("g", "T") }).await;
            }
            55..75 => self.ack().await,
            75..83 => self.change().await,
            83..94 => {
                let by = Duration::from_millis(self.rng.random_range(1..40_000));
                self.record(format!("the clock goes on by {by:?}"));
                self.env.clock.advance(by);
            }
            other => self.restart(other).await,
        }
    }

    async fn send(&mut self) {
        let body = format!("m{}", self.messages.len());
        let mut message = SendBuilder::to("T").body(body.clone());
        message.header.queue_id = self.rng.random_range(0..QUEUES);
        self.client.send(message).await;
        self.record(format!("sent {body}"));
        self.messages.insert(body, ExpectedPopState::Free);
    }

    async fn pop(&mut self, header: PopMessage) {
        let invisible = Duration::from_millis(self.rng.random_range(1..60_000));
        let header = PopMessage { invisible_time: invisible.as_millis() as i64, ..header };
        let now = self.now();
        for found in popped(&mut self.client, &header).await {
            let body = found.body().to_owned();
            self.record(format!("popped {body} for {invisible:?}: {}", found.handle));
            let until = now.plus(invisible);
            match self.messages.insert(body.clone(), ExpectedPopState::HeldUntil(until)) {
                Some(ExpectedPopState::Free | ExpectedPopState::Unknown) => {}
                Some(ExpectedPopState::HeldUntil(held)) => {
                    assert!(held <= now, "{body} is another's until {held}, it is {now}")
                }
                Some(ExpectedPopState::Done) => panic!("{body} was acknowledged in time and came again"),
                None => panic!("{body} was never sent"),
            }
            self.in_flight.push((found, until));
        }
    }

    fn take_in_flight(&mut self) -> Option<(PoppedMessage, UnixMillis)> {
        let count = self.in_flight.len();
        (count > 0).then(|| self.in_flight.remove(self.rng.random_range(0..count)))
    }

    async fn ack(&mut self) {
        let Some((held, until)) = self.take_in_flight() else { return };
        call_ok(&mut self.client, held.ack()).await;
        let in_time = self.now() < until;
        self.record(format!("acknowledged {} ({})", held.handle, if in_time { "in time" } else { "late" }));
        self.settle(&held, in_time, ExpectedPopState::Done);
    }

    async fn change(&mut self) {
        let Some((held, until)) = self.take_in_flight() else { return };
        let to = Duration::from_millis(self.rng.random_range(1..60_000));
        let in_time = self.now() < until;
        let response = self.client.call(held.change(to)).await;
        if response.code == response::NO_MESSAGE && !in_time {
            return self.record(format!("{} is over", held.handle));
        }
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        let changed = held.changed(&response);
        let until = changed.handle.pop_time.plus(to);
        self.record(format!("{} for {to:?} more: {}", held.handle, changed.handle));
        self.settle(&held, in_time, ExpectedPopState::HeldUntil(until));
        if in_time {
            self.in_flight.push((changed, until));
        }
    }

    fn settle(&mut self, held: &PoppedMessage, in_time: bool, to: ExpectedPopState) {
        let message = self.messages.get_mut(held.body()).expect("it was sent");
        match (in_time, *message) {
            (true, _) => *message = to,
            // Either no other consumer has it yet, or this changes nothing for the one that has it.
            (false, ExpectedPopState::Free) => *message = ExpectedPopState::Unknown,
            (false, ExpectedPopState::HeldUntil(until)) if until <= self.env.clock.now() => {
                *message = ExpectedPopState::Unknown
            }
            (false, _) => {}
        }
    }

    async fn restart(&mut self, how: u32) {
        let broker = self.broker.take().expect("it runs");
        match how {
            94..96 => {
                self.record("an orderly stop".into());
                broker.stop().await.expect("a clean end");
            }
            96..98 => {
                self.record("kill -9".into());
                broker.abandon().await;
                self.env.wait_unlocked().await;
            }
            _ => {
                let mode = CrashMode::ALL[self.rng.random_range(0..CrashMode::ALL.len())];
                self.record(format!("a power cut: {mode:?}"));
                // The tables are not on that disk. A broker that continued after the cut would save offsets of lost
                // messages.
                broker.abandon().await;
                self.env.wait_unlocked().await;
                self.disk = self.disk.crash(mode, self.rng.random());
                self.env = BrokerEnv { backend: Arc::new(self.disk.clone()), ..self.env.clone() };
            }
        }
        let broker = self.env.start_with(small).await;
        self.client = member(&broker).await;
        self.broker = Some(broker);
    }

    /// Consumes and acknowledges everything that was sent.
    async fn drain(&mut self) {
        self.in_flight.clear();
        let lost = |messages: &BTreeMap<String, ExpectedPopState>| -> BTreeSet<String> {
            let open =
                |message: &ExpectedPopState| matches!(message, ExpectedPopState::Free | ExpectedPopState::HeldUntil(_));
            messages.iter().filter(|(_, message)| open(message)).map(|(body, _)| body.clone()).collect()
        };
        for _ in 0..200 {
            if lost(&self.messages).is_empty() {
                return;
            }
            self.env.clock.advance(MAX_INVISIBLE_TIME);
            self.pop(PopMessage { poll_time: 500, ..pop("g", "T") }).await;
            while !self.in_flight.is_empty() {
                self.ack().await;
            }
        }
        panic!("lost: {:?}", lost(&self.messages));
    }
}

fn small(config: &mut BrokerConfig) {
    config.commit_log_segment_bytes = 1 << 20;
}

/// Connects a consumer. It sends no heartbeat, because it would expire after a jump of the clock.
async fn member(broker: &TestBroker) -> Client {
    let mut client = broker.connect().await;
    let group_config = SubscriptionGroupConfig {
        group_name: "g".into(),
        retry_max_times: 100_000,
        ..SubscriptionGroupConfig::default()
    };
    let create = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group_config));
    call_ok(&mut client, create).await;
    client
}

impl Drop for PopSimulation {
    #[allow(clippy::print_stdout, reason = "the history of a failure is what a test shows")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.seed;
            println!("{}\nPOP_SEED={seed} cargo test -p mq-broker --test it pop_simulation", self.history.join("\n"));
        }
    }
}

#[tokio::test]
async fn no_message_is_lost_held_twice_or_redelivered_after_its_ack() {
    let number = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let seeds = match number("POP_SEED") {
        Some(seed) => vec![seed],
        None => (0..number("POP_RUNS").unwrap_or(RUNS)).map(case_seed).collect(),
    };
    for seed in seeds {
        println!("seed {seed}");
        let mut simulation = PopSimulation::start(seed).await;
        // The first message creates the topic.
        simulation.send().await;
        for _ in 0..STEPS {
            simulation.step().await;
        }
        simulation.drain().await;
        if let Some(broker) = simulation.broker.take() {
            broker.stop().await.expect("a clean end");
        }
    }
}
