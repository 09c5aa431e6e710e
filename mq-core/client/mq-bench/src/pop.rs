//! `pop`: one reader for each queue pops messages from the first on, and acknowledges all of a pop with one request. A
//! message counts once the broker has confirmed its acknowledgement.

use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use mq_protocol::body::{self, BatchAck, BatchAcks, ConsumerData, HeartbeatData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_protocol::pop::{PoppedQueueOffsets, read_shares};

use crate::connection::Connection;
use crate::counters::LoadCounters;
use crate::frames::{BORN, RequestTemplate, ResponseFrame, count_records};
use crate::options::PopOptions;
use crate::pull::{BacklogReadOptions, read_backlog};
use crate::report::BenchmarkReport;
use crate::run::BenchmarkRun;
use crate::target::TargetTopic;
use crate::unix_ms;

/// The default of Apache's clients.
const INVISIBLE_MS: i64 = 60_000;

/// The messages of one pop, as their acknowledgement has to name them.
struct PopResult {
    shares: Vec<PoppedQueueOffsets>,
    revive_qid: u32,
    pop_time: i64,
    messages: u64,
    bytes: u64,
}

pub(crate) async fn pop(options: &PopOptions) -> Result<BenchmarkReport> {
    let run = BenchmarkRun::new("pop", &options.backlog.target, &options.backlog.run_length()).await?;
    let report = read_backlog(&run, "pop to acknowledged", &options.backlog, options.batch, pop_queue).await;
    if !options.keep_groups {
        Box::pin(run.destination.delete_groups(run.counters.temporary_groups.take())).await;
    }
    report
}

/// Each lap pops as a new group, because a group gets a message once.
async fn pop_queue(
    destination: TargetTopic,
    queue: u32,
    read_options: BacklogReadOptions,
    counters: Rc<LoadCounters>,
) -> Result<()> {
    let mut connection = destination.connect().await?;
    let run = unix_ms();
    let mut round = 0;
    while !counters.is_finished() {
        let group = format!("mq-bench-pop-{run:X}-{queue}-{round}");
        counters.temporary_groups.borrow_mut().push(group.clone());
        let pop = PopMessage {
            queue_id: i32::try_from(queue)?,
            max_msg_nums: read_options.batch,
            born_time: Some(BORN),
            exp_type: Some("TAG".into()),
            exp: Some("*".into()),
            order: Some(false),
            ..PopMessage::new(group.as_str().into(), destination.topic.as_str().into(), INVISIBLE_MS)
        };
        let pop = destination.template(Command::request_with(request::POP_MESSAGE, &pop));
        let joined = |response: ResponseFrame<'_>| {
            ensure!(response.code == response::SUCCESS, "the heartbeat is rejected: {}", response.error_text());
            Ok(())
        };
        call(&mut connection, &destination.template(heartbeat(&destination.topic, &group)), joined).await?;
        let mut any = false;
        while !counters.is_finished() {
            let began = Instant::now();
            let Some(popped) = call(&mut connection, &pop, read).await? else { break };
            any = true;
            let acks = destination.template(acknowledgement(&destination.topic, &group, &popped));
            let done = |response: ResponseFrame<'_>| {
                ensure!(
                    response.code == response::SUCCESS,
                    "an acknowledgement is rejected: {}",
                    response.error_text()
                );
                Ok(())
            };
            call(&mut connection, &acks, done).await?;
            counters.succeeded(began, popped.messages, popped.bytes);
        }
        if !read_options.repeat || !any {
            break;
        }
        round += 1;
    }
    Ok(())
}

async fn call<T>(
    connection: &mut Connection,
    request: &RequestTemplate,
    mut read: impl FnMut(ResponseFrame<'_>) -> Result<T>,
) -> Result<T> {
    let mut out = Vec::new();
    request.put(&mut out, 0, unix_ms(), 0);
    connection.write(&out).await?;
    let mut found = None;
    while found.is_none() {
        connection
            .read_frames(|response| {
                if response.slot() == Some(0) {
                    found = Some(read(response)?);
                }
                Ok(())
            })
            .await?;
    }
    found.context("the loop ends with a response")
}

/// Returns `None` if the queue has nothing left for the group.
fn read(response: ResponseFrame<'_>) -> Result<Option<PopResult>> {
    match response.code {
        response::SUCCESS => {}
        response::PULL_NOT_FOUND | response::POLLING_TIMEOUT | response::PULL_RETRY_IMMEDIATELY => return Ok(None),
        _ => anyhow::bail!("nothing can be popped: {}", response.error_text()),
    }
    let starts = response.field("startOffsetInfo");
    let offsets = response.field("msgOffsetInfo");
    let shares = read_shares(&starts.unwrap_or_default(), &offsets.unwrap_or_default());
    Ok(Some(PopResult {
        shares: shares.context("the response has no valid message offsets")?,
        revive_qid: response.number("reviveQid")?,
        pop_time: response.number("popTime")?,
        messages: count_records(response.body),
        bytes: response.body.len() as u64,
    }))
}

/// Registers the group, because a broker rejects pops of an unknown group.
fn heartbeat(topic: &str, group: &str) -> Command {
    let consumer = ConsumerData {
        group_name: group.to_owned(),
        subscription_data_set: vec![Subscription::tags(topic, "*", 1)],
        ..ConsumerData::default()
    };
    let client_id = format!("127.0.0.1@{group}");
    let data = HeartbeatData { client_id, consumer_data_set: vec![consumer], ..HeartbeatData::default() };
    Command::request(request::HEART_BEAT).with_body(body::to_json(&data))
}

fn acknowledgement(topic: &str, group: &str, popped: &PopResult) -> Command {
    let ack = |share: &PoppedQueueOffsets| BatchAck {
        consumer_group: group.to_owned(),
        topic: topic.to_owned(),
        retry: share.mark.to_string(),
        start_offset: share.start_offset,
        queue_id: share.queue_id,
        revive_qid: popped.revive_qid,
        pop_time: mq_protocol::ids::UnixMillis(popped.pop_time),
        invisible_time: INVISIBLE_MS,
        bits: share.offsets.iter().map(|offset| offset.0 - share.start_offset.0).collect(),
    };
    let acks = BatchAcks { broker_name: "broker-a".into(), acks: popped.shares.iter().map(ack).collect() };
    Command::request(request::BATCH_ACK_MESSAGE).with_body(body::to_json(&acks))
}
