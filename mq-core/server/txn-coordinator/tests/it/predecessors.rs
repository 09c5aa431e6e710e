//! Ordered messages, whose commit first commits their predecessors. A message's id is also its marker id.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::properties::name;
use mq_protocol::record::Message;
use mq_store::MemoryBackend;
use txn_coordinator::{Coordinator, EndError, Outcome, TxnErrorKind, Verdict, VerdictEffect};

use crate::harness::{HalfPosition, Harness, TOPIC, end_request};
use crate::parked_actions::park_all;

type TestBroker = Harness<MemoryBackend>;

fn broker() -> TestBroker {
    TestBroker::new(MemoryBackend::default(), TestBroker::options())
}

/// Makes a message of the key `k`. An empty `after` means that it is the first.
fn ordered(broker: &TestBroker, id: &str, after: &str, changes: &[(&'static str, &str)]) -> Message {
    let own = [
        (name::ORDER_KEY, "k"),
        (name::ORDER_HOME, "broker-a:1"),
        (name::ORDER_AFTER, after),
        (name::SDK_TRANSACTION, id),
        (name::SDK_DATABASE, "db"),
    ];
    let message = broker.message(id, &own);
    let mut properties = message.parsed_properties();
    for (name, value) in changes {
        properties.set(*name, (*value).to_owned());
    }
    Message { properties: properties.encode(), ..message }
}

/// Makes one of the two parts of a set. Its id is that of the set and its number.
fn part(broker: &TestBroker, set: &str, number: u8, key: &str, after: &str) -> Message {
    let part = format!("{number}/2");
    let changes =
        [(name::SHARED_ID, set), (name::SDK_TRANSACTION, set), (name::PART, part.as_str()), (name::ORDER_KEY, key)];
    ordered(broker, &format!("{set}{number}"), after, &changes)
}

fn store(broker: &TestBroker, message: Message) -> HalfPosition {
    let (position, stored) = broker.try_append(message).unwrap();
    broker.store.flush().unwrap();
    broker.coordinator.stored([stored]);
    position
}

fn send(broker: &TestBroker, id: &str, after: &str) -> HalfPosition {
    store(broker, ordered(broker, id, after, &[]))
}

fn commit(broker: &TestBroker, id: &str, after: &str) {
    broker.end(send(broker, id, after), id, Verdict::Commit).unwrap();
}

/// Returns the ids of the published messages in the order of the log.
fn published(broker: &TestBroker) -> Vec<String> {
    let mut records: Vec<_> = broker.read_log().real.into_values().flatten().collect();
    records.sort_by_key(|record| record.log_offset);
    records.iter().map(|record| record.message.property(name::UNIQ_KEY).unwrap().to_owned()).collect()
}

type Change = fn(&TestBroker);

/// What may happen to the undecided message `a`.
const CHANGES: [(&str, Change); 6] = [
    ("open", |_| {}),
    ("sent twice", |broker| _ = send(broker, "a", "")),
    ("moved", |broker| {
        broker.advance(10);
        broker.coordinator.renew_oldest_open(broker.store.end()).unwrap().unwrap();
    }),
    ("parked", park_all),
    ("parked and renewed", |broker| {
        park_all(broker);
        assert_eq!(broker.coordinator.renew_parked(broker.store.end()).unwrap(), 1);
    }),
    ("resumed and not reported", |broker| {
        park_all(broker);
        broker.coordinator.resume(QueueOffset(0), "eve").unwrap();
    }),
];

/// Returns a broker with the undecided messages `a`, `b` and `c`, and the position of `c`.
fn chain_after(change: Change) -> (TestBroker, HalfPosition) {
    let broker = broker();
    send(&broker, "a", "");
    change(&broker);
    send(&broker, "b", "a");
    let last = send(&broker, "c", "b");
    (broker, last)
}

#[test]
fn commit_publishes_undecided_predecessors_first() {
    for (case, change) in CHANGES {
        let (broker, last) = chain_after(change);
        assert!(published(&broker).is_empty(), "{case}");
        broker.end(last, "c", Verdict::Commit).unwrap();
        assert_eq!(published(&broker), ["a", "b", "c"], "{case}");
        let stats = broker.coordinator.stats();
        assert_eq!((stats.pending_half_messages, stats.waiting_copies), (0, 0), "{case}");
    }
}

#[test]
fn commit_finds_predecessors_that_the_start_has_not_read() {
    for (case, change) in CHANGES {
        let (broker, last) = chain_after(change);
        broker.coordinator.checkpoint().unwrap();
        let backend = Arc::new(broker.backend.clone());
        let started =
            Coordinator::open_lazily(broker.store.clone(), backend, TestBroker::options(), broker.clock.clone());
        started.unwrap().end(&[end_request(last, "c", Verdict::Commit)]).remove(0).unwrap();
        assert_eq!(published(&broker), ["a", "b", "c"], "{case}");
    }
}

#[test]
fn new_master_completes_the_order_after_any_record_of_a_commit() {
    for (case, change) in CHANGES {
        let (master, last) = chain_after(change);
        master.end(last, "c", Verdict::Commit).unwrap();
        master.store.flush().unwrap();
        let records: Vec<_> = master.store.scan(LogOffset::ZERO).map(|record| record.unwrap().log_offset).collect();
        for cut in records.iter().filter(|at| **at >= last.log) {
            let slave = broker();
            slave.coordinator.follow();
            for at in records.iter().filter(|at| *at <= cut) {
                slave.store.receive(*at, &master.store.durable_record(*at).unwrap().unwrap()).unwrap();
            }
            slave.store.flush().unwrap();
            slave.coordinator.lead().unwrap();
            slave.end(last, "c", Verdict::Commit).unwrap();
            assert_eq!(published(&slave), ["a", "b", "c"], "{case}, {cut}");
        }
    }
}

#[test]
fn late_commit_of_a_published_predecessor_is_acknowledged() {
    for (case, change) in &CHANGES[..5] {
        let broker = broker();
        let first = send(&broker, "a", "");
        change(&broker);
        commit(&broker, "b", "a");
        let effect = broker.end(first, "a", Verdict::Commit).unwrap().effect;
        assert_eq!(effect, VerdictEffect::Repeated(Outcome::Committed), "{case}");
        assert_eq!(published(&broker), ["a", "b"], "{case}");
    }
}

#[test]
fn verdicts_of_one_batch_may_have_any_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let broker = broker();
        let requests = [("a", ""), ("b", "a"), ("c", "b")]
            .map(|(id, after)| end_request(send(&broker, id, after), id, Verdict::Commit));
        let responses = broker.coordinator.end(&order.map(|index: usize| requests[index].clone()));
        assert!(responses.iter().all(Result::is_ok), "{order:?}: {responses:?}");
        assert_eq!(published(&broker), ["a", "b", "c"], "{order:?}");
    }
}

#[test]
fn rollback_publishes_no_predecessor() {
    let (broker, last) = chain_after(|_| {});
    broker.end(last, "c", Verdict::Rollback).unwrap();
    assert!(published(&broker).is_empty());
}

#[test]
fn set_follows_the_links_of_all_its_parts() {
    for is_parked in [false, true] {
        let broker = broker();
        store(&broker, part(&broker, "s", 1, "k", ""));
        store(&broker, part(&broker, "s", 2, "other", ""));
        send(&broker, "a", "s");
        store(&broker, ordered(&broker, "b", "s", &[(name::ORDER_KEY, "other")]));
        let last = store(&broker, part(&broker, "t", 1, "k", "a"));
        store(&broker, part(&broker, "t", 2, "other", "b"));
        if is_parked {
            park_all(&broker);
            let copies = broker.read_log().parked;
            broker.coordinator.resolve_parked(copies["t1"][0].queue_offset, Verdict::Commit, "eve").unwrap();
        } else {
            broker.end(last, "t1", Verdict::Commit).unwrap();
        }
        assert_eq!(published(&broker), ["s1", "s2", "a", "b", "t1", "t2"], "{is_parked}");
    }
}

#[test]
fn late_part_of_a_published_set_blocks_nothing() {
    for is_parked in [false, true] {
        let broker = broker();
        let first = store(&broker, part(&broker, "s", 1, "k", ""));
        store(&broker, part(&broker, "s", 2, "other", ""));
        broker.end(first, "s1", Verdict::Commit).unwrap();
        store(&broker, part(&broker, "s", 1, "k", ""));
        if is_parked {
            park_all(&broker);
        }
        commit(&broker, "a", "s");
        assert_eq!(published(&broker), ["s1", "s2", "a"], "{is_parked}");
    }
}

#[test]
fn partly_parked_predecessor_is_not_overtaken() {
    for (parked_key, open_key) in [("k", "other"), ("other", "k")] {
        let broker = broker();
        store(&broker, part(&broker, "s", 1, parked_key, ""));
        park_all(&broker);
        store(&broker, part(&broker, "s", 2, open_key, ""));
        let error = broker.end(send(&broker, "a", "s"), "a", Verdict::Commit).unwrap_err();
        assert_eq!(error.kind(), TxnErrorKind::Busy, "{error}");
        assert!(published(&broker).is_empty());
    }
}

#[test]
fn successor_is_not_written_if_its_predecessor_cannot_be() {
    let broker = broker();
    // Both parts together do not fit into a segment.
    let [first, _] = [1, 2].map(|number| {
        store(&broker, Message { body: vec![1; 40 << 10].into(), ..part(&broker, "s", number, "k", "") })
    });
    let requests = [(first, "s1"), (send(&broker, "a", "s"), "a")].map(|(at, id)| end_request(at, id, Verdict::Commit));
    let responses = broker.coordinator.end(&requests);
    assert!(matches!(responses[..], [Err(EndError::Append(_)), Err(EndError::Append(_))]), "{responses:?}");
    assert!(published(&broker).is_empty());
}

#[test]
fn chain_may_be_longer_than_a_segment() {
    let broker = broker();
    let ids: Vec<String> = (0..2_000).map(|number| number.to_string()).collect();
    let sent: Vec<_> = ids.windows(2).map(|pair| send(&broker, &pair[1], &pair[0])).collect();
    broker.coordinator.resolve(sent.last().unwrap().half, Verdict::Commit, "eve").unwrap();
    assert_eq!(published(&broker), &ids[1..]);
}

#[test]
fn foreign_predecessor_is_not_published() {
    let broker = broker();
    for property in [name::PRODUCER_GROUP, name::ORDER_KEY, name::SDK_DATABASE] {
        store(&broker, ordered(&broker, "a", "", &[(property, "other"), (name::UNIQ_KEY, property)]));
    }
    store(&broker, Message { topic: "OTHER".into(), ..ordered(&broker, "a", "", &[]) });
    commit(&broker, "b", "a");
    assert_eq!(published(&broker), ["b"]);
}

#[test]
fn circular_links_publish_each_message_once() {
    let broker = broker();
    commit(&broker, "a", "a");
    send(&broker, "b", "c");
    commit(&broker, "c", "b");
    assert_eq!(published(&broker), ["a", "b", "c"]);
}

#[test]
fn commit_needs_permission_for_all_topics_of_a_predecessor() {
    let broker = broker();
    store(&broker, part(&broker, "s", 1, "k", ""));
    store(&broker, Message { topic: "OTHER".into(), ..part(&broker, "s", 2, "k", "") });
    let request = end_request(send(&broker, "a", "s"), "a", Verdict::Commit);
    let check = |topic: &str| if topic == TOPIC { Ok(()) } else { Err("denied".to_owned()) };
    let response = broker.coordinator.end_by(([10, 0, 0, 1], 1).into(), None, &[request], Some(&check)).remove(0);
    assert!(matches!(response, Err(EndError::Denied(_))), "{response:?}");
    assert!(published(&broker).is_empty());
}

#[test]
fn commit_does_not_read_a_blocked_chain_again() {
    let broker = broker();
    store(&broker, part(&broker, "0", 1, "k", ""));
    store(&broker, Message { topic: "OTHER".into(), ..part(&broker, "0", 2, "k", "") });
    let checked_records = AtomicUsize::new(0);
    let check = |topic: &str| {
        checked_records.fetch_add(1, Ordering::Relaxed);
        if topic == TOPIC { Ok(()) } else { Err("denied".to_owned()) }
    };
    let ids: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    for pair in ids.windows(2) {
        let request = end_request(send(&broker, &pair[1], &pair[0]), &pair[1], Verdict::Commit);
        broker.coordinator.end_by(([10, 0, 0, 1], 1).into(), None, &[request], Some(&check)).remove(0).unwrap_err();
        // These are the message, its predecessor and the two parts of the set.
        assert!(checked_records.swap(0, Ordering::Relaxed) <= 4, "{pair:?}");
    }
    commit(&broker, "last", "49");
    assert_eq!(published(&broker).join(" "), format!("01 02 {} last", ids[1..].join(" ")));
}

#[test]
fn partly_renewed_predecessor_is_published_first() {
    let broker = broker();
    store(&broker, part(&broker, "s", 1, "other", ""));
    store(&broker, part(&broker, "s", 2, "k", ""));
    park_all(&broker);
    for number in 0..100 {
        store(&broker, broker.message(&number.to_string(), &[]));
        park_all(&broker);
    }
    let second_copy = broker.read_log().parked["s2"][0].log_offset;
    assert_eq!(broker.coordinator.renew_parked(second_copy).unwrap(), 1);
    commit(&broker, "a", "s");
    assert_eq!(published(&broker), ["s1", "s2", "a"]);
}
