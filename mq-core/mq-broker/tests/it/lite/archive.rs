//! Tests of lite topics whose messages only the archive has.

use mq_broker::LiteStart;
use mq_store::Clock;

use super::*;
use crate::tier::TierEnv;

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
