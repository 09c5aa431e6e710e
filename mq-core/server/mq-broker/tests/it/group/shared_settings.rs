//! Replicas whose settings differ: none of them may lose what the group keeps.

use mq_broker::tier::testing::FaultyStore;

use super::*;
use crate::harness::SendBuilder;
use crate::settings::{update, value_of};
use crate::tier::{SMALL_FILES, archive_all, assert_archive_keeps_90_days, status};

const DISABLE: &str = "tieredStorageLevel=DISABLE";

async fn start_with_two(settings: &str) -> Group {
    start_with(&[0, 1], settings).await
}

/// Starts a group with a tier, in which only some machines have these settings. Machine 0 is the first master.
async fn start_with(machines: &[usize], settings: &str) -> Group {
    let bucket = FaultyStore::new();
    let common = format!("{SMALL_FILES}serverChannelMaxIdleTimeSeconds=0");
    let mut group = Group::prepare_with_heartbeat_timeout(1, Duration::from_secs(3600), &common).await;
    (0..3).for_each(|machine| group.use_bucket(machine, &bucket));
    machines.iter().for_each(|machine| group.configure(*machine, settings));
    group.bootstrap().await;
    group
}

async fn connect_to_new_master(group: &Group, machine: usize) -> Client {
    group.in_sync(3).await;
    group.transfer(machine).await;
    group.connect(machine).await
}

#[tokio::test]
async fn archive_keeps_its_retention_when_a_replica_with_the_default_leads() {
    let group = start_with_two("tieredStoreFileReservedTime=2160").await;
    let mut client = connect_to_new_master(&group, 2).await;
    assert_archive_keeps_90_days(&mut client, &group.clock).await;
}

#[tokio::test]
async fn only_a_tool_shortens_the_retention_of_a_group() {
    let cases = [
        ("fileReservedTime", "100", "5"),
        ("tieredStoreFileReservedTime", "8760", "6"),
        ("tieredStoreDeleteFileEnable", "false", "true"),
    ];
    let group = start_with_two(&cases.map(|(key, long, _)| format!("{key}={long}\n")).concat()).await;
    let mut tool = connect_to_new_master(&group, 2).await;
    for (key, long, short) in cases {
        assert_eq!(value_of(&mut tool, key).await, long, "{key}");
        call_ok(&mut tool, update(format!("{key}={short}"))).await;
    }
    let mut tool = connect_to_new_master(&group, 1).await;
    for (key, _, short) in cases {
        assert_eq!(value_of(&mut tool, key).await, short, "{key}");
    }
}

#[tokio::test]
async fn longer_retention_of_a_restarted_replica_holds_once_it_has_led() {
    let mut group = start_with_two("").await;
    group.kill(2).await;
    group.configure(2, "fileReservedTime=100");
    group.power_on(2);
    for machine in [2, 1] {
        let mut tool = connect_to_new_master(&group, machine).await;
        call_ok(&mut tool, SendBuilder::to("T").command()).await;
        assert_eq!(value_of(&mut tool, "fileReservedTime").await, "100");
    }
}

#[tokio::test]
async fn archive_keeps_the_retention_of_the_slaves_when_the_first_master_has_the_default() {
    let group = start_with(&[1, 2], "tieredStoreFileReservedTime=2160").await;
    let mut client = connect_to_new_master(&group, 0).await;
    eventually("the master has their retention", async || {
        value_of(&mut client, "tieredStoreFileReservedTime").await == "2160"
    })
    .await;
    assert_archive_keeps_90_days(&mut client, &group.clock).await;
}

#[tokio::test]
async fn replica_leads_without_the_archive_once_a_tool_has_turned_the_tier_off() {
    let mut group = start_with_two("").await;
    let mut tool = connect_to_new_master(&group, 0).await;
    archive_all(&mut tool, &group.clock).await;
    call_ok(&mut tool, update(DISABLE)).await;
    let mut slave = group.connect(2).await;
    eventually("the slave has the change", async || value_of(&mut slave, "tieredStorageLevel").await == "DISABLE")
        .await;
    group.kill(2).await;
    group.power_on(2);
    let now = status(&mut connect_to_new_master(&group, 2).await).await;
    assert_eq!((now.enabled, now.error), (false, None));
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn empty_replica_without_the_archive_is_not_elected() {
        for (bucket, settings, problem) in [
            (None, "", "no bucket is named"),
            (Some(FaultyStore::new()), "", "is missing"),
            (None, DISABLE, "cannot lead"),
        ] {
            let mut group = start_with_two("").await;
            let master = group.in_sync(3).await;
            let [replaced, intact] = others(master);
            let mut client = group.connect(master).await;
            call_ok(&mut client, SendBuilder::to("T").body("archived").command()).await;
            archive_all(&mut client, &group.clock).await;
            group.kill(replaced).await;
            group.wipe(replaced);
            group.configure(replaced, settings);
            match &bucket {
                Some(bucket) => group.use_bucket(replaced, bucket),
                None => group.machines[replaced].config.tier.object_store = None,
            }
            group.power_on(replaced);
            group.in_sync(3).await;
            let mut tool = group.connect(replaced).await;
            eventually("the replica reports its problem", async || {
                matching(status(&mut tool).await, |now| now.error.as_ref().is_some_and(|error| error.contains(problem)))
            })
            .await;
            assert!(group.wait_until_idle().await.is_needed, "only one other replica is a candidate");

            group.kill(master).await;
            assert_eq!(group.master_where(|_| true).await, intact);
            assert_eq!(distinct_bodies(&mut group.connect(intact).await, "T").await, ["archived"]);
        }
    }
}
