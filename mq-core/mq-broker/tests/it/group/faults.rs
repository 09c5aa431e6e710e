//! Seeded faults under load that real processes cannot show: power cuts that lose or tear what was not synced, also on all
//! machines at once, full disks, and leaps of the clock. A seed fixes the faults, and not the order of the threads.

use std::collections::BTreeMap;

use mq_protocol::header::SendMessageResponse;
use mq_store::Backend;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::*;
use crate::harness::Send;

const FAULTS: usize = 6;

/// The bodies of acknowledged messages, by their queue offsets.
type Acknowledged = Arc<Mutex<BTreeMap<u64, String>>>;

/// Sends through one replica, with a few requests open at a time, until it is aborted.
async fn send(address: SocketAddr, acknowledged: Acknowledged) {
    let mut numbers = 0u64..;
    loop {
        let mut client = Client::connect(address).await;
        let mut open = BTreeMap::new();
        for body in numbers.by_ref().take(3).map(|number| format!("{address} {number}")) {
            let (opaque, frame) = client.frame(Send::to("T").body(body.clone()).command());
            // A replica that has died shows in the answers.
            let _ = client.try_write(&frame).await;
            open.insert(opaque, body);
        }
        for _ in 0..3 {
            let Some(answer) = client.read().await else { break };
            if answer.code == response::SUCCESS {
                let offset = answer.header::<SendMessageResponse>().unwrap().queue_offset.0;
                let former = acknowledged.lock().insert(offset, open[&answer.opaque].clone());
                assert_eq!(former, None, "offset {offset} is acknowledged twice");
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn progress(acknowledged: &Acknowledged) {
    let before = acknowledged.lock().len();
    until(async || acknowledged.lock().len() > before + 12).await;
}

/// Causes a fault, waits until the group works in spite of it if it can, and ends the fault.
async fn cause(group: &mut Group, dice: &mut fastrand::Rng, acknowledged: &Acknowledged) {
    let master = group.in_sync(3).await;
    let one = if dice.bool() { master } else { dice.usize(..3) };
    let (mode, seed) = (*dice.choice(&CrashMode::ALL).unwrap(), dice.u64(..));
    match dice.u8(..7) {
        0 | 1 => {
            group.cut_power(&[one], mode, seed).await;
            progress(acknowledged).await;
            group.switch_on(one);
        }
        2 => {
            let some = &[master, others(master)[0], others(master)[1]][..dice.usize(2..=3)];
            group.cut_power(some, mode, seed).await;
            some.iter().for_each(|machine| group.switch_on(*machine));
        }
        3 => {
            group.cut_off(one);
            group.master_where(|master| master != one).await;
            progress(acknowledged).await;
            group.network.heal();
        }
        4 => {
            group.kill(one).await;
            group.wipe(one);
            group.switch_on(one);
        }
        5 => {
            let disk = &group.machines[one].disk;
            disk.set_capacity(disk.usage().unwrap().used_bytes);
            progress(acknowledged).await;
            disk.set_capacity(u64::MAX);
        }
        _ => {
            let now = mq_store::Clock::now(&*group.clock).0;
            group.clock.set(mq_protocol::ids::UnixMillis(now + dice.i64(-3_600_000..3_600_000)));
            group.transfer(others(master)[0]).await;
        }
    }
    progress(acknowledged).await;
}

/// `GROUP_SEEDS=FIRST..END` runs other seeds.
#[tokio::test]
async fn no_acknowledged_message_is_lost_or_moved_by_power_cuts_full_disks_and_cut_cables() {
    let seeds = std::env::var("GROUP_SEEDS").unwrap_or_else(|_| "0..4".into());
    let (first, end) = seeds.split_once("..").unwrap();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        println!("GROUP_SEEDS={seed}..{}", seed + 1);
        let mut group = Group::start("").await;
        let (acknowledged, mut dice) = (Acknowledged::default(), fastrand::Rng::with_seed(seed));
        let mut senders: JoinSet<()> =
            (0..3).map(|machine| send(group.address(machine), acknowledged.clone())).collect();
        for _ in 0..FAULTS {
            cause(&mut group, &mut dice, &acknowledged).await;
        }
        assert!(senders.try_join_next().is_none(), "a sender has failed");
        senders.shutdown().await;
        group.assert_equal_logs().await;
        let stored = bodies(&mut group.connect(0).await, "T").await;
        let acknowledged = acknowledged.lock();
        acknowledged
            .iter()
            .for_each(|(offset, body)| assert_eq!(stored.get(*offset as usize), Some(body), "offset {offset}"));
        println!("{FAULTS} faults, {} messages acknowledged, none lost", acknowledged.len());
    }
}
