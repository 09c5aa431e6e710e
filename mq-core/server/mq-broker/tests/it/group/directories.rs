//! Which directories may begin or join a group.

use super::*;
use crate::harness::SendBuilder;
use crate::topics_and_groups::{create, delete, read};

/// Runs a single broker on the disk of a machine, which gets a topic and a message.
async fn as_single_broker(group: &Group, machine: usize, body: &'static str) {
    let ReplicaMachine { disk, env, .. } = &group.machines[machine];
    let env = BrokerEnv { backend: Arc::new(disk.clone()), ..env.clone() };
    let broker = env
        .start_with(|config| _ = config.apply(&format!("{REPLICA_SETTINGS}enableControllerMode=false")).unwrap())
        .await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T").body("deleted")).await;
    call_ok(&mut client, delete("T")).await;
    client.send(SendBuilder::to("T").body(body)).await;
    call_ok(&mut client, create("Unused", 3, 6, "")).await;
    broker.stop().await.unwrap();
}

fn start_error(group: &Group, disk: Arc<CrashBackend>, config: BrokerConfig) -> String {
    Node::open(NodeOptions { config, backend: Some(disk), clock: group.clock.clone() }).err().unwrap().to_string()
}

#[tokio::test]
async fn standalone_store_bootstraps_a_group_and_foreign_logs_are_rejected() {
    let mut group = Group::prepare(1, "").await;
    as_single_broker(&group, 0, "single").await;
    as_single_broker(&group, 1, "foreign").await;
    let on_disk = |group: &Group, machine: usize| {
        (Arc::new(group.machines[machine].disk.clone()), group.machines[machine].config.clone())
    };
    let (disk, config) = on_disk(&group, 1);
    let rejected = start_error(&group, disk, config);
    assert!(rejected.contains("mq cluster init"), "{rejected}");
    let (disk, config) = on_disk(&group, 0);
    bootstrap_group_on(disk, &config).unwrap();
    group.wipe(1);
    (0..3).for_each(|machine| group.power_on(machine));
    group.in_sync(3).await;
    group.kill(0).await;
    let mut client = group.connect(1).await;
    call_ok(&mut client, read("Unused")).await;
    assert_eq!(bodies(&mut client, "T").await, ["single"]);

    let (disk, mut config) = on_disk(&group, 0);
    config.replication.in_group = false;
    let rejected = start_error(&group, disk, config);
    assert!(rejected.contains("mq cluster release"), "{rejected}");
}

#[tokio::test]
async fn a_replica_with_files_of_another_length_ends_and_names_the_setting() {
    let mut group = Group::start("").await;
    group.kill(2).await;
    group.wipe(2);
    group.machines[2].config.commit_log_segment_bytes *= 2;
    group.power_on(2);
    let error = group.ended(2).await.unwrap_err().to_string();
    assert!(error.contains("the master has mappedFileSizeCommitLog=262144"), "{error}");
}
