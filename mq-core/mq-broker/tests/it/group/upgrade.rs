//! A group with replicas of two versions. `groupProtocolVersion` makes this program behave like the previous version.

use mq_protocol::ids::ProtocolVersion;

use super::*;
use crate::harness::Send;

const PREVIOUS: ProtocolVersion = ProtocolVersion(1);

#[tokio::test]
async fn a_group_writes_newer_records_only_once_all_replicas_read_them_and_then_refuses_older_replicas() {
    let mut group = Group::start(&format!("groupProtocolVersion={PREVIOUS}\n")).await;
    for machine in 0..3 {
        // The last replica would end at a newer record, because it applies all records before it leads.
        group.transfer(2).await;
        assert!(group.state().await.protocol <= PREVIOUS);
        group.in_sync(3).await;
        group.kill(machine).await;
        group.machines[machine].config.replication.protocol = None;
        group.switch_on(machine);
        group.in_sync(3).await;
        group.transfer(machine).await;
        done(&mut group.connect(machine).await, Send::to("T").body(machine.to_string()).command()).await;
    }
    group.assert_equal_logs().await;
    assert_eq!(distinct_bodies(&mut group.connect(2).await, "T").await, ["0", "1", "2"]);

    group.stop(0).await;
    group.machines[0].config.replication.protocol = Some(PREVIOUS);
    group.switch_on(0);
    let error = group.ended(0).await.unwrap_err().to_string();
    assert!(error.contains("the log needs version 2"), "{error}");

    group.wipe(0);
    group.switch_on(0);
    let problem = || group.status(0).and_then(|status| status.problem).unwrap_or_default();
    until(async || problem().contains("the group has moved on to version 2")).await;
}
