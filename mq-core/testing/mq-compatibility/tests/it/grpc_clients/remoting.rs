//! The requests of scenarios that go to a broker through remoting: those of an operator, and of a classic client.
//! Each returns the text of its response.

use std::io::Write;
use std::net::SocketAddr;
use std::ops::ControlFlow;

use anyhow::{Context, Result, bail, ensure};
use mq_admin::{Admin, TopicSettings};
use mq_client::{ClientOptions, Filter, ReceivedMessage};
use mq_lab::group::succeeded;
use mq_protocol::body::{SubscriptionGroupConfig, TxnListQuery, perm};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CreateTopic, SendMessage};
use mq_protocol::ids::QueueOffset;
use mq_protocol::properties::{Properties, name};
use mq_protocol::{compression, sys_flag};
use mq_test_support::{BlockingFrameClient, TIMEOUT, try_eventually};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use serde_json::json;

/// A classic producer compresses from 4 KiB, which a key of three letters then exceeds.
const KEYS_IN_BODY: usize = 2000;
/// The size of a pull.
const BATCH: u32 = 32;

/// Serves a request that needs only the admin client.
pub(super) async fn administer(options: ClientOptions, request: &[&str]) -> Result<String> {
    let admin = Admin::new(options)?;
    match *request {
        ["topic", topic, queues, ref attributes @ ..] => create_topic(&admin, topic, queues.parse()?, attributes).await,
        ["group", group, ref settings @ ..] => {
            admin.put_group(&group_config(group, settings)?).await?;
            Ok(String::new())
        }
        [verb @ ("read" | "queues"), topic, count] => {
            let count: usize = count.parse()?;
            let describe: fn(&ReceivedMessage) -> String = if verb == "read" { body } else { body_with_queue };
            Ok(try_eventually("the topic has its messages", async || read(&admin, topic, count, describe).await)
                .await?)
        }
        ["consumers", group] => {
            Ok(try_eventually("the group has a consumer", async || consumers(&admin, group).await).await?)
        }
        ["settled", topic] => {
            try_eventually("no half message is open", async || ensure_settled(&admin, topic).await).await?;
            Ok(String::new())
        }
        _ => bail!("clients/grpc/README.md has no such request"),
    }
}

async fn create_topic(admin: &Admin, topic: &str, queues: u32, attributes: &[&str]) -> Result<String> {
    let settings =
        TopicSettings { attributes: Some(attribute_changes(attributes)), ..TopicSettings::with_queues(queues) };
    admin.create_topic(topic, settings).await?;
    try_eventually("the topic has a route", async || admin.route(topic).await).await?;
    Ok(String::new())
}

/// Creates a topic on this broker only, as `mqadmin updateTopic -b` does.
pub(super) fn create_local_topic(broker: SocketAddr, topic: &str, queues: i32, attributes: &[&str]) -> Result<()> {
    let header = CreateTopic {
        topic: topic.into(),
        default_topic: None,
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: perm::READ_WRITE as i32,
        topic_filter_type: Some("SINGLE_TAG".into()),
        topic_sys_flag: None,
        order: None,
        attributes: Some(attribute_changes(attributes).into()),
        force: None,
    };
    let command = Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header);
    succeeded(BlockingFrameClient::connect(broker)?.call(command, TIMEOUT)?).map(drop)
}

fn attribute_changes(attributes: &[&str]) -> String {
    attributes.iter().map(|attribute| format!("+{attribute}")).collect::<Vec<_>>().join(",")
}

fn group_config(group: &str, settings: &[&str]) -> Result<SubscriptionGroupConfig> {
    let mut config = SubscriptionGroupConfig { group_name: group.into(), ..SubscriptionGroupConfig::default() };
    for setting in settings {
        match setting.split_once('=').with_context(|| format!("{setting} has no value"))? {
            ("fifo", value) => config.consume_message_orderly = value.parse()?,
            ("retries", value) => config.retry_max_times = value.parse()?,
            ("consume-timeout", minutes) => config.consume_timeout_minute = minutes.parse()?,
            ("backoff", millis) => {
                let millis: u64 = millis.parse()?;
                config.group_retry_policy = json!({"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [millis]}});
            }
            (attribute, value) => _ = config.attributes.insert(format!("+{attribute}"), value.to_owned()),
        }
    }
    Ok(config)
}

fn body(message: &ReceivedMessage) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

fn body_with_queue(message: &ReceivedMessage) -> String {
    format!("{}@{}:{}", body(message), message.queue.broker_name, message.queue.queue_id)
}

async fn read(
    admin: &Admin,
    topic: &str,
    min_count: usize,
    describe: fn(&ReceivedMessage) -> String,
) -> Result<String> {
    let mut bodies = Vec::new();
    for queue in admin.readable_queues(topic).await? {
        let keep = |message: ReceivedMessage| {
            bodies.push(describe(&message));
            ControlFlow::Continue(())
        };
        admin.scan(&queue, QueueOffset(0), &Filter::all(), BATCH, keep).await?;
    }
    ensure!(bodies.len() >= min_count, "{topic} has {} messages", bodies.len());
    bodies.sort();
    Ok(bodies.join(" "))
}

async fn consumers(admin: &Admin, group: &str) -> Result<String> {
    let client_ids: Vec<_> = admin.members(group).await?.into_keys().collect();
    ensure!(!client_ids.is_empty(), "{group} is offline");
    Ok(client_ids.join(" "))
}

async fn ensure_settled(admin: &Admin, topic: &str) -> Result<()> {
    let query = TxnListQuery { topic: Some(topic.into()), ..TxnListQuery::default() };
    for master in admin.masters().await? {
        let open = admin.transactions(&master, &query).await?.rows;
        ensure!(open.is_empty(), "these half messages wait: {open:?}");
    }
    Ok(())
}

/// Sends the frame itself, because our client compresses only with zlib.
pub(super) fn send(broker: SocketAddr, topic: &str, codec: &str, key: &str) -> Result<String> {
    let (sys_flag, body) = compress(codec, key.repeat(KEYS_IN_BODY).as_bytes())?;
    let mut properties = Properties::default();
    properties.set(name::KEYS, key);
    let plain = SendMessage::new("remoting-producers".into(), topic.into());
    let header = SendMessage { sys_flag, properties: Some(properties.encode()), ..plain };
    let command = Command::request_with(request::SEND_MESSAGE, &header).with_body(body);
    succeeded(BlockingFrameClient::connect(broker)?.call(command, TIMEOUT)?)?;
    Ok(String::new())
}

/// Returns the sys flag that the Java client sets for this codec, and the body.
fn compress(codec: &str, body: &[u8]) -> Result<(i32, Vec<u8>)> {
    Ok(match codec {
        "none" => (0, body.to_vec()),
        "lz4" => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(body)?;
            (sys_flag::COMPRESSED | 0x100, encoder.finish()?)
        }
        "zstd" => (sys_flag::COMPRESSED | 0x200, compress_to_vec(body, CompressionLevel::Fastest)),
        "zlib" => (sys_flag::COMPRESSED | 0x300, compression::deflate_zlib(body).to_vec()),
        _ => bail!("{codec} is not none, zlib, lz4 or zstd"),
    })
}
