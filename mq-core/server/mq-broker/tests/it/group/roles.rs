//! Masters step down, and do no harm if they do not know that they have to.

use mq_protocol::body::{self, ClusterInfo, MASTER_ID};
use mq_protocol::header::GetMaxOffset;
use mq_protocol::ids::QueueId;
use mq_protocol::rejections::IN_DOUBT;
use mq_replica::OffsetCheckpointFile;
use mq_store::Backend;
use mq_store::backend::FileAllocationMode;
use mq_test_support::{eventually, matching};

use super::*;
use crate::harness::SendBuilder;
use crate::topics_and_groups::{create, delete, read};

#[tokio::test]
async fn partitioned_master_acknowledges_nothing_and_discards_uncommitted_changes() {
    // With this limit the old master does not give up by itself, so it still leads when it is asked.
    let group = Group::start("haMaxTimeSlaveNotCatchup=600000\n").await;
    let mut client = group.connect(0).await;
    call_ok(&mut client, SendBuilder::to("T").body("before").command()).await;
    call_ok(&mut client, SendBuilder::to("Kept").body("kept").command()).await;
    let old = group.in_sync(3).await;
    let mut stale = group.connect(old).await;
    group.cut_off(old, CutDirection::Both);
    let end_at_cut = group.status(old).unwrap().end;
    let lost = stale.post(SendBuilder::to("T").body("lost").command()).await;
    // Once the log has bytes that nobody will commit, no change of a table may be acknowledged.
    eventually("the old master has appended the send", async || {
        group.status(old).is_some_and(|status| status.end > end_at_cut)
    })
    .await;
    let changes = [
        stale.post(Command::request(request::CLEAN_UNUSED_TOPIC)).await,
        stale.post(create("Undone", 1, 6, "")).await,
        stale.post(delete("Kept")).await,
    ];
    let mut client = group.connect(group.master_where(|master| master != old).await).await;
    for body in ["one", "two"] {
        call_ok(&mut client, SendBuilder::to("T").body(body).command()).await;
    }
    let max = GetMaxOffset { topic: "T".into(), queue_id: QueueId(0), committed: None, bname: None };
    let claims = [
        stale.post(Command::request_with(request::GET_MAX_OFFSET, &max)).await,
        stale.post(PullBuilder::new("T", 0, 99).command()).await,
    ];
    assert!(stale.response(lost).await.remark.unwrap().starts_with(IN_DOUBT));
    for opaque in changes.into_iter().chain(claims) {
        let response = stale.response(opaque).await;
        assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE, "{response:?}");
    }
    group.network.heal();
    group.assert_equal_logs().await;
    group.transfer(old).await;
    assert_eq!(distinct_bodies(&mut stale, "T").await, ["before", "one", "two"]);
    assert_eq!(distinct_bodies(&mut stale, "Kept").await, ["kept"]);
    assert_eq!(call_with_retry(&mut stale, read("Undone")).await.code, response::TOPIC_NOT_EXIST);
}

#[tokio::test]
async fn a_send_is_not_acknowledged_before_a_slave_has_synced_it() {
    let group = Group::start("").await;
    let mut client = group.connect(0).await;
    call_ok(&mut client, SendBuilder::to("T").command()).await;
    let slaves = others(group.in_sync(3).await).map(|slave| &group.machines[slave].stall);
    slaves.iter().for_each(|stall| stall.set(true));
    let unsynced = client.call(SendBuilder::to("T").command()).await;
    slaves.iter().for_each(|stall| stall.set(false));
    assert_eq!(unsynced.code, response::SERVICE_NOT_AVAILABLE, "a send is acknowledged with one copy");
    call_ok(&mut client, SendBuilder::to("T").command()).await;
}

#[tokio::test]
async fn a_master_that_stops_hands_over_and_name_servers_follow() {
    let mut group = Group::start("").await;
    let old = group.in_sync(3).await;
    call_ok(&mut group.connect(old).await, SendBuilder::to("T").body("before").command()).await;
    group.stop(old).await;
    let mut namesrv = Client::connect(group.name_servers.addresses()[0]).await;
    eventually("the routes name the new master", async || {
        let response = namesrv.call(Command::request(request::GET_BROKER_CLUSTER_INFO)).await;
        let brokers = body::from_json::<ClusterInfo>("cluster", &response.body).unwrap().broker_addr_table.remove(NAME);
        let brokers = brokers.unwrap_or_default().broker_addrs;
        let master = group.master_now().await.map(|master| group.address(master).to_string());
        master.is_some() && brokers.len() == 2 && brokers.get(&MASTER_ID) == master.as_ref()
    })
    .await;
    let mut client = group.connect(group.in_sync(2).await).await;
    call_ok(&mut client, SendBuilder::to("T").body("after").command()).await;
    assert_eq!(distinct_bodies(&mut client, "T").await, ["before", "after"]);
}

#[tokio::test]
async fn a_master_whose_disk_is_full_hands_over_to_a_replica_with_room() {
    let group = Group::start("").await;
    let full = group.in_sync(3).await;
    let disk = &group.machines[full].disk;
    let mut client = group.connect(full).await;
    call_ok(&mut client, SendBuilder::to("T").command()).await;
    disk.set_capacity(disk.usage().unwrap().used_bytes + 200_000);
    for _ in 0..40 {
        call_ok(&mut client, SendBuilder::to("T").body(vec![7; 16 << 10]).command()).await;
    }
    assert_ne!(group.master_where(|_| true).await, full);
    disk.set_capacity(u64::MAX);
    group.assert_equal_logs().await;
}

#[tokio::test]
async fn a_master_whose_disk_rejects_all_writes_hands_over_although_its_log_file_is_nearly_empty() {
    let group = Group::start("").await;
    call_ok(&mut group.connect(0).await, SendBuilder::to("T").command()).await;
    let rejecting = group.in_sync(3).await;
    // A disk without capacity rejects even writes into reserved files, as a full copy-on-write file system does.
    group.machines[rejecting].disk.set_capacity(0);
    call_ok(&mut group.connect(others(rejecting)[0]).await, SendBuilder::to("T").command()).await;
    assert_ne!(group.master_where(|_| true).await, rejecting);
}

#[tokio::test]
async fn a_replica_with_a_full_disk_removes_young_messages_only_once_its_group_needs_it() {
    let mut group = Group::start_stable("cleanResourceInterval=86400000\ncleanFileForciblyEnable=true\n").await;
    let mut client = group.connect(0).await;
    for _ in 0..10 {
        call_ok(&mut client, SendBuilder::to("T").body(vec![7; 60 << 10]).command()).await;
    }
    // A new master writes its tables again, so that the first file is no longer needed.
    let [full, master] = others(group.in_sync(3).await);
    group.transfer(master).await;
    group.assert_equal_logs().await;
    let disk = &group.machines[full].disk;
    disk.set_capacity(disk.usage().unwrap().used_bytes + 100_000);
    let mut operator = group.connect(full).await;
    let mut has_removed = async |group: &Group| {
        call_ok(&mut operator, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        group.status(full).is_some_and(|status| status.min.0 > 0)
    };
    eventually("the slave knows that the others can go on", async || {
        group.status(full).is_some_and(|status| !status.is_needed)
    })
    .await;
    assert!(!has_removed(&group).await, "the group does not need this replica yet");
    group.kill(master).await;
    eventually("the slave removes a file", async || has_removed(&group).await).await;
}

#[tokio::test]
async fn a_master_with_room_keeps_the_reserve_of_its_full_slaves_for_verdicts() {
    let group = Group::start_stable("").await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    let half = call_ok(&mut client, SendBuilder::to("T").half("key").command()).await.header().unwrap();
    let disks = others(master).map(|slave| &group.machines[slave].disk);
    disks.iter().for_each(|disk| disk.set_capacity(disk.usage().unwrap().used_bytes + 200_000));
    // The slaves need their next file from 128 KiB on, and the reserve begins at 192 KiB.
    call_ok(&mut client, SendBuilder::to("T").body(vec![7; 140 << 10]).command()).await;
    eventually("the master knows of the full disks", async || {
        group.status(master).is_some_and(|status| status.replicas_full)
    })
    .await;
    let send = SendBuilder::to("T").body(vec![7; 60 << 10]).command();
    let remark = client.call(send.clone()).await.remark.unwrap_or_default();
    assert!(remark.contains("too many in-sync replicas"), "{remark}");
    call_ok(&mut client, crate::harness::end(&half, "producers", mq_protocol::sys_flag::TRANSACTION_COMMIT)).await;
    disks.iter().for_each(|disk| disk.set_capacity(u64::MAX));
    call_ok(&mut client, send).await;
}

#[tokio::test]
async fn replica_with_a_hung_disk_gives_up_the_master_role() {
    let group = Group::start("").await;
    call_ok(&mut group.connect(0).await, SendBuilder::to("T").command()).await;
    for is_master in [true, false] {
        let master = group.in_sync(3).await;
        let [slave, healthy] = others(master);
        let hanging = if is_master { master } else { slave };
        let (epoch, id) = (group.state().await.epoch, group.status(hanging).unwrap().id);
        group.machines[hanging].stall.set(true);
        if !is_master {
            group
                .command(GroupCommand::Elect { version: group.state().await.version, to: id.unwrap(), gone: None })
                .await;
        }
        call_ok(&mut group.connect(healthy).await, SendBuilder::to("T").command()).await;
        let state = group.state().await;
        assert!(state.master != id && (state.epoch > epoch || !is_master), "{state:?}");
        group.machines[hanging].stall.set(false);
    }
    group.assert_equal_logs().await;
}

#[tokio::test]
async fn a_group_whose_disks_are_all_nearly_full_still_elects_a_master() {
    let mut group = Group::start("").await;
    let mut client = group.connect(0).await;
    call_ok(&mut client, SendBuilder::to("T").command()).await;
    group
        .machines
        .iter()
        .for_each(|machine| machine.disk.set_capacity(machine.disk.usage().unwrap().used_bytes + 200_000));
    call_ok(&mut client, SendBuilder::to("T").body(vec![7; 128 << 10]).command()).await;
    group.assert_equal_logs().await;
    let master = group.in_sync(3).await;
    group.kill(master).await;
    call_ok(&mut group.connect(others(master)[0]).await, SendBuilder::to("T").command()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn replicas_that_know_only_a_name_server_that_does_not_lead_register_and_fail_over() {
    let mut group = Group::prepare(3, "").await;
    let leader = group.leading_name_server().await;
    let known = group.name_servers.last_in_rank_besides(leader);
    for ReplicaMachine { config, .. } in &mut group.machines {
        config.name_servers = vec![config.name_servers[known].clone()];
    }
    group.bootstrap().await;
    let master = group.in_sync(3).await;
    call_ok(&mut group.connect(master).await, SendBuilder::to("T").body("before").command()).await;
    group.name_servers.stop(leader).await;
    group.kill(master).await;
    let mut client = group.connect(group.master_where(|other| other != master).await).await;
    call_ok(&mut client, SendBuilder::to("T").body("after").command()).await;
    assert_eq!(distinct_bodies(&mut client, "T").await, ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn name_servers_with_a_round_trip_of_150_ms_elect_a_leader_and_a_master() {
    let mut group = Group::prepare(3, "").await;
    group.bootstrap().await;
    let master = group.in_sync(3).await;
    let leader = group.leading_name_server().await;
    group.network.begin(NetworkFault::Latency(Duration::from_millis(75)));
    group.name_servers.stop(leader).await;
    group.kill(master).await;
    let successor = group.master_where(|other| other != master).await;
    call_ok(&mut group.connect(successor).await, SendBuilder::to("T").command()).await;
}

#[tokio::test]
async fn former_master_applies_no_setting_that_waits_for_the_next_start() {
    let group = Group::start("").await;
    let old = group.in_sync(3).await;
    let mut client = group.connect(old).await;
    let changes = "traceTopicEnable=true\ntransactionCheckMax=7";
    call_ok(&mut client, Command::request(request::UPDATE_BROKER_CONFIG).with_body(changes)).await;
    group.transfer(others(old)[0]).await;
    call_ok(&mut client, SendBuilder::to("T").command()).await;
    group.assert_equal_logs().await;

    group.transfer(old).await;
    let permit = group.node(old).acquire().await;
    let service = permit.service();
    assert!(!service.config().trace_topic);
    assert_eq!(service.config().live.transaction_check_max, 7);
    let next = service.settings(&service.connect(group.address(old))).await.unwrap().values;
    assert_eq!(next["traceTopicEnable"], "true");
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_master_stays_and_serves_pulls_while_all_disks_reject_all_writes() {
        let group = Group::start_stable("").await;
        let mut client = group.connect(0).await;
        call_ok(&mut client, SendBuilder::to("T").body("before").command()).await;
        let epoch = group.wait_until_idle().await.epoch;
        let master = group.in_sync(3).await;
        // The slaves come first, because a master rightly hands over to one that is slow to report its disk.
        others(master).iter().for_each(|slave| group.machines[*slave].disk.set_capacity(0));
        eventually("the master knows that its slaves cannot write", async || {
            group.status(master).is_some_and(|status| status.replicas_full)
        })
        .await;
        group.machines[master].disk.set_capacity(0);
        // A master that is alone with this fault hands over after one second.
        for _ in 0..15 {
            let response = client.call(SendBuilder::to("T").command()).await;
            assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE, "{:?}", response.remark);
            tokio::time::sleep(Duration::from_millis(200)).await;
            let state = group.state().await;
            assert!(state.epoch == epoch && state.master.is_some(), "the master has stepped down: {state:?}");
        }
        let (.., found) = pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await);
        assert_eq!(found[0], "before");
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_master_hands_over_when_others_fill_its_disk_while_its_log_stands_still() {
        // With this timeout a master finishes its handover on a busy machine, too.
        let group = Group::start_stable("slaveTimeout=120000\n").await;
        let full = group.in_sync(3).await;
        let ReplicaMachine { disk, config, .. } = &group.machines[full];
        // From the middle of a file on, a store needs room for the next one. An empty file of that name keeps it from taking the room.
        let file_bytes = config.commit_log_segment_bytes;
        disk.create(&format!("commitlog/{file_bytes:020}"), 0, FileAllocationMode::Sparse).unwrap();
        let mut client = group.connect(full).await;
        while (0..3).filter_map(|machine| group.status(machine)).all(|status| status.end.0 <= file_bytes / 2) {
            call_ok(&mut client, SendBuilder::to("T").body(vec![7; 16 << 10]).command()).await;
        }
        let idle = group.wait_until_idle().await;
        // The master has looked at its disk once it has saved this mark, and has still found room.
        let saved = OffsetCheckpointFile::open(disk, "checkback/replica/committed").unwrap();
        eventually("the master saves its mark", async || matching(saved.read(), |mark| *mark == idle.end)).await;
        assert_eq!(group.master_now().await, Some(full));
        disk.set_capacity(disk.usage().unwrap().used_bytes + file_bytes / 2);
        let epochs = group.status(group.master_where(|master| master != full).await).unwrap_or_default().epochs;
        // A master that hands over by itself writes exactly one more record, with the progress of its deliveries.
        let mut size = [0; 4];
        disk.open("commitlog/00000000000000000000").unwrap().read_at(idle.end.0, &mut size).unwrap();
        let next = epochs.iter().find(|next| next.epoch > idle.epoch).expect("a later epoch has begun");
        assert_ne!(next.start, idle.end, "the master was deposed");
        assert_eq!(next.start.0 - idle.end.0, u64::from(u32::from_be_bytes(size)), "the log did not stand still");
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn partitioned_master_keeps_its_role_without_claiming_to_lead_or_holding_consumers() {
        // Only the cut lasts long enough for an election.
        let group = Group::start_with_heartbeat_timeout(Duration::from_secs(10), "").await;
        call_ok(&mut group.connect(0).await, SendBuilder::to("T").command()).await;
        let old = group.in_sync(3).await;
        let mut client = group.connect(old).await;
        group.cut_off(old, CutDirection::Both);
        let successor = async || group.master_where(|master| master != old).await;
        successor().await;
        let claims_to_lead = async |machine: usize| {
            let node = group.node(machine);
            node.opened().await.confirm_leadership().await
        };
        // Each of these two steps waits for `slaveTimeout`, which is longer than a master that cannot commit waits for a successor.
        client.call(SendBuilder::to("T").command()).await;
        assert!(!claims_to_lead(old).await);
        let code = client.call(PullBuilder::new("T", 1, 0).waiting(ENDLESS_HOLD).command()).await.code;
        assert_eq!(code, response::PULL_NOT_FOUND, "the master ends the hold early");
        // A master stays in the routes of the name servers that it reaches, because it cannot tell whether the others run.
        assert_eq!(group.status(old).map(|status| status.role), Some(ReplicaRole::Master));
        eventually("the new master claims to lead", async || claims_to_lead(successor().await).await).await;
    }
}
