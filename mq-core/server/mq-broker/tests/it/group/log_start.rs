//! A slave deletes only the files that its master has deleted.

use mq_store::Backend;

use super::*;
use crate::harness::SendBuilder;
use crate::retention::{HOUR, clean};

const SETTINGS: &str = "fileReservedTime=1\ncleanResourceInterval=86400000\n";

/// Sends more than two files hold.
async fn fill_files(group: &Group, master: usize) {
    let mut client = group.connect(master).await;
    for _ in 0..10 {
        call_ok(&mut client, SendBuilder::to("Fill").body(vec![7; 60 << 10]).command()).await;
    }
}

/// Returns a group whose first file is needed by nobody, with a slave and the master.
async fn group_with_files() -> (Group, usize, usize) {
    let group = Group::start_stable(SETTINGS).await;
    let first = group.in_sync(3).await;
    fill_files(&group, first).await;
    // A new master writes its tables again.
    let [slave, master] = others(first);
    group.transfer(master).await;
    group.assert_equal_logs().await;
    (group, slave, master)
}

async fn wait_for_deletion(group: &Group, slave: usize) {
    eventually("the slave deletes a file", async || {
        group.clean_logs().await;
        group.status(slave).is_some_and(|status| status.min.0 > 0)
    })
    .await;
}

#[tokio::test]
async fn slave_keeps_expired_files_until_its_master_has_deleted_them() {
    let (group, slave, _) = group_with_files().await;
    group.clock.advance(HOUR);
    assert_eq!(clean(&mut group.connect(slave).await).await, 0);
    wait_for_deletion(&group, slave).await;
}

#[tokio::test]
async fn slave_with_a_full_disk_deletes_what_its_master_has_deleted() {
    let (group, full, master) = group_with_files().await;
    let disk = &group.machines[full].disk;
    disk.set_capacity(disk.usage().unwrap().used_bytes + 100_000);
    group.clock.advance(HOUR / 2);
    fill_files(&group, master).await;
    group.in_sync(2).await;
    group.clock.advance(HOUR / 2);
    wait_for_deletion(&group, full).await;
}
