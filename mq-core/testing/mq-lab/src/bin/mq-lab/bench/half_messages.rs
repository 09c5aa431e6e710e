//! `half_messages`: half messages that nobody ends. It measures what they cost the broker, and a start with them after `kill -9`.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::BytesMut;
use clap::Args;
use mq_bench::connection::Connection;
use mq_bench::frames::{KEY, RequestTemplate, ResponseFrame};
use mq_bench::unix_ms;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, SendMessage};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::properties::{Properties, name};
use mq_protocol::sys_flag::TRANSACTION_NONE;
use serde::Serialize;

use crate::bench::servers::{BacklogBenchOptions, BenchmarkServer as _, CheckbackServer};

const GROUP: &str = "bench-half-messages";
const PAUSE: Duration = Duration::from_millis(100);
/// The broker saves the state of its half messages every ten seconds, and a start begins with what was saved last.
const SAVE_DELAY: Duration = Duration::from_secs(11);

#[derive(Args)]
pub(crate) struct HalfMessageBenchOptions {
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    count: u64,
    /// Seconds before the first check (CHECK_IMMUNITY_TIME_IN_SECONDS).
    #[arg(long, default_value_t = 0)]
    immunity: u32,
    #[command(flatten)]
    backlog: BacklogBenchOptions,
}

#[derive(Serialize)]
pub(crate) struct HalfMessageBenchReport {
    half_messages: u64,
    send_seconds: f64,
    anonymous_mib_before: f64,
    anonymous_mib: f64,
    cpu_percent: f64,
    after_kill: RestartStats,
}

#[derive(Serialize)]
struct RestartStats {
    first_acknowledgement_seconds: f64,
    first_check_seconds: Option<f64>,
    checks: u64,
    checks_within_seconds: f64,
    anonymous_mib: f64,
}

pub(crate) async fn half_messages(options: &HalfMessageBenchOptions) -> Result<HalfMessageBenchReport> {
    let mut broker = CheckbackServer::new(&options.backlog.dir, "SYNC_FLUSH")?;
    broker.start()?;
    let anonymous_mib_before = broker.anonymous_mib()?;
    let mut connection = Connection::open(&broker.address().to_string()).await?;
    let began = Instant::now();
    let template = half(options.immunity, options.backlog.size);
    let put = |out: &mut Vec<u8>, slot, number| template.put(out, slot, unix_ms(), number);
    connection.fill("a half message", options.count, put).await?;
    let send_seconds = began.elapsed().as_secs_f64();
    std::thread::sleep(SAVE_DELAY);
    let cpu_percent = broker.cpu_percent(options.backlog.rest())?;
    let anonymous_mib = broker.anonymous_mib()?;
    drop(connection);
    broker.kill()?;
    let after_kill = restart(&mut broker, options).await?;
    broker.stop()?;
    let half_messages = options.count;
    Ok(HalfMessageBenchReport {
        half_messages,
        send_seconds,
        anonymous_mib_before,
        anonymous_mib,
        cpu_percent,
        after_kill,
    })
}

pub(crate) fn half(immunity_seconds: u32, body_bytes: usize) -> RequestTemplate {
    let immunity = immunity_seconds.to_string();
    let key = format!("7F00000100001F90{KEY}");
    let properties: Properties = [
        (name::TRANSACTION_PREPARED, "true"),
        (name::PRODUCER_GROUP, GROUP),
        (name::UNIQ_KEY, key.as_str()),
        (name::CHECK_IMMUNITY_SECONDS, immunity.as_str()),
    ]
    .into_iter()
    .filter(|(name, _)| immunity_seconds > 0 || *name != name::CHECK_IMMUNITY_SECONDS)
    .collect();
    let header = SendMessage {
        queue_id: 0,
        properties: Some(properties.encode()),
        ..SendMessage::new(GROUP.into(), "bench-half-messages".into())
    };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; body_bytes]);
    header.encode_v2(&mut command.ext);
    RequestTemplate::new(command)
}

/// Starts the broker, connects a producer of the group at once, and times its first acknowledged send and its first check.
async fn restart(broker: &mut CheckbackServer, options: &HalfMessageBenchOptions) -> Result<RestartStats> {
    let began = Instant::now();
    broker.start()?;
    let mut connection = Connection::open(&broker.address().to_string()).await?;
    let heartbeat = format!(
        r#"{{"clientID":"127.0.0.1@bench","consumerDataSet":[],"producerDataSet":[{{"groupName":"{GROUP}"}}]}}"#
    );
    let heartbeat = RequestTemplate::new(Command::request(request::HEART_BEAT).with_body(heartbeat.into_bytes()));
    let mut plain = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; options.backlog.size]);
    SendMessage { queue_id: 0, ..SendMessage::new(GROUP.into(), "bench-half-messages".into()) }
        .encode_v2(&mut plain.ext);
    let mut out = Vec::new();
    heartbeat.put(&mut out, 0, 0, 0);
    RequestTemplate::new(plain).put(&mut out, 1, unix_ms(), 0);
    let mut acknowledged = None;
    let mut first_check = None;
    let mut checks = 0;
    let mut verdicts = BytesMut::new();
    while began.elapsed() < options.backlog.rest() || acknowledged.is_none() {
        connection
            .exchange(&mut out, PAUSE, |response| {
                let elapsed = began.elapsed().as_secs_f64();
                if response.code == request::CHECK_TRANSACTION_STATE {
                    checks += 1;
                    first_check.get_or_insert(elapsed);
                    unknown(&response)?.encode(&mut verdicts);
                } else if response.slot() == Some(1) {
                    ensure!(response.code == 0, "the send is rejected: {}", response.error_text());
                    acknowledged.get_or_insert(elapsed);
                }
                Ok(())
            })
            .await?;
        out.extend_from_slice(&verdicts.split());
    }
    let checks_within_seconds = began.elapsed().as_secs_f64();
    Ok(RestartStats {
        first_acknowledgement_seconds: acknowledged.expect("the loop waits for it"),
        first_check_seconds: first_check,
        checks,
        checks_within_seconds,
        anonymous_mib: broker.anonymous_mib()?,
    })
}

/// Responds "unknown" to a check, because the broker limits a producer's outstanding checks.
fn unknown(check: &ResponseFrame<'_>) -> Result<Command> {
    let header = EndTransaction {
        topic: None,
        producer_group: GROUP.into(),
        tran_state_table_offset: QueueOffset(check.number("tranStateTableOffset")?),
        commit_log_offset: LogOffset(check.number("commitLogOffset")?),
        commit_or_rollback: TRANSACTION_NONE,
        from_transaction_check: Some(true),
        msg_id: None,
        transaction_id: None,
        bname: None,
    };
    Ok(Command::request_with(request::END_TRANSACTION, &header).oneway())
}

impl fmt::Display for HalfMessageBenchReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { half_messages, send_seconds, anonymous_mib_before, anonymous_mib, cpu_percent, after_kill } = self;
        let RestartStats { first_acknowledgement_seconds, first_check_seconds, checks, checks_within_seconds, .. } =
            after_kill;
        let first_check = first_check_seconds.map_or("none was due".into(), |seconds| format!("{seconds:.2} s"));
        write!(
            out,
            "{half_messages} pending half messages: sent in {send_seconds:.1} s; {anonymous_mib:.1} MiB anonymous \
             ({anonymous_mib_before:.1} without), {cpu_percent:.1} % of a core; times after the start that follows kill -9: \
             first acknowledged send {first_acknowledgement_seconds:.2} s, first check {first_check}, {checks} checks within \
             {checks_within_seconds:.1} s; {:.1} MiB",
            after_kill.anonymous_mib
        )
    }
}
