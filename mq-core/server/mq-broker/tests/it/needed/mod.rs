//! Tests that a message stays readable while a consumer group has not finished it, and the steps that they share.

mod archive;
mod carried;
mod dead_letters;
mod full_disk;
mod groups;

use std::ops::Range;
use std::time::Duration;

use mq_protocol::body::{SubscriptionGroupConfig, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::OffsetResponse;
use mq_protocol::ids::LogOffset;
use mq_protocol::message_id::parse_offset_id;
use mq_store::ManualClock;
use mq_test_support::{equal, eventually, matching};

use crate::group::call_ok;
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, TestBroker, commit_offset, pulled, query_offset};
use crate::pop::{pop, popped};
use crate::retention::clean;
use crate::retries::back;
use crate::tier::{fill_files, status};
use crate::topics_and_groups::{create, group};

const DAY: Duration = Duration::from_hours(24);
/// The default of `fileReservedTime`.
const RETENTION: Duration = Duration::from_hours(72);
/// The size for which [`fill_files`] is made.
const FILE_BYTES: u64 = 64 << 10;
/// Files are deleted only on request. Connections outlast the steps of the clock, and finished pops are noted soon.
const SETTINGS: &str = "mappedFileSizeCommitLog=65536\ncleanResourceInterval=86400000\nenablePropertyFilter=true\n\
    serverChannelMaxIdleTimeSeconds=0\nflushConsumerOffsetInterval=100\n";

pub(crate) async fn start_on(env: &BrokerEnv) -> (TestBroker, Client) {
    let broker = env.start_with(|config| assert_eq!(config.apply(SETTINGS).unwrap(), [])).await;
    let client = broker.connect().await;
    (broker, client)
}

async fn start() -> (BrokerEnv, TestBroker, Client) {
    let env = BrokerEnv::new();
    let (broker, client) = start_on(&env).await;
    (env, broker, client)
}

async fn create_topic(client: &mut Client, topic: &str) {
    call_ok(client, create(topic, 1, 6, "")).await;
}

/// Creates a group that has read nothing of an existing topic.
async fn subscribe(client: &mut Client, name: &str, topic: &str) {
    call_ok(client, group(name, 16)).await;
    call_ok(client, commit_offset(name, topic, 0, 0)).await;
}

fn keep_unfinished(name: &str, keeps: bool) -> Command {
    let attributes = [("+keep.unfinished".to_owned(), keeps.to_string())].into();
    let group = SubscriptionGroupConfig { group_name: name.into(), attributes, ..Default::default() };
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(to_json(&group))
}

fn numbers(range: Range<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

async fn send_numbers(client: &mut Client, topic: &str, range: Range<u64>) {
    for body in numbers(range) {
        call_ok(client, SendBuilder::to(topic).body(body).command()).await;
    }
}

/// Sends these numbers to topic `T`, and makes each a dead letter of the group `g`.
async fn add_dead_letters(client: &mut Client, range: Range<u64>) {
    call_ok(client, group("g", 16)).await;
    for body in numbers(range) {
        let sent = client.send(SendBuilder::to("T").body(body)).await;
        call_ok(client, back(parse_offset_id(&sent.msg_id).unwrap().1, "g", -1, None)).await;
    }
}

/// Closes the last file and at least one more, so that copying 32 KiB out of them pays. Returns the former end of the log.
async fn close_files(client: &mut Client) -> LogOffset {
    let end = status(client).await.committed_end;
    fill_files(client, 2).await;
    end
}

async fn delete_files_below(client: &mut Client, end: LogOffset) {
    eventually("the expired files are deleted", async || {
        clean(client).await;
        matching(status(client).await.local_start, |start| *start >= end)
    })
    .await;
}

/// Lets the retention pass, and waits until all present files are deleted.
pub(crate) async fn outlive_files(client: &mut Client, clock: &ManualClock) {
    let end = close_files(client).await;
    clock.advance(RETENTION);
    delete_files_below(client, end).await;
}

/// Pulls queue 0 from the group's offset to its end. It fails if the broker moves the group.
async fn pull_all(client: &mut Client, name: &str, topic: &str) -> Vec<String> {
    let offset = call_ok(client, query_offset(name, topic, 0, None)).await;
    let mut next = offset.header::<OffsetResponse>().unwrap().offset.0;
    let mut all = Vec::new();
    while next < client.max_offset(topic, 0).await {
        let mut pull = PullBuilder::new(topic, 0, next.cast_signed());
        pull.0.consumer_group = name.into();
        let (_, after, _, _, bodies) = pulled(&call_ok(client, pull.command()).await);
        all.extend(bodies.iter().map(|body| String::from_utf8_lossy(body).into_owned()));
        next = after;
    }
    all
}

/// Pops and acknowledges so many messages, and returns their bodies.
pub(crate) async fn pop_all(client: &mut Client, name: &str, topic: &str, count: usize) -> Vec<String> {
    let mut bodies = Vec::new();
    eventually("all messages are popped", async || {
        for message in popped(client, &pop(name, topic)).await {
            call_ok(client, message.ack()).await;
            bodies.push(message.body().to_owned());
        }
        equal(bodies.len(), count)
    })
    .await;
    bodies
}
