//! `timers`: messages for a later time. It measures what they cost the broker while they wait, and a restart with them.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::connection::Connection;
use mq_bench::frames::RequestTemplate;
use mq_bench::unix_ms;
use mq_protocol::ByteString;
use mq_protocol::body::KvTable;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_protocol::properties::{Properties, name};
use serde::Serialize;

use crate::bench::servers::{BacklogBenchOptions, BenchmarkServer as _, CheckbackServer};

/// No message is due while this runs.
const FIRST_DUE: Duration = Duration::from_secs(3600);
/// The messages are due in this many different seconds.
const SLOTS: u64 = 3600;
const LINK_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct TimerBenchOptions {
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    #[command(flatten)]
    backlog: BacklogBenchOptions,
}

#[derive(Serialize)]
pub(crate) struct TimerBenchReport {
    timers: u64,
    send_seconds: f64,
    link_seconds: f64,
    anonymous_mib_before: f64,
    anonymous_mib: f64,
    idle_cpu_percent: f64,
    restart_seconds: f64,
    anonymous_mib_after_restart: f64,
}

pub(crate) async fn timers(options: &TimerBenchOptions) -> Result<TimerBenchReport> {
    let rest = options.backlog.rest();
    let mut broker = CheckbackServer::new(&options.backlog.dir, "SYNC_FLUSH")?;
    broker.start()?;
    let anonymous_mib_before = broker.anonymous_mib()?;
    let mut connection = Connection::open(&broker.address().to_string()).await?;
    let began = Instant::now();
    send(&mut connection, options).await?;
    let sent = Instant::now();
    linked(&mut connection).await?;
    let link_seconds = sent.elapsed().as_secs_f64();
    let idle_cpu_percent = broker.cpu_percent(rest)?;
    let anonymous_mib = broker.anonymous_mib()?;
    drop(connection);
    broker.stop()?;
    let restarted = Instant::now();
    broker.start()?;
    let restart_seconds = restarted.elapsed().as_secs_f64();
    std::thread::sleep(rest);
    let anonymous_mib_after_restart = broker.anonymous_mib()?;
    broker.stop()?;
    Ok(TimerBenchReport {
        timers: options.count,
        send_seconds: (sent - began).as_secs_f64(),
        link_seconds,
        anonymous_mib_before,
        anonymous_mib,
        idle_cpu_percent,
        restart_seconds,
        anonymous_mib_after_restart,
    })
}

async fn send(connection: &mut Connection, options: &TimerBenchOptions) -> Result<()> {
    let first_due = unix_ms() + FIRST_DUE.as_millis() as i64;
    let templates: Vec<RequestTemplate> = (0..SLOTS.min(options.count))
        .map(|slot| template(first_due + slot.cast_signed() * 1000, options.backlog.size))
        .collect();
    let put = |out: &mut Vec<u8>, slot, number| {
        let template = &templates[(number % templates.len() as u64) as usize];
        template.put(out, slot, unix_ms(), number);
    };
    connection.fill("a timer", options.count, put).await
}

fn template(due_ms: i64, size: usize) -> RequestTemplate {
    let due = (name::TIMER_DELIVER_MS, ByteString::from(due_ms.to_string()));
    let properties: Properties = [due].into_iter().collect();
    let header = SendMessage {
        queue_id: 0,
        properties: Some(properties.encode()),
        ..SendMessage::new("mq-bench".into(), "bench-timers".into())
    };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; size]);
    header.encode_v2(&mut command.ext);
    RequestTemplate::new(command)
}

/// Waits until the broker has linked every message into its timer wheel.
async fn linked(connection: &mut Connection) -> Result<()> {
    let query = RequestTemplate::new(Command::request(request::GET_BROKER_RUNTIME_INFO));
    let deadline = Instant::now() + LINK_TIMEOUT;
    loop {
        let mut out = Vec::new();
        let mut behind = None;
        query.put(&mut out, 0, 0, 0);
        connection.write(&out).await?;
        connection
            .read_frames(|response| {
                ensure!(response.code == 0, "the request for runtime stats is rejected: {}", response.error_text());
                let stats: KvTable = serde_json::from_slice(response.body)?;
                behind = stats.table.get("timerOffsetBehind").cloned();
                Ok(())
            })
            .await?;
        if behind.context("the broker reports no timerOffsetBehind")? == "0" {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the timers are not linked within {LINK_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl fmt::Display for TimerBenchReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} timers: sent in {:.1} s, linked {:.1} s later; {:.1} MiB anonymous ({:.1} without), {:.2} % of a core \
             while nothing is due; ready {:.2} s after a restart, with {:.1} MiB",
            self.timers,
            self.send_seconds,
            self.link_seconds,
            self.anonymous_mib,
            self.anonymous_mib_before,
            self.idle_cpu_percent,
            self.restart_seconds,
            self.anonymous_mib_after_restart
        )
    }
}
