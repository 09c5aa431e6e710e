//! A coordinator on a slave, which learns everything from the log.

use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::record::Message;
use mq_store::MemoryBackend;
use txn_coordinator::{EndError, OperatorError, Outcome, ParkedActionError, TxnErrorKind, Verdict};

use crate::harness::Harness;
use crate::parked_actions::park_all;

fn harness() -> Harness<MemoryBackend> {
    Harness::new(MemoryBackend::new(), Harness::<MemoryBackend>::options())
}

#[test]
fn a_slave_has_its_masters_outcomes_after_whichever_record_it_saves_and_restarts() {
    let master = harness();
    let [paid, cancelled, _] = ["paid", "cancelled", "open"].map(|id| master.half(id));
    master.end(paid, "paid", Verdict::Commit).unwrap();
    master.end(cancelled, "cancelled", Verdict::Rollback).unwrap();
    master.store.flush().unwrap();
    let positions: Vec<_> = master.store.scan(LogOffset::ZERO).map(|record| record.unwrap().log_offset).collect();
    for (restart_after, has_caught_up) in positions.iter().flat_map(|at| [(at, true), (at, false)]) {
        let mut slave = harness();
        slave.coordinator.follow();
        for at in &positions {
            slave.store.receive(*at, &master.store.durable_record(*at).unwrap().unwrap()).unwrap();
            slave.store.flush().unwrap();
            if has_caught_up {
                slave.coordinator.catch_up().unwrap();
            }
            slave.coordinator.checkpoint().unwrap();
            if at == restart_after {
                slave.restart_on(slave.backend.clone());
                slave.coordinator.follow();
            }
        }
        slave.coordinator.lead().unwrap();
        assert_eq!(slave.outcomes(), [Some(Outcome::Committed), Some(Outcome::RolledBack), None], "{restart_after}");
        slave.advance(6);
        assert_eq!((slave.tick().len(), slave.store.end()), (1, master.store.end()), "{restart_after}");
    }
}

#[test]
fn half_messages_that_apaches_master_leaves_without_an_op_record_end_with_their_transaction() {
    let slave = harness();
    slave.coordinator.follow();
    let [_, _, stored_anew] = ["open", "paid", "paid"].map(|id| slave.append_half(id).0);
    slave.append_raw(Message {
        sys_flag: 8,
        prepared_transaction_offset: stored_anew.log,
        ..slave.message("paid", &[])
    });
    slave.coordinator.catch_up().unwrap();
    slave.coordinator.finish_below(QueueOffset(3));
    assert_eq!(slave.outcomes(), [None, Some(Outcome::Committed), Some(Outcome::Committed)]);
}

#[test]
fn nothing_is_decided_until_the_coordinator_leads() {
    let harness = harness();
    harness.half("parked");
    park_all(&harness);
    let [paid, open] = ["paid", "open"].map(|id| harness.half(id));
    harness.coordinator.follow();
    // The log has a commit that the coordinator has not read.
    harness.append_raw(Message { sys_flag: 8, prepared_transaction_offset: paid.log, ..harness.message("paid", &[]) });
    let end = harness.store.end();
    let coordinator = &harness.coordinator;
    for verdict in [Verdict::Commit, Verdict::Rollback] {
        assert!(matches!(harness.end(paid, "paid", verdict), Err(EndError::NotLeader(_))));
        assert!(matches!(coordinator.resolve(paid.half, verdict, "eve"), Err(EndError::NotLeader(_))));
        assert!(matches!(
            coordinator.resolve_parked(QueueOffset(0), verdict, "eve"),
            Err(ParkedActionError::NotLeader(_))
        ));
    }
    assert!(matches!(coordinator.resume(QueueOffset(0), "eve"), Err(ParkedActionError::NotLeader(_))));
    assert!(matches!(coordinator.check_now(open.half, "eve"), Err(OperatorError::NotLeader(_))));
    harness.advance(6);
    assert_eq!((harness.tick().len(), harness.store.end()), (0, end));

    coordinator.lead().unwrap();
    assert_eq!(
        coordinator.resolve(paid.half, Verdict::Rollback, "eve").unwrap_err().kind(),
        TxnErrorKind::FailedPrecondition
    );
    assert_eq!((harness.tick().len(), harness.read_log().real["paid"].len()), (1, 1));
}
