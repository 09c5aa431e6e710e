//! Gives a broker the topics, groups, offsets and messages of the benchmark, with requests that Apache's broker has, too.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mq_bench::options::{LoadOptions, RunLength, Scenario, SendOptions};
use mq_lab::group::succeeded;
use mq_protocol::body::{self, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfig, TopicConfigList, perm};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CreateTopic, UpdateConsumerOffset};
use mq_protocol::ids::QueueId;
use mq_protocol::topic::AUTO_CREATE;
use mq_test_support::BlockingFrameClient;

use super::TopicsBenchOptions;
use crate::bench::scenarios::{self, LOAD, counted};

/// The load generator appends a number to it for each of several topics.
const TOPIC: &str = "bench";
/// About the size in the log of a message of [`LOAD`].
pub(super) const SMALL_RECORD_BYTES: u64 = 450;
/// Large bodies fill a log quickly.
const FILL_LOAD: LoadOptions = LoadOptions { connections: 2, in_flight: 16, size: 64 << 10 };
/// The generator keeps a whole request for each topic, so the large bodies go to only so many topics.
const FILLED_TOPICS: u32 = 1_000;
/// The topics or groups of one request.
const LIST_LENGTH: usize = 1_000;
/// A broker that rejects all sends must not stall the benchmark.
const MAX_SEND_SECONDS: f64 = 600.0;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn send(broker: SocketAddr, topics: u32, load: LoadOptions, run_length: RunLength) -> Scenario {
    Scenario::Send(SendOptions {
        target: scenarios::target(broker, &[], TOPIC),
        load,
        batch: 1,
        topics,
        random_bodies: false,
        run_length,
    })
}

/// Sends until the broker has acknowledged so many messages.
pub(super) fn send_all(broker: SocketAddr, topics: u32, load: LoadOptions, messages: u64) -> Result<()> {
    let run_length = RunLength { seconds: Some(MAX_SEND_SECONDS), ..counted(messages) };
    let sent = scenarios::run(&send(broker, topics, load, run_length))?.messages;
    ensure!(sent >= messages, "the broker acknowledged {sent} of {messages} messages within {MAX_SEND_SECONDS} s");
    Ok(())
}

/// Creates topics until all exist or the time is over. Returns the seconds that each one took.
pub(super) fn create_one_by_one(broker: SocketAddr, options: &TopicsBenchOptions) -> Result<Vec<f64>> {
    eprintln!("creating {} topics one by one, for at most {} s", options.topics, options.create_seconds);
    let mut client = BlockingFrameClient::connect(broker)?;
    let deadline = Instant::now() + Duration::from_secs(options.create_seconds);
    let mut seconds = Vec::new();
    for number in (0..options.topics).take_while(|_| Instant::now() < deadline) {
        let header = CreateTopic {
            topic: topic_name(number).into(),
            default_topic: Some(AUTO_CREATE.into()),
            read_queue_nums: 1,
            write_queue_nums: 1,
            perm: perm::READ_WRITE as i32,
            topic_filter_type: Some("SINGLE_TAG".into()),
            topic_sys_flag: Some(0),
            order: Some(false),
            attributes: None,
            force: None,
        };
        let began = Instant::now();
        call(&mut client, Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header))?;
        seconds.push(began.elapsed().as_secs_f64());
    }
    Ok(seconds)
}

/// Creates the topics from `first_topic` on and the groups. Gives each topic messages and a consumer offset.
pub(super) fn populate(broker: SocketAddr, first_topic: u32, options: &TopicsBenchOptions) -> Result<()> {
    eprintln!("{} topics and {} groups", options.topics, options.groups);
    let mut client = BlockingFrameClient::connect(broker)?;
    let topic = |number| TopicConfig::new(topic_name(number), 1, perm::READ_WRITE);
    for list in (first_topic..options.topics).map(topic).collect::<Vec<_>>().chunks(LIST_LENGTH) {
        let list = body::to_json(&TopicConfigList { topic_config_list: list.to_vec() });
        call(&mut client, Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(list))?;
    }
    let group = |number| SubscriptionGroupConfig { group_name: group_name(number), ..Default::default() };
    for list in (0..options.groups).map(group).collect::<Vec<_>>().chunks(LIST_LENGTH) {
        let list = body::to_json(&SubscriptionGroupList { group_config_list: list.to_vec() });
        call(&mut client, Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST).with_body(list))?;
    }
    let in_order = LoadOptions { connections: 1, ..LOAD };
    send_all(broker, options.topics, in_order, 2 * u64::from(options.topics))?;
    for number in 0..options.topics {
        let header = UpdateConsumerOffset {
            consumer_group: group_name(number % options.groups).into(),
            topic: topic_name(number).into(),
            queue_id: QueueId(0),
            commit_offset: 1,
            bname: None,
        };
        call(&mut client, Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header))?;
    }
    Ok(())
}

/// Sends large messages until a log that has `logged_bytes` has the wanted size.
pub(super) fn fill(broker: SocketAddr, logged_bytes: u64, options: &TopicsBenchOptions) -> Result<()> {
    eprintln!("filling the log to {} GiB", options.gib);
    let messages = (options.gib << 30).saturating_sub(logged_bytes) / FILL_LOAD.size as u64;
    send_all(broker, options.topics.min(FILLED_TOPICS), FILL_LOAD, messages.max(1))
}

fn call(client: &mut BlockingFrameClient, command: Command) -> Result<()> {
    let code = command.code;
    let response = client.call(command, RESPONSE_TIMEOUT).map_err(anyhow::Error::from).and_then(succeeded);
    response.map(drop).with_context(|| format!("request {code} failed"))
}

fn topic_name(number: u32) -> String {
    format!("{TOPIC}-{number}")
}

fn group_name(number: u32) -> String {
    format!("bench-group-{number}")
}
