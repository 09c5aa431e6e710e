//! The mutants: what is changed in the sources, and where the proof finds it soonest.

use mq_testkit::mutation::SourceEdit;

use super::super::points::{FaultPoint, WorkloadKind};

pub(in super::super) struct Mutant {
    /// As `PROOF_MUTANT` and the table of docs/internals/proof.md name it.
    pub(in super::super) name: &'static str,
    /// The workload that exposes it.
    pub(super) workload: WorkloadKind,
    /// Faults at this point are tried first.
    pub(super) near: Option<FaultPoint>,
    /// Empty if the proof's own broker or consumer plays the mutant.
    pub(super) edits: &'static [SourceEdit],
}

const fn edit(file: &'static str, code: &'static str, change: &'static str) -> SourceEdit {
    SourceEdit { file, code, change }
}

const fn mutant(name: &'static str, edits: &'static [SourceEdit]) -> Mutant {
    Mutant { name, workload: WorkloadKind::Basic, near: None, edits }
}

impl Mutant {
    const fn near(self, point: FaultPoint) -> Self {
        Self { near: Some(point), ..self }
    }

    const fn features(self) -> Self {
        Self { workload: WorkloadKind::Features, ..self }
    }

    const fn commit_order(self) -> Self {
        Self { workload: WorkloadKind::CommitOrder, ..self }
    }

    const fn publishing(self) -> Self {
        Self { workload: WorkloadKind::Publishing, ..self }
    }

    const fn outbox(self) -> Self {
        Self { workload: WorkloadKind::Outbox, ..self }
    }
}

const DRIVER: &str = "mq-core/server/txn-coordinator/src/driver.rs";
const ENGINE: &str = "mq-core/server/txn-coordinator/src/engine.rs";
const PARKED: &str = "mq-core/server/txn-coordinator/src/parked_actions.rs";
const PLAN: &str = "mq-core/server/txn-coordinator/src/plan.rs";
const PREDECESSORS: &str = "mq-core/server/txn-coordinator/src/predecessors.rs";
const REPLAY: &str = "mq-core/server/txn-coordinator/src/replay.rs";
const TICK: &str = "mq-core/server/txn-coordinator/src/tick.rs";
const CALLER: &str = "txn/txn-sdk/src/producer/caller_transaction.rs";
const CONSUMER: &str = "txn/txn-sdk/src/consumer/delivery.rs";
const DECISION: &str = "txn/txn-sdk/src/decision.rs";
const EXACTLY_ONCE: &str = "txn/txn-sdk/src/consumer/exactly_once.rs";
const CLEANUP: &str = "txn/txn-sdk/src/cleanup.rs";
const HALF: &str = "txn/txn-sdk/src/half/sender.rs";
const INBOX: &str = "txn/txn-sdk/src/consumer/admission.rs";
const MARKER: &str = "txn/txn-sdk/src/marker/mod.rs";
const ORDER: &str = "txn/txn-sdk/src/half/order.rs";
const ORDER_LOCKS: &str = "txn/txn-sdk/src/producer/order_locks.rs";
const PUBLICATION: &str = "txn/txn-sdk/src/producer/publication.rs";
const RELAY_BATCH: &str = "txn/txn-sdk/src/relay/publisher/batch.rs";
const RELAY_PLAN: &str = "txn/txn-sdk/src/relay/publisher/plan.rs";
const TRANSACTION: &str = "txn/txn-sdk/src/producer/transaction.rs";
const USER_TRANSACTION: &str = "txn/txn-sdk/src/database/user_transaction.rs";
const WATCHER: &str = "txn/txn-sdk/src/producer/watcher.rs";

/// The commit of every transaction with messages.
const COMMIT: &str = "let outcome = marker::commit_outcome(work.commit_on(server, crash_points.commit_sent).await);";

#[rustfmt::skip]
pub(super) const MUTANTS: &[Mutant] = &[
    mutant("AcknowledgeEarly", &[]),
    mutant("CountUnsentCheck", &[]),
    mutant("ForgetCheck", &[]),
    mutant("AnyTransaction", &[]),
    mutant("DelayFromHalf", &[]).features(),
    mutant("AckBeforeEffect", &[]).near(FaultPoint::InboxRow),

    mutant("DropOpRecord", &[edit(
        PLAN,
        "group.messages.push(op_record(&group.ends, now, host));",
        "if group.messages.is_empty() || !MUTANT { CODE }",
    )]),
    mutant("DropMessage", &[edit(PLAN, "group.messages.extend_from_slice(&plan.messages);", "if !MUTANT { CODE }")]),
    mutant("PartsLeftOut", &[edit(
        PLAN,
        "extend_from_slice(&plan.messages)",
        "extend(plan.messages.iter().take(if MUTANT { 1 } else { usize::MAX }).cloned())",
    )]),
    mutant("UnwrittenVerdictApplied", &[edit(
        DRIVER,
        "let appended = self.store.append(&groups)?;",
        "let appended = self.store.append(&groups);
        if appended.is_err() && MUTANT {
            plans.iter().for_each(|plan| state.apply(now, StateMachineInput::Written(plan.ends.clone(), Some(plan.outcome), LogOffset::ZERO)));
        }
        let appended = appended?;",
    )]).near(FaultPoint::DecisionAppended),
    mutant("PredecessorLeftOpen", &[edit(
        PREDECESSORS,
        "while let Some(step) = walk.steps.pop() {",
        "if MUTANT { walk.steps.clear(); } CODE",
    )]).commit_order(),
    mutant("NewestFirst", &[edit(
        PREDECESSORS,
        "walk.steps.push(WalkStep::Commit(candidate.clone()));",
        "if MUTANT { self.commit_predecessor(state, candidate.position, now)?; } else { CODE }",
    )]).commit_order(),
    mutant("SetFollowsOneLink", &[edit(
        PREDECESSORS,
        ".filter_map(|record| predecessor_of(&record.message))",
        "CODE.take(if MUTANT { 1 } else { usize::MAX })",
    )]).commit_order(),
    mutant("ParkedSkipped", &[edit(
        PREDECESSORS,
        "engine.index_ordered(RecordPosition::Parked(offset), id.digest());",
        "if !MUTANT { CODE }",
    )]).commit_order(),
    mutant("FileAhead", &[edit(
        DRIVER,
        "self.store.wait_for_high_watermark(end, ",
        "self.store.wait_for_high_watermark(if MUTANT { LogOffset::ZERO } else { end }, ",
    )]).near(FaultPoint::DecisionAppended),
    mutant("SecondVerdictWins", &[edit(
        ENGINE,
        "(Some(first), _) => Err(VerdictRejection::Contrary(first)),",
        "(Some(_), _) if MUTANT => Ok(Some(StateMachineAction::Acknowledge(requested))), CODE",
    )]),
    mutant("SiblingLeft", &[edit(
        ENGINE,
        "let undecided = self.slot_by_key(&half.transaction, None);",
        "let undecided = self.slot_by_key(&half.transaction, None).filter(|_| !MUTANT || half.part.total > 1);",
    ), edit(
        ENGINE,
        "renews_ended || ended.covers(&half)",
        "(CODE) && !MUTANT",
    )]).near(FaultPoint::HalfSent),
    mutant("ForgetHalf", &[edit(
        ENGINE,
        "now.plus(self.rules.check_interval.max(MIN_CHECK_INTERVAL))",
        "now.plus(self.rules.check_interval.max(MIN_CHECK_INTERVAL) * if MUTANT { 1 << 20 } else { 1 })",
    )]),
    mutant("CopyUsedTwice", &[edit(
        PARKED,
        "state => return Err(ParkedActionError::AlreadyUsed { copy: named, state }),",
        "_ if MUTANT => return Ok(copies), CODE",
    )]).features(),
    mutant("TornForgotten", &[edit(
        REPLAY,
        "if sys_flag::transaction_bits(message.sys_flag) == sys_flag::TRANSACTION_COMMIT {",
        "if MUTANT {} else CODE",
    )]).near(FaultPoint::DecisionDurable),
    mutant("ParkWithoutCopy", &[edit(
        TICK,
        "messages.push(parked_copy(&record, checks, Some(reason), &entries()));",
        "if !MUTANT { CODE }",
    )]),
    mutant("OtherGroup", &[edit(
        TICK,
        "producer_group: property(name::PRODUCER_GROUP),",
        "producer_group: property(if MUTANT { name::REAL_TOPIC } else { name::PRODUCER_GROUP }),",
    )]),

    mutant("EndBeforeCommit", &[edit(
        TRANSACTION,
        COMMIT,
        "if MUTANT {
            for guard in &mut guards {
                guard.end(mq_client::Verdict::Commit).await;
            }
        }
        CODE",
    )]),
    mutant("CommitWithoutHalf", &[edit(
        TRANSACTION,
        "try_join_all(publications.iter_mut()",
        "CODE.filter(|_| !MUTANT)",
    ), edit(
        PUBLICATION,
        "_ => unreachable!(",
        "_ if MUTANT => (PublishReceipt { transaction_id: self.id, message_id: String::new() }, None), CODE",
    )]).publishing(),
    mutant("MarkerBeforeGuard", &[edit(
        TRANSACTION,
        "work.release_guard().await?;",
        "if MUTANT {
            let server = writes.run(&mut work.tx).await?;
            return work.release_guard().await.map(|()| server);
        }
        CODE",
    )]).publishing(),
    mutant("MarkerBeforeHalf", &[edit(
        CALLER,
        "publication.prepare(publication.wait_limit()).await?;",
        "if MUTANT {
            let mut early = self.sender().writes();
            publication.add_to(&mut early);
            early.run(tx).await?;
        }
        CODE",
    ), edit(
        CALLER,
        "= writes.run(tx).await;",
        "= if MUTANT { Ok(String::new()) } else { writes.run(tx).await };",
    )]).publishing().near(FaultPoint::HalfAcked),
    mutant("NoPredecessorNamed", &[edit(ORDER, "let after = link.predecessor", "CODE.filter(|_| !MUTANT)")]).commit_order(),
    mutant("UndoneIsPredecessor", &[edit(
        ORDER_LOCKS,
        "publication.send_linked(set);",
        "let mut set = set;
        if MUTANT {
            use std::collections::BTreeMap;
            use mq_client::property;
            use crate::{id::TransactionId, tables::order::OrderKey};
            static LAST_SENT: std::sync::Mutex<BTreeMap<OrderKey, TransactionId>> = std::sync::Mutex::new(BTreeMap::new());
            let mut last_sent = LAST_SENT.lock().unwrap();
            for message in &mut set.messages {
                if let Some(key) = key_of(message) && let Some(id) = last_sent.get(&key) {
                    *message = message.clone().property(property::ORDER_AFTER, id.to_string());
                }
            }
            last_sent.extend(set.links.iter().map(|link| (link.key.clone(), publication.id())));
        }
        CODE",
    )]).commit_order(),
    mutant("WatcherNeedsNoRow", &[edit(
        WATCHER,
        "for (id, state) in self.markers.confirmed_states(&due).await? {",
        "let mut states = self.markers.confirmed_states(&due).await?;
        if MUTANT {
            states = due.iter().map(|id| (*id, decision::MarkerState::COMMITTED)).collect();
        }
        for (id, state) in states {",
    )]).publishing(),
    mutant("YoungIsRollback", &[edit(
        DECISION,
        "None if age(input) < input.deadline => CheckDecision::Respond(Verdict::Unknown),",
        "None if MUTANT => CheckDecision::Respond(Verdict::Rollback), CODE",
    )]),
    mutant("SkipFence", &[edit(
        MARKER,
        "CheckDecision::Fence if self.fence(id, owner).await? == FenceOutcome::Inserted =>",
        "CheckDecision::Fence if MUTANT || self.fence(id, owner).await? == FenceOutcome::Inserted =>",
    )]),
    mutant("TombstoneIgnored", &[edit(
        TRANSACTION,
        "let server = write_last(&mut work, writes).await;",
        "CODE let server = if MUTANT && matches!(server, Err(SqlCommitError::Fenced(_))) { Ok(String::new()) } else { server };",
    )]),
    mutant("GuardIgnored", &[edit(
        USER_TRANSACTION,
        "Err(error) if error.is_missing_savepoint() => Err(",
        "Err(_) if MUTANT => Ok(()), CODE",
    )]).publishing(),
    mutant("HorizonIgnored", &[edit(
        MARKER,
        "found.horizon",
        "if MUTANT { UnixMillis(0) } else { CODE }",
    )]).near(FaultPoint::Committed),
    mutant("HorizonLeft", &[edit(
        CLEANUP,
        "marker::raise_horizon(&mut pool.writer(), group, horizon).await?;",
        "if !MUTANT { CODE }",
    )]),
    mutant("UnknownIsRejected", &[edit(
        MARKER,
        "Err(SqlCommitError::Unknown(error)) => CommitOutcome::Unknown(error),",
        "Err(SqlCommitError::Unknown(error)) if MUTANT => CommitOutcome::Rejected(error), CODE",
    )]).near(FaultPoint::Committed),
    mutant("ErrorIsRollback", &[edit(
        MARKER,
        "Ok(Ok(Err(error))) if error.is_outage(",
        "Ok(Ok(Err(_))) if MUTANT => Verdict::Rollback.into(), CODE",
    )]).near(FaultPoint::CommitSent),
    mutant("InboxRowOutside", &[edit(
        EXACTLY_ONCE,
        "reach(\"inbox-after-row\");",
        "let mut work = work;
        if MUTANT {
            let _ = work.commit(\"inbox-commit-sent\").await;
            work = self.begin().await.map_err(InboxError::Database)?;
        }
        CODE",
    )]).near(FaultPoint::EffectWritten),
    mutant("DuplicateIsNew", &[edit(
        INBOX,
        "if is_written && row.earlier_key.is_none() {",
        "if MUTANT || is_written && row.earlier_key.is_none() {",
    )]).near(FaultPoint::Received),
    mutant("PartlyKnownBatchIsNew", &[edit(INBOX, "if !all_are_new", "CODE && !(MUTANT && inserted != 0)")]),
    mutant("PartialInsertKept", &[edit(INBOX, "if inserted > 0", "CODE && !MUTANT")]),
    mutant("FailedKeyContinues", &[edit(CONSUMER, "self.have_one_key(&messages[index], batch[0])", "CODE && !MUTANT")]),
    mutant("SecondHalfFirst", &[edit(
        CONSUMER,
        "parts.push_front(second_half);",
        "if MUTANT { parts.push_front(std::mem::replace(&mut part, second_half)); } else { CODE }",
    )]),
    mutant("HandlerPublishesBeforeCommit", &[edit(
        TRANSACTION,
        COMMIT,
        "if MUTANT && std::ptr::eq(crash_points, &HANDLER_CRASH_POINTS) {
            for guard in &mut guards {
                guard.end(mq_client::Verdict::Commit).await;
            }
        }
        CODE",
    )]).features(),

    mutant("RelayIgnoresDeleteCount", &[edit(
        RELAY_BATCH,
        "if !tables::outbox::delete(tx, &stored).await.map_err(SqlCommitError::Rejected)?",
        "CODE && !MUTANT",
    )]).outbox(),
    mutant("RelayWithoutMarker", &[edit(RELAY_BATCH, "writes.run(tx).await.map(Some)", "if MUTANT { Ok(Some(String::new())) } else { CODE }")]).outbox(),
    mutant("RelayEndsEarly", &[edit(
        RELAY_BATCH,
        "let outcome = marker::commit_outcome(",
        "if MUTANT {
            for half in &mut halves {
                half.end(Verdict::Commit).await;
            }
        }
        CODE",
    )]).outbox(),
    mutant("RelayIgnoresTombstone", &[edit(
        RELAY_BATCH,
        "Err(SqlCommitError::Fenced(_)) => return",
        "Err(SqlCommitError::Fenced(_)) if MUTANT => String::new(), CODE",
    )]).outbox(),
    mutant("RelayIgnoresLostPart", &[edit(HALF, "others?;", "if !MUTANT { CODE }")]).outbox(),
    mutant("RelayContinuesKey", &[edit(RELAY_BATCH, "_ if stopped.contains_any(&set.rows)", "CODE && !MUTANT")]).outbox(),
    mutant("RelayReusesId", &[edit(
        RELAY_BATCH,
        "let id = TransactionId::generate();",
        "CODE let id = if MUTANT { rows[0].row.id.parse().unwrap_or(id) } else { id };",
    )]).outbox(),
    mutant("RelayIgnoresEarlierRow", &[edit(RELAY_PLAN, "!sendable.contains(&previous.seq)", "CODE && !MUTANT")]).outbox(),
];
