//! Open half messages that are stored again, so that their file can be removed.

use mq_protocol::properties::name;
use mq_store::{Clock, MemoryBackend};
use txn_coordinator::{HalfOffset, Outcome, Verdict, VerdictEffect};

use crate::harness::Harness;

type TestBroker = Harness<MemoryBackend>;

/// The new record is not durable yet.
fn move_oldest(broker: &TestBroker) -> HalfOffset {
    broker.store.flush().unwrap();
    broker.advance(10);
    broker.coordinator.renew_oldest_open(broker.store.end()).unwrap().unwrap().0
}

#[test]
fn verdict_for_the_first_place_commits_a_moved_set_once() {
    for (moves, restarts) in [(1, false), (3, false), (3, true)] {
        let mut broker = TestBroker::new(MemoryBackend::default(), TestBroker::options());
        let sent = broker.half_with("a", &[(name::SHARED_ID, "set"), (name::PART, "1/2")]);
        broker.half_with("b", &[(name::SHARED_ID, "set"), (name::PART, "2/2")]);
        for _ in 0..moves {
            move_oldest(&broker);
        }
        if restarts {
            broker.store.flush().unwrap();
            broker.coordinator.checkpoint().unwrap();
            broker.restart_on(broker.backend.clone());
        }
        for effect in [VerdictEffect::Decided(Outcome::Committed), VerdictEffect::Repeated(Outcome::Committed)] {
            assert_eq!(broker.end(sent, "a", Verdict::Commit).unwrap().effect, effect, "{moves} {restarts}");
        }
        let real = broker.read_log().real;
        let origins: Vec<_> = real.values().flatten().map(|real| real.message.property(name::MOVED_FROM)).collect();
        assert_eq!(origins, [None, None], "{moves} {restarts}");
    }
}

#[test]
fn stale_verdict_does_not_decide_a_moved_half_message_with_its_id() {
    let broker = TestBroker::new(MemoryBackend::default(), TestBroker::options());
    let earlier = broker.half("a");
    move_oldest(&broker);
    broker.end(earlier, "a", Verdict::Commit).unwrap();
    broker.half("a");
    let later = move_oldest(&broker);
    broker.end(earlier, "a", Verdict::Commit).unwrap();
    assert_eq!(broker.coordinator.outcome(later), None);
}

#[test]
fn moved_half_message_keeps_its_age() {
    let broker = TestBroker::new(MemoryBackend::default(), TestBroker::options());
    let stored_at = broker.clock.now();
    broker.half("a");
    move_oldest(&broker);
    let half = move_oldest(&broker);
    broker.store.flush().unwrap();
    assert_eq!(broker.coordinator.show(half).unwrap().unwrap().half.summary.stored_at, stored_at);
}

#[test]
fn rollback_ends_both_records_of_a_torn_move() {
    let mut broker = TestBroker::new(MemoryBackend::default(), TestBroker::options());
    let sent = broker.half("a");
    let mut copy = broker.store.read(sent.log).unwrap().unwrap().message;
    let mut properties = copy.parsed_properties();
    properties.set(name::MOVED_FROM, format!("{0} {1} {1}", broker.clock.now().0, sent.log.0));
    copy.properties = properties.encode();
    broker.append_raw(copy);
    broker.restart_on(broker.backend.clone());
    broker.end(sent, "a", Verdict::Rollback).unwrap();
    assert_eq!(broker.outcomes(), [Some(Outcome::RolledBack); 2]);
}
