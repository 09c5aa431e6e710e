//! `/readyz` of replicas and of the controller's name servers.

use super::*;
use crate::probes::{wait_until_ready, wait_until_unready};

#[tokio::test]
async fn replica_is_ready_only_while_it_leads_or_is_in_sync() {
    let mut group = Group::prepare(1, "").await;
    group.power_on(1);
    wait_until_unready(group.address(1), "not registered").await;
    let first = &group.machines[0];
    bootstrap_group_on(Arc::new(first.disk.clone()), &first.config).unwrap();
    group.power_on(0);
    group.power_on(2);
    let slave = (group.in_sync(3).await + 1) % 3;
    for machine in 0..3 {
        wait_until_ready(group.address(machine)).await;
    }
    group.cut_off(slave, CutDirection::Both);
    wait_until_unready(group.address(slave), "master").await;
}

#[tokio::test]
async fn name_server_is_ready_only_while_the_controller_has_a_leader() {
    let mut group = Group::prepare(3, "").await;
    for name_server in group.name_servers.addresses() {
        wait_until_ready(name_server).await;
    }
    let survivor = group.name_server();
    group.name_servers.stop(1).await;
    group.name_servers.stop(2).await;
    wait_until_unready(survivor, "no leader").await;
}
