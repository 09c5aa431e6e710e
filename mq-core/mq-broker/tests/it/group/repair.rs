//! A replica fetches the damaged ranges of its log from the other replicas.

use mq_broker::repair_replica_on;
use mq_protocol::ids::ReplicaId;
use mq_store::Backend;

use super::*;
use crate::harness::Send;

const LOG: &str = "commitlog/00000000000000000000";
const SUMS: &str = "checkback/checksums/00000000000000000000";
const RANGE_BYTES: u64 = 4096;

impl Group {
    /// Damages 600 bytes of a range of a machine's log, or undoes that.
    fn flip(&self, machine: usize, range: u64) {
        let bytes: Vec<u8> = self.range(machine, range).iter().take(600).map(|byte| byte ^ 0x55).collect();
        self.machines[machine].disk.open(LOG).unwrap().write_at(range * RANGE_BYTES, &bytes).unwrap();
    }

    fn range(&self, machine: usize, range: u64) -> Vec<u8> {
        let mut bytes = vec![0; RANGE_BYTES as usize];
        self.machines[machine].disk.open(LOG).unwrap().read_at(range * RANGE_BYTES, &mut bytes).unwrap();
        bytes
    }

    fn has_checksum(&self, machine: usize, range: u64) -> bool {
        let mut covered = [0; 4];
        let read = self.machines[machine].disk.open(SUMS).and_then(|sums| sums.read_at(512 + 16 * range, &mut covered));
        read.is_ok() && u64::from(u32::from_be_bytes(covered)) == RANGE_BYTES
    }

    /// Sends a long message, and returns two ranges within its body once all replicas have checksums of them. No replica reads these
    /// ranges while it runs.
    async fn ranges_of_a_body(&self) -> [u64; 2] {
        let body = vec![b'x'; 5 * RANGE_BYTES as usize];
        done(&mut self.connect(self.in_sync(3).await).await, Send::to("T").body(body).command()).await;
        self.assert_equal_logs().await;
        let first = (0..).find(|range| self.range(0, *range).iter().all(|byte| *byte == b'x')).unwrap();
        until(async || (0..3).all(|machine| self.has_checksum(machine, first + 2))).await;
        [first, first + 1]
    }

    /// Returns a slave, and the other machines with their ids in the order in which the slave asks them.
    async fn slave_and_sources(&self) -> (usize, [(usize, ReplicaId); 2]) {
        let [slave, _] = others(self.in_sync(3).await);
        let replicas = self.state().await.replicas;
        let id_of = |machine: usize| {
            let port = format!(":{}", self.address(machine).port());
            *replicas.iter().find(|(_, replica)| replica.addresses.clients.ends_with(&port)).unwrap().0
        };
        let mut sources = others(slave).map(|machine| (machine, id_of(machine)));
        sources.sort_by_key(|(_, id)| *id);
        (slave, sources)
    }
}

#[tokio::test]
async fn a_replica_starts_with_a_damaged_log_if_each_damaged_range_is_intact_at_another_replica() {
    let mut group = Group::start("").await;
    let ranges = group.ranges_of_a_body().await;
    // Both ranges are damaged at the replica that starts. The table has the (source, range) that are damaged too.
    let cases: [(&[(usize, usize)], bool); 4] =
        [(&[], true), (&[(0, 0), (0, 1)], true), (&[(0, 0), (1, 1)], true), (&[(0, 0), (1, 0)], false)];
    for (also_damaged, starts) in cases {
        let (slave, sources) = group.slave_and_sources().await;
        let flip_sources = |group: &Group| {
            also_damaged.iter().for_each(|(source, range)| group.flip(sources[*source].0, ranges[*range]));
        };
        group.cut_power(&[slave], CrashMode::Keep, 0).await;
        ranges.iter().for_each(|range| group.flip(slave, *range));
        let damaged = group.range(slave, ranges[0]);
        flip_sources(&group);
        group.switch_on(slave);
        if starts {
            until(async || group.status(slave).is_some()).await;
            flip_sources(&group);
        } else {
            let error = group.ended(slave).await.unwrap_err().to_string();
            let tried = sources.map(|(_, id)| format!("replica {id} at "));
            for part in [&*tried[0], &tried[1], "is damaged at log offset", "in 1 of its ranges", "empty directory"] {
                assert!(error.contains(part), "{part}: {error}");
            }
            assert_eq!(group.range(slave, ranges[0]), damaged);
            flip_sources(&group);
            group.switch_on(slave);
        }
        group.assert_equal_logs().await;
    }
}

#[tokio::test]
async fn damage_that_a_start_does_not_scan_is_repaired_on_request_and_when_the_replica_needs_its_control_records() {
    let mut group = Group::start("").await;
    let [range, _] = group.ranges_of_a_body().await;
    let (slave, [(first, _), (_, second)]) = group.slave_and_sources().await;
    group.stop(slave).await;
    let intact = group.range(slave, range);
    group.flip(slave, range);
    group.flip(first, range);
    let Machine { disk, config, .. } = &group.machines[slave];
    let (disk, config) = (Arc::new(disk.clone()), config.clone());
    let repaired = tokio::task::spawn_blocking(move || repair_replica_on(disk, &config)).await.unwrap().unwrap();
    assert_eq!(repaired.iter().map(|from| (from.replica, from.ranges)).collect::<Vec<_>>(), [(second, 1)]);
    assert_eq!(group.range(slave, range), intact);
    group.flip(first, range);

    // The snapshot of the tables lies before the message. A replica that cannot read it cannot lead.
    (0..range).for_each(|range| group.flip(slave, range));
    group.switch_on(slave);
    group.transfer(slave).await;
}
