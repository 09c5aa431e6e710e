//! A slave deletes only the files that its master has deleted.

use std::sync::Arc;

use mq_store::backend::{Backend, CrashBackend};

use super::*;
use crate::retention::{HOUR, MANUAL_CLEANUP, clean, fill, min_offset};

/// Waits until the slave has deleted as much as the master.
async fn follows_deletions(at_slave: &mut Client, at_master: &mut Client) {
    let min = min_offset(at_master).await;
    eventually("the slave deletes the master's files", async || {
        clean(at_slave).await;
        equal(min_offset(at_slave).await, min)
    })
    .await;
}

#[tokio::test]
async fn slave_keeps_expired_files_until_its_master_has_deleted_them() {
    let (of_master, of_slave) = (BrokerEnv::new(), BrokerEnv::new());
    let master = master(&of_master, &format!("{SYNC}{MANUAL_CLEANUP}")).await;
    let slave = slave(&of_slave, &master, MANUAL_CLEANUP).await;
    let mut client = master.connect().await;
    fill(&mut client, 40).await;
    all_copied(&master).await;
    of_slave.clock.advance(HOUR);
    let mut at_slave = slave.connect().await;
    assert_eq!(clean(&mut at_slave).await, 0);

    of_master.clock.advance(HOUR);
    assert!(clean(&mut client).await > 0);
    follows_deletions(&mut at_slave, &mut client).await;
}

#[tokio::test]
async fn slave_with_a_full_disk_deletes_what_its_master_has_deleted() {
    let (of_master, disk) = (BrokerEnv::new(), CrashBackend::new());
    let of_slave = BrokerEnv { clock: of_master.clock.clone(), ..BrokerEnv::on(Arc::new(disk.clone())) };
    let master = master(&of_master, MANUAL_CLEANUP).await;
    let slave = slave(&of_slave, &master, &format!("{MANUAL_CLEANUP}minFreeDiskBytes=16777216")).await;
    let mut client = master.connect().await;
    fill(&mut client, 40).await;
    let mut at_slave = slave.connect().await;
    eventually("the slave has the messages", async || equal(at_slave.max_offset("T", 0).await, 40)).await;
    disk.set_capacity(disk.usage().unwrap().used_bytes + (8 << 20));
    of_master.clock.advance(HOUR / 2);
    fill(&mut client, 80).await;

    of_master.clock.advance(HOUR / 2);
    let mut client = master.connect().await;
    eventually("the master deletes its first two files", async || {
        clean(&mut client).await;
        min_offset(&mut client).await > 20
    })
    .await;
    let mut at_slave = slave.connect().await;
    follows_deletions(&mut at_slave, &mut client).await;
    assert!(at_slave.max_offset("T", 0).await < 120, "the slave lacks the end of the log");
}
