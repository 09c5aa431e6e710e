//! Tests of lite topics whose messages only the archive has.

use futures_util::TryStreamExt;
use mq_broker::LiteStart;
use mq_broker::tier::object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use mq_protocol::body::{LiteGroupInfo, ParentTopicInfo};
use mq_protocol::codes::request;
use mq_protocol::header::{GetLiteGroupInfo, ResetOffset, TopicName};
use mq_store::Clock;
use mq_store::backend::CrashBackend;

use super::*;
use crate::retention::{HOUR, metric};
use crate::tier::{SMALL_DISK, TierEnv};

#[tokio::test]
async fn archived_lite_messages_come_in_order_before_local_ones() {
    for restarts in [false, true] {
        let tier = TierEnv::new();
        let mut broker = tier.start().await;
        let mut client = LiteClient::set_up(&broker.node, &[]).await;
        for words in ["a1 b1 a2", "a3 a4"] {
            client.send(words).await;
            tier.remove_local_files(&mut broker.connect().await).await;
        }
        client.send("a5").await;
        if restarts {
            (broker, client) = restart(broker, client, tier.start()).await;
        }
        client.subscribe(ADD, &["a"]).await.unwrap();
        let messages = client.wait().await;
        assert_eq!(bodies(&messages), ["a1", "a2", "a3", "a4", "a5"], "restarts: {restarts}");
        assert_eq!(offsets(&messages), [0, 1, 2, 3, 4], "restarts: {restarts}");
        drop(client);
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn subscription_begins_at_the_time_of_an_archived_message() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.send("a1").await;
    tier.env.clock.advance(Duration::from_secs(1));
    let start = LiteStart::Time(tier.env.clock.now());
    client.send("a2 a3").await;
    tier.remove_local_files(&mut broker.connect().await).await;
    client.subscribe(LiteSubscriptionChange::Add(Some(start)), &["a"]).await.unwrap();
    assert_eq!(bodies(&client.wait().await), ["a2", "a3"]);
}

#[tokio::test]
async fn lite_message_does_not_fill_a_small_disk() {
    let disk = CrashBackend::new();
    let tier = TierEnv::on(&disk);
    let broker = tier.start_with(SMALL_DISK).await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.send("a1").await;
    tier.send_more_than_fits(&disk, &mut broker.connect().await).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    assert_eq!(bodies(&client.wait().await), ["a1"]);
}

#[tokio::test]
async fn reset_goes_to_the_time_of_an_archived_message_as_its_dry_run_says() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.send("a1").await;
    tier.env.clock.advance(Duration::from_secs(1));
    let timestamp = tier.env.clock.now();
    client.send("a2 a3").await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    assert_eq!(client.consume().await.len(), 3);
    let mut tool = broker.connect().await;
    tier.remove_local_files(&mut tool).await;

    let dry_run = GetLiteGroupInfo { group: GROUP.into(), lite_topic: None, top_k: None, reset_to: Some(timestamp) };
    let info: LiteGroupInfo = read(&mut tool, Command::request_with(request::GET_LITE_GROUP_INFO, &dry_run)).await;
    assert_eq!(info.consumed_after_reset, Some(1));
    let reset = ResetOffset {
        topic: PARENT.into(),
        group: GROUP.into(),
        timestamp,
        is_force: Some(true),
        queue_id: None,
        offset: None,
    };
    call_ok(&mut tool, Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    assert_eq!(bodies(&client.wait().await), ["a2", "a3"]);
}

#[tokio::test]
async fn unread_archived_lite_messages_count_as_expiring() {
    let tier = TierEnv::new();
    let broker = tier.start_with("tieredStoreFileReservedTime=100\ncleanResourceInterval=10\n").await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    for (words, hours) in [("a1 b1 a2", 70), ("a3", 10)] {
        client.send(words).await;
        tier.remove_local_files(&mut broker.connect().await).await;
        tier.env.clock.advance(HOUR * hours);
    }
    eventually("two messages expire soon", async || metric(&broker, "checkback_expiring_messages") == 2).await;
}

#[tokio::test]
async fn longer_retention_brings_expired_lite_messages_back() {
    let tier = TierEnv::new();
    let broker = tier.start_with("tieredStoreFileReservedTime=100\ncleanResourceInterval=10\n").await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let set_hours = async |hours: u32| {
        let attributes = [("message.type", "LITE".to_owned()), ("reserve.time", hours.to_string())];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value)).into();
        let topic = TopicConfig { attributes, ..TopicConfig::new(PARENT, 4, perm::READ_WRITE) };
        client.service.put_topics(&client.connection, vec![topic]).await.unwrap();
    };
    client.send("a1 a2").await;
    tier.env.clock.advance(2 * HOUR);
    client.send("b1").await;
    let lite_topics = async || {
        let request = Command::request_with(request::GET_PARENT_TOPIC_INFO, &TopicName { topic: PARENT.into() });
        read::<ParentTopicInfo>(&mut broker.connect().await, request).await.lite_topic_count
    };
    eventually("both are indexed", async || lite_topics().await == 2).await;
    set_hours(1).await;
    eventually("the older one ends", async || lite_topics().await == 1).await;
    set_hours(100).await;
    eventually("it is back", async || lite_topics().await == 2).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    assert_eq!(bodies(&client.wait().await), ["a1", "a2"]);
}

#[tokio::test]
async fn start_skips_only_the_lite_messages_of_a_missing_object() {
    let tier = TierEnv::new();
    let broker = tier.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let mut places = Vec::new();
    for words in ["a1", "a2", "a3"] {
        let start = broker.broker.tier_status().committed_end.0;
        client.send(words).await;
        places.push(start..broker.broker.tier_status().committed_end.0);
        tier.remove_local_files(&mut broker.connect().await).await;
    }
    let objects: Vec<ObjectMeta> = tier.bucket.objects().list(None).try_collect().await.unwrap();
    for key in objects.into_iter().map(|object| object.location).filter(|key| key.as_ref().contains("/log/")) {
        let bounds: Vec<u64> = key.filename().unwrap().split('-').take(2).map(|bound| bound.parse().unwrap()).collect();
        if bounds[0] < places[1].end && places[1].start < bounds[1] {
            tier.bucket.objects().delete(&key).await.unwrap();
        }
    }
    let (_broker, client) = restart(broker, client, tier.start()).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    assert_eq!(bodies(&client.wait().await), ["a1", "a3"]);
}
