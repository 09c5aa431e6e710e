//! When a master lets a slave leave or join the in-sync set, and when it steps down. The model checks that these
//! decisions are safe at any time; these tables check that they come at the right time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_protocol::group::{GroupCommand, GroupState, Replica};
use mq_protocol::ids::{GroupVersion, Incarnation, LogOffset, ReplicaId};
use mq_replica::group::{LeadershipCheckNumber, MasterLogOffsets, SlaveConnectionId, SyncStateTracker};

const MAX_LAG: Duration = Duration::from_millis(1000);
const INCARNATION: Incarnation = Incarnation(1);

/// Replicas are letters, and `m` is the master.
fn ids(letters: &str) -> BTreeSet<ReplicaId> {
    letters.bytes().map(|letter| ReplicaId(letter.into())).collect()
}

/// A master whose first record ends at 10. The controller knows the replicas `a` and `b` besides.
struct SyncSetFixture {
    set: SyncStateTracker,
    group: GroupState,
    links: BTreeMap<ReplicaId, SlaveConnectionId>,
    log: MasterLogOffsets,
    now: Duration,
}

impl SyncSetFixture {
    fn after(in_sync: &str, min: usize, steps: &str) -> Self {
        let replicas =
            ids("abm").into_iter().map(|id| (id, Replica { incarnation: INCARNATION, ..Replica::default() })).collect();
        let group = GroupState { in_sync: ids(in_sync), min, replicas, ..GroupState::default() };
        let log = MasterLogOffsets { durable: LogOffset(10), end: LogOffset(10) };
        let set = SyncStateTracker::new(
            ReplicaId(b'm'.into()),
            group.clone(),
            LogOffset::ZERO,
            log.end,
            MAX_LAG,
            Duration::ZERO,
        );
        let mut master = Self { set, group, links: BTreeMap::new(), log, now: Duration::ZERO };
        for step in ["t0"].into_iter().chain(steps.split(' ')) {
            master.play(step);
            master.set.decide(master.log, master.now);
        }
        master
    }

    /// `t5`: it is 5 ms. `w20`: the master writes up to 20. `d20`: it also syncs that. `+a`: slave a connects. `*a`: it
    /// connects with an old incarnation. `a20`: it acknowledges 20. `-a`: its connection ends. `?`: the master sends
    /// its command. `=am`: the controller confirms this set.
    fn play(&mut self, step: &str) {
        let (verb, rest) = step.split_at(1);
        let number = || rest.parse().unwrap();
        let id = |letter| ids(letter).pop_first().unwrap();
        match verb {
            "t" => self.now = Duration::from_millis(number()),
            "w" => self.log.end = LogOffset(number()),
            "d" => self.log = MasterLogOffsets { durable: LogOffset(number()), end: LogOffset(number()) },
            "+" => drop(self.links.insert(id(rest), self.set.connected(id(rest), INCARNATION))),
            "*" => drop(self.links.insert(id(rest), self.set.connected(id(rest), Incarnation(0)))),
            "-" => self.set.ended(self.links[&id(rest)], self.now),
            "?" => drop(self.set.next_command(self.now)),
            "=" => {
                self.group.version = GroupVersion(self.group.version.0 + 1);
                self.group.in_sync = ids(rest);
                self.set.confirmed(&self.group);
            }
            slave => assert!(self.set.on_ack(self.links[&id(slave)], LogOffset(number()), LeadershipCheckNumber(0))),
        }
    }

    /// Returns the set that the master asks for, or nothing.
    fn proposed_set(&mut self) -> String {
        let Some(GroupCommand::Change { in_sync, .. }) = self.set.next_command(self.now) else { return String::new() };
        in_sync.keys().map(|id| char::from(id.0 as u8)).collect()
    }
}

#[test]
fn a_slave_leaves_the_set_when_it_is_gone_or_late_and_counts_until_the_controller_agrees() {
    for (claim, min, steps, proposed, committed) in [
        ("a slave that has acknowledged everything may be silent", 1, "+a a10 t9000", "", 10),
        ("a new master waits for its slaves", 1, "t999", "", 0),
        ("but not for ever", 1, "t1000", "m", 0),
        ("a slave has time to reconnect", 1, "+a a10 -a t99", "", 10),
        ("and leaves after that time", 1, "+a a10 -a t100", "m", 10),
        ("a slave that is back stays", 1, "+a a10 -a t50 +a a10 t9000", "", 10),
        ("a slave has time to acknowledge", 1, "+a a10 d20 t1000", "", 10),
        ("and leaves when it is late", 1, "+a a10 d20 t1001", "m", 10),
        ("small steps do not lengthen its time", 1, "+a a10 d20 t600 a11 t1001", "m", 11),
        ("a removal that is only asked for commits nothing", 1, "+a a10 d20 t1001 ?", "m", 10),
        ("a confirmed removal does", 1, "+a a10 d20 t1001 ? =m", "", 20),
        ("a command stays the same until it is decided", 1, "+a a10 d20 t1001 ? a20", "m", 20),
        ("nobody leaves a set of min replicas", 2, "+a a10 d20 -a t9000", "", 10),
        ("unless another slave joins instead", 2, "+a a10 -a t100 +b b10", "bm", 10),
        ("a set below min commits nothing", 2, "+a a10 =m d20 -a", "", 10),
    ] {
        let mut master = SyncSetFixture::after("am", min, steps);
        assert_eq!((master.proposed_set().as_str(), master.set.committed().0), (proposed, committed), "{claim}");
    }
}

#[test]
fn a_slave_joins_the_set_when_it_has_caught_up_and_counts_from_the_request() {
    for (claim, steps, proposed, committed) in [
        ("a slave with the whole log joins", "+a a10", "am", 10),
        ("a slave that is behind holds nothing up", "d20 +a a10 d30", "", 30),
        ("nor does one that catches up slowly", "d20 +a d30 t2000 a20 d40", "", 40),
        ("a slave that is close is waited for", "d20 +a d30 a20 d40", "", 30),
        ("and joins with what is committed", "d20 +a d30 a20 d40 a30", "am", 30),
        ("a slave with an old incarnation does not join", "*a a10", "", 10),
        ("a slave that was asked for counts, even when it is gone", "+a a10 ? -a d20 t9000", "am", 10),
        ("until another version shows that it has not joined", "+a a10 ? -a d20 =m", "", 20),
    ] {
        let mut master = SyncSetFixture::after("m", 1, steps);
        assert_eq!((master.proposed_set().as_str(), master.set.committed().0), (proposed, committed), "{claim}");
    }
}

#[test]
fn a_master_that_cannot_commit_resigns_if_another_replica_might_do_better() {
    for (claim, steps, alive, resigns) in [
        ("an idle master stays", "+a a10 -a t9000", "a", false),
        ("a master has time to reach its slave", "t2000", "a", false),
        ("and resigns if only the controller reaches it", "t2001", "a", true),
        ("a dead slave would not do better", "t9000", "m", false),
        ("nor would a replica outside of the set", "t9000", "b", false),
        ("nor would a slave whose own disk hangs", "+a a10 d20 t9000", "a", false),
        ("a master whose own disk hangs resigns", "+a a10 w20 a20 t2001", "a", true),
        ("idle time does not count", "+a a10 t5000 w20 t7000", "a", false),
        ("each commit gives it new time", "+a a10 d20 w30 t1500 a30 t3500", "a", false),
    ] {
        let master = SyncSetFixture::after("am", 2, steps);
        assert_eq!(master.set.should_resign(&ids(alive), master.now), resigns, "{claim}");
    }
}
