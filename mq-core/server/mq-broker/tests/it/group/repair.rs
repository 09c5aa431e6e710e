//! A replica fetches the damaged ranges of its log from the other replicas.

use mq_broker::repair_replica_on;
use mq_protocol::ids::ReplicaId;
use mq_store::Backend;
use mq_test_support::eventually;

use super::*;
use crate::harness::SendBuilder;
use crate::node_certificates::NodeCertificates;

const LOG: &str = "commitlog/00000000000000000000";
const SUMS: &str = "checkback/checksums/00000000000000000000";
const RANGE_BYTES: u64 = 4096;

impl Group {
    /// Damages 600 bytes of a range of a machine's log. Returns a function that restores them.
    fn flip(&self, machine: usize, range: u64) -> impl Fn() + use<> {
        let (log, intact) = (self.machines[machine].disk.open(LOG).unwrap(), self.range(machine, range));
        let bytes: Vec<u8> = intact.iter().take(600).map(|byte| byte ^ 0x55).collect();
        log.write_at(range * RANGE_BYTES, &bytes).unwrap();
        move || log.write_at(range * RANGE_BYTES, &intact).unwrap()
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
        call_ok(&mut self.connect(self.in_sync(3).await).await, SendBuilder::to("T").body(body).command()).await;
        self.assert_equal_logs().await;
        let first = (0..).find(|range| self.range(0, *range).iter().all(|byte| *byte == b'x')).unwrap();
        eventually("all replicas have the checksum", async || {
            (0..3).all(|machine| self.has_checksum(machine, first + 2))
        })
        .await;
        [first, first + 1]
    }

    /// Returns the machines with their ids, in the order in which a repair asks them.
    async fn by_id(&self) -> [(usize, ReplicaId); 3] {
        let mut ids = [None; 3];
        eventually("all replicas have an id", async || {
            ids = [0, 1, 2].map(|machine| self.status(machine)?.id);
            ids.iter().all(Option::is_some)
        })
        .await;
        let mut machines = [0, 1, 2].map(|machine| (machine, ids[machine].unwrap()));
        machines.sort_by_key(|(_, id)| *id);
        machines
    }

    /// Returns a slave, and the other machines as [`Group::by_id`] does.
    async fn slave_and_sources(&self) -> (usize, [(usize, ReplicaId); 2]) {
        let [slave, _] = others(self.in_sync(3).await);
        let sources: Vec<_> = self.by_id().await.into_iter().filter(|(machine, _)| *machine != slave).collect();
        (slave, sources.try_into().unwrap())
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
        group.cut_power(&[slave], CrashMode::Keep, 0).await;
        ranges.iter().for_each(|range| _ = group.flip(slave, *range));
        let damaged = group.range(slave, ranges[0]);
        let flipped: Vec<_> =
            also_damaged.iter().map(|(source, range)| group.flip(sources[*source].0, ranges[*range])).collect();
        let restore_sources = || flipped.iter().for_each(|restore| restore());
        group.power_on(slave);
        if starts {
            eventually("the slave runs", async || group.status(slave).is_some()).await;
            restore_sources();
        } else {
            let error = group.ended(slave).await.unwrap_err().to_string();
            let tried = sources.map(|(_, id)| format!("replica {id} at "));
            for part in [&*tried[0], &tried[1], "is damaged at log offset", "in 1 of its ranges", "empty directory"] {
                assert!(error.contains(part), "{part}: {error}");
            }
            assert_eq!(group.range(slave, ranges[0]), damaged);
            restore_sources();
            group.power_on(slave);
        }
        group.assert_equal_logs().await;
    }
}

#[tokio::test]
async fn two_damaged_replicas_repair_each_other_while_the_third_is_dead_and_a_waiting_repair_stops_normally() {
    let mut group = Group::start("").await;
    let ranges = group.ranges_of_a_body().await;
    let [a, b, _] = group.by_id().await.map(|(machine, _)| machine);
    let intact = ranges.map(|range| group.range(a, range));
    group.cut_power(&[0, 1, 2], CrashMode::Keep, 0).await;
    _ = (group.flip(a, ranges[0]), group.flip(b, ranges[1]));

    group.power_on(a);
    // The response shows that the replica runs. Its repair cannot end, because no other replica does.
    let request = Command::request(request::GET_LOG_BYTES).with_body(to_json(&group::LogRange::default()));
    call_ok(&mut group.connect(a).await, request).await;
    group.stop(a).await;

    group.power_on(a);
    group.power_on(b);
    for machine in [a, b] {
        eventually("the replica runs", async || group.status(machine).is_some()).await;
        assert_eq!(ranges.map(|range| group.range(machine, range)), intact);
    }
}

#[tokio::test]
async fn repair_reports_a_write_error_without_advising_to_discard_the_log() {
    let mut group = Group::start("").await;
    let [range, _] = group.ranges_of_a_body().await;
    let (slave, _) = group.slave_and_sources().await;
    group.cut_power(&[slave], CrashMode::Keep, 0).await;
    _ = group.flip(slave, range);
    group.machines[slave].disk.fail_next_sync(LOG);
    group.power_on(slave);
    let error = group.ended(slave).await.unwrap_err().to_string();
    assert!(error.contains("the repaired bytes cannot be written"), "{error}");
    assert!(!error.contains("empty directory") && !error.contains("give-up"), "{error}");
}

#[tokio::test]
async fn damage_that_a_start_does_not_scan_is_repaired_on_request() {
    let mut group = Group::start("").await;
    let [range, _] = group.ranges_of_a_body().await;
    let (slave, [(first, _), (_, second)]) = group.slave_and_sources().await;
    group.stop(slave).await;
    let intact = group.range(slave, range);
    _ = (group.flip(slave, range), group.flip(first, range));
    let ReplicaMachine { disk, config, .. } = &group.machines[slave];
    let (disk, config) = (Arc::new(disk.clone()), config.clone());
    let repaired = tokio::task::spawn_blocking(move || repair_replica_on(disk, &config)).await.unwrap().unwrap();
    assert_eq!(repaired.iter().map(|from| (from.replica, from.ranges)).collect::<Vec<_>>(), [(second, 1)]);
    assert_eq!(group.range(slave, range), intact);
}

#[tokio::test]
async fn replica_repairs_its_log_while_a_migrating_group_connects_in_plain_text() {
    let mut group = Group::prepare(3, "").await;
    group.bootstrap().await;
    let [range, _] = group.ranges_of_a_body().await;
    let certificates = NodeCertificates::generate();
    let security = certificates.security(mq_auth::AuthenticationMode::Permissive, mq_net::TlsMode::Permissive);
    Box::pin(migration::restart_all(&mut group, &security)).await;
    let (slave, _) = group.slave_and_sources().await;
    group.stop(slave).await;
    let intact = group.range(slave, range);
    _ = group.flip(slave, range);
    let ReplicaMachine { disk, config, .. } = &group.machines[slave];
    let (disk, config) = (Arc::new(disk.clone()), config.clone());
    tokio::task::spawn_blocking(move || repair_replica_on(disk, &config)).await.unwrap().unwrap();
    assert_eq!(group.range(slave, range), intact);
}

mod smoke {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn slave_repairs_its_control_records_and_runs_when_other_damage_remains() {
        let mut group = Group::start_stable("").await;
        let [body, _] = group.ranges_of_a_body().await;
        // After a clean stop, a start reads only the last 64 KiB of the log.
        call_ok(
            &mut group.connect(group.in_sync(3).await).await,
            SendBuilder::to("T").body(vec![b'y'; 70 << 10]).command(),
        )
        .await;
        // A stop is unclean if the slave has just received a record that is not committed yet.
        group.wait_until_idle().await;
        group.assert_equal_logs().await;
        let (slave, _) = group.slave_and_sources().await;
        let replica = group.by_id().await.into_iter().find_map(|(machine, id)| (machine == slave).then_some(id));
        group.stop(slave).await;
        assert!(group.machines[slave].disk.open("abort").is_err(), "the stop was unclean");
        // There is no machine 3, so only the slave's connection to its master is cut. New records could make its next close unclean.
        group.network.begin(NetworkFault::Cut { machine: 3, replica, direction: CutDirection::Both });
        // The snapshot of the tables lies before the first message.
        let before_body = |group: &Group| (0..body).flat_map(|range| group.range(slave, range)).collect::<Vec<_>>();
        let intact = before_body(&group);
        (0..body).for_each(|range| _ = group.flip(slave, range));
        // No replica has this range, so the slave can only run if its store opens without reading the damage.
        (0..3).for_each(|machine| _ = group.flip(machine, body));
        group.power_on(slave);
        eventually("the slave runs with repaired records", async || {
            before_body(&group) == intact && group.status(slave).is_some()
        })
        .await;
    }
}
