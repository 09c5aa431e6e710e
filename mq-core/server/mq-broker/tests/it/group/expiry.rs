//! Replicas agree about the offsets of queues whose messages have expired.

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_store::{Store, StoreOptions};
use mq_test_support::{eventually, matching};

use super::*;
use crate::expired_queues::{self, queues, send_every_kind};
use crate::harness::SendBuilder;
use crate::retention::HOUR;

#[tokio::test]
async fn expired_queues_continue_at_their_ends_after_all_disks_were_replaced() {
    let mut group = Group::start(expired_queues::SETTINGS).await;
    send_every_kind(&mut group.connect(group.in_sync(3).await).await, &group.clock, "old").await;
    let mut expired = Vec::new();
    for machine in 0..3 {
        let mut client = group.connect(machine).await;
        expired = eventually("all queues have expired", async || {
            call_ok(&mut client, SendBuilder::to("Fill").body(vec![7; 32 << 10]).command()).await;
            group.clock.advance(HOUR);
            group.clean_logs().await;
            matching(queues(&mut client).await, |queues| queues.iter().all(|queue| queue.start == queue.end))
        })
        .await;
    }
    for machine in 0..3 {
        group.in_sync(3).await;
        group.kill(machine).await;
        group.wipe(machine);
        group.power_on(machine);
        group.in_sync(3).await;
    }
    group.cut_power(&[0, 1, 2], CrashMode::Drop, 0).await;
    (0..3).for_each(|machine| group.power_on(machine));
    let mut client = group.connect(group.in_sync(3).await).await;
    assert_eq!(queues(&mut client).await, expired);
    send_every_kind(&mut client, &group.clock, "new").await;
    for topic in ["T", "Txn", "Level", "Timer"] {
        assert_eq!(distinct_bodies(&mut client, topic).await, ["new"], "{topic}");
    }
    group.assert_equal_logs().await;
}

#[tokio::test]
async fn a_replica_whose_queue_disagrees_with_the_log_keeps_running_and_says_so() {
    let mut group = Group::start("").await;
    group.transfer(0).await;
    group.kill(2).await;
    let options =
        StoreOptions { is_follower: true, index: None, committed: Some(Default::default()), ..StoreOptions::default() };
    let (store, _) = Store::open(Arc::new(group.machines[2].disk.clone()), options, group.clock.clone()).unwrap();
    store.continue_queues(&[("T".into(), QueueId(0), QueueOffset(9))]).unwrap();
    store.close().unwrap();
    call_ok(&mut group.connect(0).await, SendBuilder::to("T").command()).await;
    group.power_on(2);
    let problem = || group.status(2).and_then(|status| status.problem).unwrap_or_default();
    eventually("the replica reports the gap", async || {
        problem().contains("has offset 0 of topic T queue 0, and 9 is next")
    })
    .await;
    call_ok(&mut group.connect(2).await, SendBuilder::to("T").command()).await;
}
