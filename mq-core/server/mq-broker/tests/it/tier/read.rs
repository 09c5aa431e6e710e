//! Tests of reads: archived messages are served like local ones, and deleted or expired ones are hidden.

use std::time::Duration;

use futures_util::TryStreamExt;
use mq_broker::tier::object_store::{ObjectStore, ObjectStoreExt};
use mq_broker::tier::testing::BucketFault;
use mq_protocol::body::{self, ConsumeStats, QueueKey, SubscriptionGroupConfig, TopicStats};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language, release_version};
use mq_protocol::header::{OffsetResponse, PopMessage};
use mq_protocol::ids::LogOffset;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record;
use mq_test_support::{equal, eventually, matching};

use super::TierEnv;
use crate::consumer_control::reset;
use crate::group::call_ok;
use crate::harness::{
    BrokerEnv, Client, PullBuilder, START, SendBuilder, TestBroker, commit_offset, pulled, query_offset,
};
use crate::pop::{self, PoppedMessage};
use crate::retries::back;
use crate::sql_filters::inline;
use crate::topics_and_groups::{create, delete};
use crate::users::{command, view};

/// A part is a whole file, so that one read of the archive has all messages of [`prepare`].
const SETTINGS: &str = "tieredStorePartBytes=65536\nenablePropertyFilter=true\n";
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Creates groups, and sends the messages 0 to 5 to topic `T`, a second apart. Returns their log offsets.
pub(crate) async fn prepare(env: &BrokerEnv, client: &mut Client) -> Vec<LogOffset> {
    let by_time = format!("timestamp:{}", START.plus(3 * SECOND).0);
    for (name, from) in [
        ("g", None),
        ("orderly", None),
        ("first", Some("first")),
        ("time", Some(&*by_time)),
        ("pop-time", Some(&*by_time)),
    ] {
        let attributes = from.map(|from| ("+consume.from".to_owned(), from.to_owned())).into_iter().collect();
        let group = SubscriptionGroupConfig { group_name: name.into(), attributes, ..Default::default() };
        let request = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        call_ok(client, request.with_body(body::to_json(&group))).await;
    }
    let mut places = Vec::new();
    for number in 0..6 {
        let tag = if number % 2 == 0 { "even" } else { "odd" };
        let send = SendBuilder::to("T").property("TAGS", tag).property("KEYS", "key").property("n", number.to_string());
        let sent = client.send(send.body(number.to_string())).await;
        places.push(parse_offset_id(&sent.msg_id).unwrap().1);
        env.clock.advance(SECOND);
    }
    places
}

/// Starts a broker whose messages of [`prepare`] are only in the bucket.
async fn archived() -> (TierEnv, TestBroker, Client, Vec<LogOffset>) {
    let tier = TierEnv::new();
    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    let places = prepare(&tier.env, &mut client).await;
    tier.remove_local_files(&mut client).await;
    (tier, broker, client, places)
}

fn of_queue(code: i32, fields: &[(&'static str, &str)]) -> Command {
    let mut all = vec![("topic", "T"), ("queueId", "0")];
    all.extend_from_slice(fields);
    command(code, &all)
}

fn by_key() -> Command {
    let end = i64::MAX.to_string();
    let fields = [("topic", "T"), ("key", "key"), ("maxNum", "32"), ("beginTimestamp", "0"), ("endTimestamp", &*end)];
    command(request::QUERY_MESSAGE, &fields)
}

/// Returns each kind of read, and whether it needs the messages themselves. Footers may answer the others.
fn reads(places: &[LogOffset]) -> Vec<(&'static str, bool, Command)> {
    let third = START.plus(2 * SECOND).0;
    let time = third.to_string();
    let search = |boundary: &str| {
        of_queue(request::SEARCH_OFFSET_BY_TIMESTAMP, &[("timestamp", &*time), ("boundaryType", boundary)])
    };
    let pull = |from| PullBuilder::new("T", 0, from);
    vec![
        ("pull", true, pull(0).command()),
        ("pull that may wait", true, pull(4).waiting(HOUR).command()),
        ("pull by tag", true, pull(0).tags("odd").command()),
        ("pull by SQL", true, inline(pull(0), "n > 3").command()),
        ("peek", true, of_queue(request::PEEK_MESSAGE, &[("consumerGroup", "g"), ("maxMsgNums", "2")])),
        ("pop", true, pop::command(&PopMessage { max_msg_nums: 4, ..pop::pop("g", "T") })),
        ("orderly pop", true, pop::command(&PopMessage { order: Some(true), ..pop::pop("orderly", "T") })),
        ("pop from a time", true, pop::command(&PopMessage { queue_id: 0, ..pop::pop("pop-time", "T") })),
        ("view", true, view(places[1])),
        ("query", true, by_key()),
        ("send back", true, back(places[2], "g", -1, None)),
        ("earliest time", true, of_queue(request::GET_EARLIEST_MSG_STORETIME, &[])),
        ("min offset", false, of_queue(request::GET_MIN_OFFSET, &[])),
        ("first offset of a time", false, search("LOWER")),
        ("last offset of a time", false, search("UPPER")),
        ("start at the first", false, query_offset("first", "T", 0, None)),
        ("start at a time", false, query_offset("time", "T", 0, None)),
        ("reset", false, reset(third, 0, -1)),
    ]
}

/// Returns what a client learns from a response.
fn outcome(response: &Command) -> String {
    let fields = ["offset", "timestamp", "nextBeginOffset", "minOffset", "maxOffset", "msgOffsetInfo"];
    let bodies = record::decode_all(&response.body).map_or_else(
        |_| vec![response.body.clone()],
        |all| all.into_iter().map(|stored| stored.message.body).collect(),
    );
    format!("{} {:?} {bodies:?}", response.code, fields.map(|name| response.ext.get(name)))
}

pub(crate) async fn outcomes(client: &mut Client, places: &[LogOffset]) -> Vec<(&'static str, String)> {
    let mut outcomes = Vec::new();
    for (name, _, read) in reads(places) {
        outcomes.push((name, outcome(&call_ok(client, read).await)));
    }
    outcomes
}

pub(crate) async fn local_outcomes() -> Vec<(&'static str, String)> {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.live.property_filter = true).await;
    let mut client = broker.connect().await;
    let places = prepare(&env, &mut client).await;
    outcomes(&mut client, &places).await
}

/// Waits until the archive is listed.
pub(crate) async fn min_offset(client: &mut Client) -> u64 {
    call_ok(client, of_queue(request::GET_MIN_OFFSET, &[])).await.header::<OffsetResponse>().unwrap().offset.0
}

/// Asserts that the messages of [`prepare`] are found neither by a pull, nor by key, nor by id.
pub(crate) async fn assert_hidden(client: &mut Client, places: &[LogOffset]) {
    assert_eq!(min_offset(client).await, 6);
    let (code, next, ..) = pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await);
    assert_eq!((code, next), (response::PULL_OFFSET_MOVED, 6));
    let missing = client.call(view(LogOffset(1 << 40))).await.code;
    for (request, expected) in [(by_key(), response::QUERY_NOT_FOUND), (view(places[0]), missing)] {
        eventually("nothing is found", async || equal(client.call(request.clone()).await.code, expected)).await;
    }
}

#[tokio::test]
async fn every_read_finds_archived_messages_like_local_ones() {
    let (_tier, _broker, mut client, places) = archived().await;
    assert_eq!(outcomes(&mut client, &places).await, local_outcomes().await);
}

#[tokio::test]
async fn reads_fail_without_moving_an_offset_while_the_bucket_is_down() {
    let expected = local_outcomes().await;
    let (tier, broker, _, places) = archived().await;
    broker.stop().await.unwrap();
    tier.bucket.set_fault(Some(BucketFault::Down));
    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    for ((name, needs_messages, read), (_, local)) in reads(&places).into_iter().zip(&expected) {
        if name == "reset" {
            // If it succeeds, it moves the group of the pops.
            continue;
        }
        let response = client.call(read).await;
        let is_answered = !needs_messages && outcome(&response) == *local;
        assert!(response.code == response::SERVICE_NOT_AVAILABLE || is_answered, "{name}: {}", outcome(&response));
    }
    tier.bucket.set_fault(None);
    eventually("the archive is listed", async || {
        tier.env.clock.advance(SECOND);
        equal(client.call(PullBuilder::new("T", 0, 0).command()).await.code, response::SUCCESS)
    })
    .await;
    assert_eq!(outcomes(&mut client, &places).await, expected);
}

/// The Java 4 client takes every error code for "no offset", and would start at the queue's end. It retries after a
/// successful response without an offset.
#[tokio::test]
async fn java_4_gets_neither_an_offset_nor_an_error_code_while_the_bucket_is_down() {
    let (tier, broker, ..) = archived().await;
    broker.stop().await.unwrap();
    tier.bucket.set_fault(Some(BucketFault::Down));
    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    for (release, group, code) in [
        ("4.9.8", "first", response::SUCCESS),
        ("4.9.8", "time", response::SUCCESS),
        ("4.9.8", "g", response::QUERY_NOT_FOUND),
        ("5.0.0", "first", response::SERVICE_NOT_AVAILABLE),
    ] {
        let version = release_version(release).unwrap();
        let query = Command { language: Language::JAVA, version, ..query_offset(group, "T", 0, None) };
        let response = client.call(query).await;
        assert_eq!((response.code, response.ext.get("offset")), (code, None), "{release} {group}");
    }
}

#[tokio::test]
async fn failed_read_by_log_offset_names_no_object() {
    let (tier, _broker, mut client, places) = archived().await;
    tier.bucket.set_fault(Some(BucketFault::WrongCredentials));
    for read in [view(places[1]), back(places[2], "g", 0, None)] {
        let response = client.call(read).await;
        assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE);
        assert!(!response.remark.as_deref().unwrap().contains('/'), "{:?}", response.remark);
    }
}

#[tokio::test]
async fn pop_serves_local_queues_while_the_bucket_hangs() {
    let (tier, _broker, mut client, _) = archived().await;
    let mut send = SendBuilder::to("T").body("local");
    send.header.queue_id = 1;
    client.send(send).await;
    call_ok(&mut client, commit_offset("g", "T", 0, 0)).await;
    tier.bucket.set_fault(Some(BucketFault::Paused));
    let popped = pop::popped(&mut client, &pop::pop("g", "T")).await;
    assert!(popped.iter().any(|message| message.body() == "local"), "{popped:?}");
}

#[tokio::test]
async fn pop_serves_lower_priorities_while_an_object_of_a_higher_one_is_missing() {
    let tier = TierEnv::new();
    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 2, 6, "+message.type=PRIORITY")).await;
    let group = body::to_json(&SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() });
    call_ok(&mut client, Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group)).await;
    for (priority, queue) in [("1", 1), ("0", 0)] {
        client.send(SendBuilder::to("T").property("_SYS_MSG_PRIORITY_", priority).body(priority)).await;
        tier.remove_local_files(&mut client).await;
        call_ok(&mut client, commit_offset("g", "T", queue, 0)).await;
    }
    let objects = tier.bucket.objects();
    let listed: Vec<_> = objects.list(None).try_collect().await.unwrap();
    let first_part =
        listed.iter().map(|object| &object.location).filter(|path| path.to_string().contains("/log/")).min();
    objects.delete(first_part.unwrap()).await.unwrap();
    let request = pop::pop("g", "T");
    let response = eventually("the lower priority is served", async || {
        matching(client.call(pop::command(&request)).await, |response| response.code == response::SUCCESS)
    })
    .await;
    let popped = record::decode_all(&response.body).unwrap();
    assert_eq!(popped.iter().map(|stored| &stored.message.body[..]).collect::<Vec<_>>(), [b"0"]);
}

#[tokio::test]
async fn reads_beyond_the_limit_fail_at_once_while_the_bucket_hangs() {
    let (tier, _broker, mut client, _) = archived().await;
    tier.bucket.set_fault(Some(BucketFault::Paused));
    let mut last = 0;
    for _ in 0..23 {
        for _ in 0..100 {
            last = client.post(PullBuilder::new("T", 0, 0).command()).await;
        }
        client.send(SendBuilder::to("T")).await;
    }
    let response = client.response(last).await;
    assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE);
    assert!(response.remark.unwrap().contains("too many reads"));
}

#[tokio::test]
async fn statistics_have_the_time_of_the_last_archived_message_without_the_bucket() {
    let (tier, _broker, mut client, _) = archived().await;
    call_ok(&mut client, commit_offset("g", "T", 0, 6)).await;
    tier.bucket.set_fault(Some(BucketFault::Paused));
    let queue = QueueKey::new("broker-a", "T", 0);
    let stored = START.plus(5 * SECOND).0;
    let response = call_ok(&mut client, command(request::GET_TOPIC_STATS_INFO, &[("topic", "T")])).await;
    let topic: TopicStats = body::from_json("topic stats", &response.body).unwrap();
    assert_eq!(topic.offset_table[&queue].last_update_timestamp, stored);
    let response = call_ok(&mut client, command(request::GET_CONSUME_STATS, &[("consumerGroup", "g")])).await;
    let group: ConsumeStats = body::from_json("consume stats", &response.body).unwrap();
    assert_eq!(group.offset_table[&queue].last_timestamp, stored);
}

#[tokio::test]
async fn unacknowledged_archived_message_is_delivered_again() {
    let (tier, _broker, mut client, _) = archived().await;
    let popped = pop::popped(&mut client, &pop::pop("g", "T")).await;
    assert_eq!(popped.len(), 6);
    for message in &popped[1..] {
        call_ok(&mut client, message.ack()).await;
    }
    tier.env.clock.advance(60 * SECOND);
    let again = eventually("the message is revived", async || {
        tier.env.clock.advance(SECOND);
        matching(pop::popped(&mut client, &pop::pop("g", "T")).await, |again| !again.is_empty())
    })
    .await;
    assert_eq!(again.iter().map(PoppedMessage::body).collect::<Vec<_>>(), ["0"]);
}

#[tokio::test]
async fn group_that_starts_at_the_end_does_not_replay_the_archive() {
    let (_tier, _broker, mut client, _) = archived().await;
    assert_eq!(client.offset("orderly", "T", 0, None).await, Err(response::QUERY_NOT_FOUND));
    let from_last = PopMessage { init_mode: PopMessage::INIT_AT_LAST, ..pop::pop("g", "T") };
    assert!(pop::popped(&mut client, &from_last).await.is_empty());
    assert_eq!(client.offset("g", "T", 0, None).await, Ok(6));
}

#[tokio::test]
async fn deleted_topic_stays_hidden_in_the_archive() {
    let (tier, broker, mut client, places) = archived().await;
    call_ok(&mut client, delete("T")).await;
    client.send(SendBuilder::to("T")).await;
    assert_hidden(&mut client, &places).await;
    broker.stop().await.unwrap();

    let broker = tier.start_with(SETTINGS).await;
    let mut client = broker.connect().await;
    assert_hidden(&mut client, &places).await;
    tier.remove_local_files(&mut client).await;
    assert_hidden(&mut client, &places).await;
}

#[tokio::test]
async fn reserve_time_hides_archived_messages_of_its_topic_only() {
    let tier = TierEnv::new();
    let broker = tier.start_with(&format!("{SETTINGS}cleanResourceInterval=10\n")).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 1, 6, "+reserve.time=1")).await;
    let places = prepare(&tier.env, &mut client).await;
    tier.remove_local_files(&mut client).await;
    assert_eq!(min_offset(&mut client).await, 0);
    tier.env.clock.advance(2 * HOUR);
    let mut client = broker.connect().await;
    eventually("the messages expire", async || equal(min_offset(&mut client).await, 6)).await;
    assert_hidden(&mut client, &places).await;
    assert_eq!(client.pull(PullBuilder::new("Fill", 0, 0)).await[0].queue_offset.0, 0);
}

#[tokio::test]
async fn reserve_time_hides_local_messages_until_it_is_raised() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.clean_interval = Duration::from_millis(10)).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 1, 6, "+reserve.time=1")).await;
    let places = prepare(&env, &mut client).await;
    env.clock.advance(2 * HOUR);
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    eventually("the messages expire", async || equal(min_offset(&mut client).await, 6)).await;
    assert_hidden(&mut client, &places).await;
    call_ok(&mut client, create("T", 1, 6, "+reserve.time=72")).await;
    eventually("the messages are back", async || equal(min_offset(&mut client).await, 0)).await;
}

#[tokio::test]
async fn reserve_time_beyond_the_local_files_needs_the_tier() {
    let broker = BrokerEnv::new().start().await;
    let response = broker.connect().await.call(create("T", 1, 6, "+reserve.time=73")).await;
    assert_eq!(response.code, response::INVALID_PARAMETER);
    assert!(response.remark.unwrap().contains("turn on the tier"));
}
