//! With the tier on, a replica that was away replaces its log by itself.

use mq_broker::tier::testing::FaultyStore;

use super::*;
use crate::harness::SendBuilder;
use crate::tier::{SMALL_FILES, TAIL_INTERVAL, fill_files, use_bucket};

#[tokio::test]
async fn replica_copies_the_local_files_anew_when_its_log_ends_before_them() {
    let bucket = FaultyStore::new();
    let mut group = Group::prepare(1, SMALL_FILES).await;
    group.machines.iter_mut().for_each(|machine| use_bucket(&mut machine.config, &bucket));
    group.bootstrap().await;
    let [away, _] = others(group.in_sync(3).await);
    let mut client = group.connect(others(away)[0]).await;
    call_ok(&mut client, SendBuilder::to("T").body("early").command()).await;
    group.kill(away).await;
    let end = group.status(group.in_sync(2).await).unwrap().end;

    fill_files(&mut client, 3).await;
    for machine in others(away) {
        eventually("the files that the replica needs are gone", async || {
            group.clock.advance(TAIL_INTERVAL);
            group.clean_logs().await;
            group.status(machine).is_some_and(|status| status.min > end)
        })
        .await;
    }
    group.power_on(away);
    group.in_sync(3).await;
    assert!(group.status(away).unwrap().min > end);
    group.transfer(away).await;
    assert_eq!(distinct_bodies(&mut group.connect(away).await, "T").await, ["early"]);
}
