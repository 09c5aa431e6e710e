//! `pull`: one reader for each queue reads from the first message to the last, one pull at a time.

use std::rc::Rc;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use futures_util::FutureExt;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PullMessage;
use mq_protocol::ids::QueueId;
use mq_protocol::sys_flag::pull;

use crate::counters::LoadCounters;
use crate::frames::count_records;
use crate::options::{BacklogOptions, PullOptions};
use crate::report::BenchmarkReport;
use crate::run::{BenchmarkRun, WorkerSet};
use crate::target::TargetTopic;
use crate::unix_ms;

const GROUP: &str = "mq-bench-reader";

#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogReadOptions {
    pub(crate) batch: i32,
    /// Begins again at the first message when the end is reached.
    pub(crate) repeat: bool,
}

pub(crate) async fn pull(options: &PullOptions) -> Result<BenchmarkReport> {
    let run = BenchmarkRun::new("pull", &options.backlog.target, &options.backlog.run_length()).await?;
    read_backlog(&run, "pull", &options.backlog, options.batch, read_queue).await
}

/// Runs `read` on every queue at once. `pull` and `pop` differ in it only.
pub(crate) async fn read_backlog<F>(
    run: &BenchmarkRun,
    latency_of: &'static str,
    backlog: &BacklogOptions,
    batch: i32,
    read: impl Fn(TargetTopic, u32, BacklogReadOptions, Rc<LoadCounters>) -> F,
) -> Result<BenchmarkReport>
where
    F: Future<Output = Result<()>> + 'static,
{
    let read_options = BacklogReadOptions { batch, repeat: backlog.seconds.is_some() };
    let mut workers = WorkerSet::new();
    for queue in 0..run.destination.queues {
        workers.spawn_local(read(run.destination.clone(), queue, read_options, run.counters.clone()).boxed_local());
    }
    let load = format!("{} readers, one for each queue, {batch} messages a {}", run.destination.queues, run.scenario);
    let report = run.finish(workers, load, latency_of).await?;
    ensure!(report.messages > 0, "topic {} holds nothing; fill it with: mq bench send", run.destination.topic);
    Ok(report)
}

pub(crate) fn pull_header(destination: &TargetTopic, queue: u32, from: u64, batch: i32, hold_ms: i64) -> PullMessage {
    PullMessage {
        max_msg_nums: batch,
        sys_flag: pull::SUBSCRIPTION | if hold_ms > 0 { pull::SUSPEND } else { 0 },
        suspend_timeout_millis: hold_ms,
        sub_version: unix_ms(),
        expression_type: Some("TAG".into()),
        ..PullMessage::new(GROUP.into(), destination.topic.as_str().into(), QueueId(queue), from as i64)
    }
}

async fn read_queue(
    destination: TargetTopic,
    queue: u32,
    read_options: BacklogReadOptions,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut connection = destination.connect().await?;
    let (first, end) = destination.bounds(&mut connection, queue).await?;
    let mut from = first;
    let mut out = Vec::new();
    while first < end && !counters.is_finished() {
        out.clear();
        let header = pull_header(&destination, queue, from, read_options.batch, 0);
        destination.template(Command::request_with(request::PULL_MESSAGE, &header)).put(&mut out, 0, 0, 0);
        let began = Instant::now();
        connection.write(&out).await?;
        connection
            .read_frames(|response| {
                if response.slot() != Some(0) {
                    return Ok(());
                }
                match response.code {
                    response::SUCCESS => {
                        counters.succeeded(began, count_records(response.body), response.body.len() as u64);
                    }
                    response::PULL_NOT_FOUND => return Ok(()),
                    response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED => {}
                    _ => bail!("queue {queue} cannot be read: {}", response.error_text()),
                }
                from = response.number("nextBeginOffset")?;
                Ok(())
            })
            .await?;
        if from >= end && !read_options.repeat {
            break;
        }
        if from >= end {
            from = first;
        }
    }
    Ok(())
}
