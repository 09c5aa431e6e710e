//! The replicas of a quiet group follow their master into the next file.

use super::*;
use crate::file_roll::{FILE_BYTES, QUIET};
use crate::harness::SendBuilder;
use crate::retention::HOUR;

#[tokio::test]
async fn replicas_have_equal_logs_after_their_master_has_ended_a_file() {
    let group = Group::start_stable(QUIET).await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    call_ok(&mut client, SendBuilder::to("T").body("old").command()).await;
    group.clock.advance(HOUR * 23);
    eventually("the file ends", async || group.status(master).is_some_and(|status| status.end.0 > FILE_BYTES)).await;
    call_ok(&mut client, SendBuilder::to("T").body("new").command()).await;
    group.assert_equal_logs().await;
    let [successor, _] = others(master);
    group.transfer(successor).await;
    assert_eq!(distinct_bodies(&mut group.connect(successor).await, "T").await, ["old", "new"]);
}
