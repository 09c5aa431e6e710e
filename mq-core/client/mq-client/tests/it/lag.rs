//! Tests of how far a group is behind.

use mq_admin::{Admin, TopicSettings};
use mq_client::{Client, ClientError, ClientOptions, Message, Producer, RouteError};
use mq_embedded::{Cluster, ClusterOptions};
use mq_test_support::{equal, eventually};

use crate::cluster::TEST_TIMEOUT;

#[tokio::test]
async fn lag_skips_a_broker_that_was_removed_but_not_one_that_is_down() {
    let named = |name| ClusterOptions { configuration: format!("brokerName={name}\n"), ..ClusterOptions::default() };
    let kept = Cluster::start(named("kept")).await.expect("starts");
    let namesrv = kept.name_servers();
    let lost = Cluster::start_with(named("lost"), None, |config| config.name_servers = vec![namesrv.clone()]);
    let mut lost = lost.await.expect("starts");
    let view = kept.node().expect("runs").watch_cluster();
    eventually("both masters are known", async || equal(view.borrow().masters.len(), 2)).await;
    let admin = Admin::new(ClientOptions::new(&namesrv)).expect("valid");
    admin.create_topic("T", TopicSettings::with_queues(1)).await.expect("created");
    let producer = Producer::builder(&namesrv).group("p").send_timeout(TEST_TIMEOUT).build().await.expect("valid");
    let queues = producer.queues("T").await.expect("a route");
    for queue in &queues {
        producer.send_to_queue(Message::new("T", "one"), queue).await.expect("stored");
    }
    let ends = eventually("both messages are in their queues", async || {
        let ends = admin.client().ends("T").await.ok()?;
        (ends.iter().map(|(_, end)| end.0).sum::<u64>() == 2).then_some(ends)
    })
    .await;
    // Each new client reads the present route.
    let lag = async || Client::new(ClientOptions::new(&namesrv)).expect("valid").lag_before("g", &ends).await;
    assert_eq!(lag().await, Ok(2));

    let is_down = |lag| matches!(lag, Err(ClientError::Route(RouteError::NoBroker { .. })));
    lost.stop_broker().await.expect("stops");
    eventually("the broker has left the route", async || is_down(lag().await)).await;

    eventually("the broker is removed", async || admin.remove_lost_broker("lost", "kept").await).await;
    eventually("only the other queue counts", async || equal(lag().await, Ok(1))).await;
}
