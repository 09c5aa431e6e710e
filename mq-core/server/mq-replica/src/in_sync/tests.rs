use mq_test_support::case_seed;

use super::*;

const SYNC: ReplicaAckPolicy =
    ReplicaAckPolicy { waits: true, min_replicas: 1, wanted_replicas: Some(2), max_lag: Duration::from_millis(1000) };

fn slave(number: u8) -> SocketAddr {
    ([127, 0, 0, number], 1).into()
}

/// Plays steps: `d10` the master's disk has 10 bytes, `a10` slave a acknowledges them, `-a` its connection ends, `t5`
/// it is 5 ms. `+a10`: slave a connects and asks for the log from 10. Returns the committed mark, the fully copied one
/// and the replicas in sync.
fn play(rules: ReplicaAckPolicy, steps: &str) -> (u64, u64, usize) {
    let mut in_sync = InSyncTracker::new(rules, LogOffset::ZERO, false);
    let (mut durable, mut now) = (0, 0);
    for step in steps.split(' ') {
        let number = || step[1..].parse::<u64>().expect("a number");
        match step.as_bytes() {
            [b'd', ..] => durable = number(),
            [b't', ..] => now = number(),
            [b'+', name, ..] => in_sync.connected(slave(*name), LogOffset(step[2..].parse().expect("a number"))),
            [b'-', name] => in_sync.ended(slave(*name)),
            name => in_sync.on_ack(slave(name[0]), LogOffset(number())),
        }
        in_sync.decide(LogOffset(durable), Duration::from_millis(now));
    }
    (in_sync.committed().0, in_sync.fully_copied().0, in_sync.replicas())
}

#[test]
fn the_log_is_committed_as_far_as_every_slave_that_keeps_up_has_it() {
    let two = ReplicaAckPolicy { min_replicas: 2, ..SYNC };
    let auto = ReplicaAckPolicy { wanted_replicas: None, ..SYNC };
    for (claim, rules, steps, expected) in [
        ("a master alone commits", SYNC, "d10", (10, 0, 1)),
        ("it waits for a slave in sync", SYNC, "a0 d10", (0, 0, 2)),
        ("until that acknowledges", SYNC, "a0 d10 a10", (10, 10, 2)),
        ("the slowest slave counts", SYNC, "a0 b0 d10 d20 a20 b10", (10, 10, 3)),
        ("a part of an append does not count", SYNC, "a0 d10 d20 a19", (10, 10, 2)),
        ("a slave that is gone holds nothing up", SYNC, "a0 d10 -a", (10, 0, 1)),
        ("a silent one has its time", SYNC, "a0 d10 t1000", (0, 0, 2)),
        ("and no more", SYNC, "a0 d10 t1001", (10, 0, 1)),
        ("small steps do not lengthen it", SYNC, "a0 d10 t600 a1 t1001", (10, 0, 1)),
        ("a slave that has acknowledged everything may be silent", SYNC, "a0 t9000", (0, 0, 2)),
        ("a slave returns with all of the log", SYNC, "a0 d10 t2000 a10", (10, 10, 2)),
        ("one that is behind is not waited for", SYNC, "d10 a0 d20", (20, 0, 1)),
        ("nor one that catches up slowly", SYNC, "d10 a0 d20 t2000 a10 d30", (30, 0, 1)),
        ("one that is close is waited for, and does not count", SYNC, "d10 a0 d20 a10 d30", (20, 0, 1)),
        ("until it has what is committed", SYNC, "d10 a0 d20 a10 d30 a20", (20, 20, 2)),
        ("too few replicas commit nothing", two, "d10", (0, 0, 1)),
        ("also after a slave has left", two, "a0 d10 -a t9000", (0, 0, 1)),
        ("or has fallen silent", two, "a0 d10 t9000", (0, 0, 1)),
        ("its return commits what has waited", two, "a0 d10 -a b0 b10", (10, 10, 2)),
        ("a request for the log commits nothing", two, "d10 +a10 -a", (0, 0, 1)),
        ("nor does it count as a copy", SYNC, "d10 +a10", (10, 0, 1)),
        ("the acknowledgement after it does both", two, "d10 +a10 a10", (10, 10, 2)),
        ("one copy is enough before the first slave", auto, "d10", (10, 10, 1)),
        ("but not after it has left", auto, "+a0 d10 a10 -a d20", (20, 10, 1)),
        ("an ASYNC_MASTER waits for nobody", ReplicaAckPolicy { waits: false, ..two }, "a0 d10", (10, 10, 2)),
    ] {
        assert_eq!(play(rules, steps), expected, "{claim}");
    }
}

#[test]
fn in_random_histories_committed_bytes_are_on_enough_disks_and_all_is_committed_once_the_faults_end() {
    for seed in 0..2_000 {
        let mut random = fastrand::Rng::with_seed(case_seed(seed));
        let (min_replicas, wanted) = (random.usize(1..=3), random.usize(1..=3));
        let rules = ReplicaAckPolicy { min_replicas, wanted_replicas: Some(wanted), ..SYNC };
        let mut in_sync = InSyncTracker::new(rules, LogOffset::ZERO, false);
        let (mut durable, mut disks, mut now) = (0, [0, 0], Duration::ZERO);
        for _ in 0..200 {
            let (before, number) = (in_sync.committed(), random.u8(..2));
            let disk = &mut disks[usize::from(number)];
            match random.u8(..10) {
                0 => in_sync.ended(slave(number)),
                1 => now += Duration::from_millis(random.u64(..1500)),
                2..5 => durable += 10,
                _ => {
                    *disk = durable.min(*disk + random.u64(..40));
                    in_sync.on_ack(slave(number), LogOffset(*disk));
                }
            }
            in_sync.decide(LogOffset(durable), now);
            let copies = |mark: LogOffset| disks.iter().chain([&durable]).filter(|disk| **disk >= mark.0).count();
            assert!(in_sync.committed() >= before && in_sync.committed().0.is_multiple_of(10), "seed {seed}");
            assert!(copies(in_sync.committed()) >= rules.min_replicas.max(in_sync.replicas()), "seed {seed}");
            assert!(copies(in_sync.fully_copied()) >= wanted, "seed {seed}");
        }
        (0..2).for_each(|number| in_sync.on_ack(slave(number), LogOffset(durable)));
        in_sync.decide(LogOffset(durable), now);
        assert_eq!((in_sync.committed().0, in_sync.replicas()), (durable, 3), "seed {seed}");
    }
}
