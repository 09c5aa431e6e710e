//! The single faults as real processes can have them. Failpoints crash or pause a process, also while a second one does
//! the same work. A proxy causes network faults. The remaining faults are listed with the reason why they cannot be
//! played.

use txn_sdk::PublishMode;

use mq_test_support::ChunkSource;

use super::proxy::{ProxyFault, ProxyFaultRule, ProxyTarget};
use crate::proof::points::{FaultKind, FaultPoint, ProcessRole};
use FaultKind::{CrashAfter as After, CrashBefore as Before, Delay, Duplicate, Error};

/// One delay exceeds the immunity and the deadline, and the other exceeds all checks.
const DELAYS_MS: [u32; 2] = [1200, 5000];
/// Another process can do the same work within this time.
const OVERLAP_MS: u32 = 1200;

/// What one run plays.
#[derive(Clone, Debug)]
pub(super) struct FaultCase {
    pub(super) actor: ProcessRole,
    pub(super) mode: PublishMode,
    /// The failpoints of each successive process of the actor.
    pub(super) incarnations: Vec<String>,
    pub(super) network: Option<(ProxyTarget, ProxyFaultRule)>,
    /// Another process does the same work.
    pub(super) twice: bool,
    /// A transaction may stay open through all checks, and is parked then.
    pub(super) outlasts_checks: bool,
    pub(super) singles: Vec<(FaultPoint, FaultKind)>,
}

impl FaultCase {
    /// Returns true if these failpoints crash the process.
    pub(super) fn is_fatal(failpoints: &str) -> bool {
        failpoints.contains("return")
    }

    pub(super) fn name(&self) -> String {
        let network = self.network.iter().map(|(through, rule)| format!("{through:?} {rule}"));
        let second = self.twice.then(|| "and another one".to_owned());
        let incarnations = self.incarnations.iter().filter(|incarnation| !incarnation.is_empty()).cloned();
        let outbox = (self.mode == PublishMode::Outbox).then(|| "with the outbox".to_owned());
        incarnations.chain(network).chain(second).chain(outbox).collect::<Vec<_>>().join(", ")
    }
}

/// A site at which a process crashes: the failpoints of its incarnations, and the single faults that this covers.
struct CrashFaultCase {
    actor: ProcessRole,
    incarnations: &'static [&'static str],
    kills: &'static [(FaultPoint, FaultKind)],
}

const fn crash(
    actor: ProcessRole,
    incarnations: &'static [&'static str],
    kills: &'static [(FaultPoint, FaultKind)],
) -> CrashFaultCase {
    CrashFaultCase { actor, incarnations, kills }
}

/// "After" one step is "before" the next if a process does nothing in between. An order takes two appends and two syncs
/// of the log: half message and verdict. The orphan that a service sends first takes one.
const CRASH_SITES: &[CrashFaultCase] = {
    use FaultPoint::*;
    use ProcessRole::{Broker, Consumer, Service};
    &[
        crash(
            Service,
            &["txn-before-half=1*off->return"],
            &[(BeforeHalf, Before), (BeforeHalf, After), (HalfSent, Before)],
        ),
        crash(Service, &["txn-half-sent=1*off->return"], &[(HalfSent, After)]),
        crash(
            Service,
            &["txn-after-half=1*off->return"],
            &[(HalfAcked, Before), (HalfAcked, After), (TxBegun, Before)],
        ),
        crash(Service, &["txn-begun=1*off->return"], &[(TxBegun, After)]),
        crash(Service, &["txn-after-rows=1*off->return"], &[(MarkerWritten, Before)]),
        crash(Service, &["txn-marked=1*off->return"], &[(MarkerWritten, After), (CommitSent, Before)]),
        crash(Service, &["txn-commit-sent=return"], &[(CommitSent, After), (Committed, Before)]),
        crash(Service, &["txn-between-commit-and-end=1*off->return"], &[(Committed, After), (EndSent, Before)]),
        // The third marker and the third commit belong to a transaction that the caller began.
        crash(Service, &["txn-marked=2*off->return"], &[(MarkerWritten, After), (CommitSent, Before)]),
        crash(Service, &["txn-between-commit-and-end=2*off->return"], &[(Committed, After), (EndSent, Before)]),
        crash(Service, &["txn-end-sent=return"], &[(EndSent, After)]),
        crash(Service, &["txn-after-end=1*off->return"], &[(EndAcked, Before), (EndAcked, After)]),
        crash(Service, &["txn-between-commit-and-end=return", "check-received=return"], &[(CheckReceived, Before)]),
        crash(
            Service,
            &["txn-between-commit-and-end=return", "check-decided=return"],
            &[(CheckReceived, After), (CheckResponded, Before)],
        ),
        crash(Service, &["txn-between-commit-and-end=return", "check-responded=return"], &[(CheckResponded, After)]),
        crash(
            Broker,
            &["half-parsed=2*off->return"],
            &[(HalfParsed, Before), (HalfParsed, After), (HalfAppended, Before)],
        ),
        crash(Broker, &["store-after-append=3*off->return(kill)"], &[(HalfAppended, After), (HalfDurable, Before)]),
        crash(Broker, &["store-after-flush=3*off->return(kill)"], &[(HalfDurable, After), (HalfReplied, Before)]),
        crash(
            Broker,
            &["end-parsed=1*off->return"],
            &[(HalfReplied, After), (EndParsed, Before), (EndParsed, After), (DecisionAppended, Before)],
        ),
        crash(
            Broker,
            &["store-after-append=4*off->return(power-cut)"],
            &[(DecisionAppended, After), (DecisionDurable, Before)],
        ),
        crash(Broker, &["store-torn-group=return"], &[(DecisionAppended, After)]),
        crash(Broker, &["store-after-flush=4*off->return(kill)"], &[(DecisionDurable, After), (Visible, Before)]),
        crash(Broker, &["verdicts-before-save=return"], &[(Visible, After), (OpNoted, Before)]),
        crash(Broker, &["verdicts-saved=return"], &[(OpNoted, After)]),
        crash(Broker, &["check-due=return"], &[(CheckScanned, Before)]),
        crash(Broker, &["check-scanned=return"], &[(CheckScanned, After), (CheckSent, Before)]),
        crash(Broker, &["check-sent=return"], &[(CheckSent, After)]),
        crash(Broker, &["check-due=8*off->return"], &[(ParkWritten, Before)]),
        crash(Broker, &["half-parked=return"], &[(ParkWritten, After)]),
        crash(
            Consumer,
            &["inbox-before-row=1*off->return"],
            &[(Received, Before), (Received, After), (InboxRow, Before)],
        ),
        crash(Consumer, &["inbox-after-row=1*off->return"], &[(InboxRow, After), (EffectWritten, Before)]),
        crash(Consumer, &["inbox-after-effect=1*off->return"], &[(EffectWritten, After), (EffectCommitted, Before)]),
        crash(Consumer, &["inbox-commit-sent=return"], &[(EffectCommitted, Before)]),
        crash(Consumer, &["inbox-before-ack=1*off->return"], &[(EffectCommitted, After), (BeforeAck, Before)]),
        crash(Consumer, &["inbox-after-ack=1*off->return"], &[(BeforeAck, After), (AckLost, Before), (AckLost, After)]),
    ]
};

/// The sites of the relay in a service with the outbox.
const RELAY_CRASH_SITES: &[CrashFaultCase] = {
    use FaultPoint::*;
    use ProcessRole::Service;
    &[
        crash(Service, &["txn-half-sent=1*off->return"], &[(HalfSent, After)]),
        crash(Service, &["outbox-after-half=return"], &[(HalfAcked, After), (TxBegun, Before)]),
        crash(Service, &["outbox-between-commit-and-end=return"], &[(Committed, After), (EndSent, Before)]),
    ]
};

const fn rule(
    from: ChunkSource,
    after: &'static str,
    contains: &'static [&'static str],
    action: ProxyFault,
) -> ProxyFaultRule {
    ProxyFaultRule { from, after, contains, action }
}

struct NetworkFaultCase {
    actor: ProcessRole,
    incarnations: &'static [&'static str],
    through: ProxyTarget,
    rule: ProxyFaultRule,
    singles: &'static [(FaultPoint, FaultKind)],
}

const fn cut(
    actor: ProcessRole,
    incarnations: &'static [&'static str],
    through: ProxyTarget,
    rule: ProxyFaultRule,
    singles: &'static [(FaultPoint, FaultKind)],
) -> NetworkFaultCase {
    NetworkFaultCase { actor, incarnations, through, rule, singles }
}

const HALF: &[&str] = &["\"code\":310,", "order-0-3"];
const END: &[&str] = &["\"code\":37,", "\"commitOrRollback\":\"8\""];
const COMMIT: &[&str] = &["COMMIT"];
const ONE: &[&str] = &[""];

/// The network faults. A client cannot distinguish a request that was not sent from one that was not accepted.
const NETWORK_FAULTS: &[NetworkFaultCase] = {
    use ChunkSource::{Client, Server};
    use FaultPoint::*;
    use ProcessRole::{Consumer, Service};
    use ProxyFault::{Disconnect, DropResponse, Repeat};
    use ProxyTarget::{Broker, Database};
    const HALF_RESPONSE: &[&str] = &["\"queueOffset\""];
    const CHECK: &[&str] = &["order-0-"];
    const CHECK_RESPONSE: &[&str] =
        &["\"code\":37,", "\"commitOrRollback\":\"8\"", "\"fromTransactionCheck\":\"true\""];
    const ACKNOWLEDGEMENT: &[&str] = &["\"code\":7052,", "\"done\""];
    /// The first incarnation leaves a transaction for the checkback.
    const CHECKED: &[&str] = &["txn-between-commit-and-end=return", ""];
    &[
        cut(
            Service,
            ONE,
            Broker,
            rule(Client, "", HALF, Disconnect),
            &[(BeforeHalf, Error), (HalfSent, Error), (HalfParsed, Error)],
        ),
        cut(Service, ONE, Broker, rule(Client, "", HALF, DropResponse), &[(HalfReplied, Error), (HalfAcked, Error)]),
        cut(
            Service,
            ONE,
            Broker,
            rule(Client, "", HALF, Repeat),
            &[(HalfSent, Duplicate), (HalfParsed, Duplicate), (HalfAppended, Duplicate)],
        ),
        cut(Service, ONE, Broker, rule(Server, "", HALF_RESPONSE, Repeat), &[(HalfReplied, Duplicate)]),
        cut(Service, ONE, Database, rule(Client, "INSERT INTO orders", &["BEGIN"], Disconnect), &[(TxBegun, Error)]),
        cut(
            Service,
            ONE,
            Database,
            rule(Client, "", &["INSERT INTO public.checkback_marker"], Disconnect),
            &[(MarkerWritten, Error)],
        ),
        cut(Service, ONE, Database, rule(Client, "INSERT INTO orders", COMMIT, Disconnect), &[(CommitSent, Error)]),
        cut(Service, ONE, Database, rule(Client, "INSERT INTO orders", COMMIT, DropResponse), &[(Committed, Error)]),
        cut(Service, ONE, Broker, rule(Client, "", END, Disconnect), &[(EndSent, Error), (EndParsed, Error)]),
        cut(Service, ONE, Broker, rule(Client, "", END, DropResponse), &[(EndAcked, Error)]),
        cut(
            Service,
            ONE,
            Broker,
            rule(Client, "", END, Repeat),
            &[(EndSent, Duplicate), (EndParsed, Duplicate), (DecisionAppended, Duplicate)],
        ),
        cut(
            Service,
            CHECKED,
            Broker,
            rule(Server, "", CHECK, Disconnect),
            &[(CheckSent, Error), (CheckReceived, Error)],
        ),
        cut(
            Service,
            CHECKED,
            Broker,
            rule(Server, "", CHECK, Repeat),
            &[(CheckSent, Duplicate), (CheckReceived, Duplicate)],
        ),
        cut(Service, CHECKED, Broker, rule(Client, "", CHECK_RESPONSE, Disconnect), &[(CheckResponded, Error)]),
        cut(Service, CHECKED, Broker, rule(Client, "", CHECK_RESPONSE, Repeat), &[(CheckResponded, Duplicate)]),
        cut(Consumer, ONE, Broker, rule(Server, "", &["order-0-"], Disconnect), &[(Received, Error)]),
        cut(
            Consumer,
            ONE,
            Database,
            rule(Client, "", &["INSERT INTO public.checkback_inbox"], Disconnect),
            &[(InboxRow, Error)],
        ),
        cut(Consumer, ONE, Database, rule(Client, "", &["INSERT INTO packets"], Disconnect), &[(EffectWritten, Error)]),
        cut(
            Consumer,
            ONE,
            Database,
            rule(Client, "INSERT INTO packets", COMMIT, Disconnect),
            &[(EffectCommitted, Error)],
        ),
        cut(Consumer, ONE, Broker, rule(Client, "", ACKNOWLEDGEMENT, Disconnect), &[(BeforeAck, Error)]),
        cut(Consumer, ONE, Broker, rule(Client, "", ACKNOWLEDGEMENT, DropResponse), &[(AckLost, Error)]),
    ]
};

/// The network faults of the relay in a service with the outbox.
const RELAY_NETWORK_FAULTS: &[NetworkFaultCase] = {
    use ChunkSource::Client;
    use FaultPoint::*;
    use ProcessRole::Service;
    use ProxyFault::{Disconnect, DropResponse};
    use ProxyTarget::{Broker, Database};
    /// The insert of one marker without an order key. The relay's trial has another statement.
    const MARKER: &str = "RETURNING pg_postmaster_start_time()";
    &[
        cut(Service, ONE, Broker, rule(Client, "", HALF, DropResponse), &[(HalfAcked, Error)]),
        cut(Service, ONE, Database, rule(Client, MARKER, COMMIT, Disconnect), &[(CommitSent, Error)]),
        cut(Service, ONE, Database, rule(Client, MARKER, COMMIT, DropResponse), &[(Committed, Error)]),
        cut(Service, ONE, Broker, rule(Client, "", END, Disconnect), &[(EndSent, Error)]),
    ]
};

/// While a process is at one of these points, a caller retries at another instance, or another consumer gets the
/// delivery.
const CONCURRENT_POINTS: &[FaultPoint] = {
    use FaultPoint::*;
    &[
        BeforeHalf,
        HalfAcked,
        TxBegun,
        MarkerWritten,
        CommitSent,
        Committed,
        EndAcked,
        Received,
        InboxRow,
        EffectWritten,
        EffectCommitted,
        BeforeAck,
        AckLost,
    ]
};

/// The faults that real processes cannot have, with the reasons.
const NOT_PLAYABLE: &[(&str, &[(FaultPoint, FaultKind)])] = {
    use FaultPoint::*;
    &[
        (
            "needs a disk that fails a write and keeps working; the store's own tests fill one",
            &[(HalfAppended, Error), (DecisionAppended, Error), (OpNoted, Error), (ParkWritten, Error)],
        ),
        ("a sync that fails ends the process: the crash before it", &[(HalfDurable, Error), (DecisionDurable, Error)]),
        ("a second sync finds nothing to do", &[(HalfDurable, Duplicate), (DecisionDurable, Duplicate)]),
        ("nothing there can fail", &[(Visible, Error), (CheckScanned, Error)]),
        ("a consumer reads all the time", &[(Visible, Duplicate)]),
        (
            "one task does it, and nobody beside it",
            &[(OpNoted, Duplicate), (CheckScanned, Duplicate), (ParkWritten, Duplicate)],
        ),
    ]
};

impl CrashFaultCase {
    fn case(&self, kills: &[(FaultPoint, FaultKind)]) -> FaultCase {
        FaultCase {
            actor: self.actor,
            mode: PublishMode::HalfMessages,
            incarnations: self.incarnations.iter().map(|incarnation| (*incarnation).to_owned()).collect(),
            network: None,
            twice: false,
            outlasts_checks: false,
            singles: kills.to_vec(),
        }
    }

    /// The points that are reached right after this site.
    fn points(&self) -> impl Iterator<Item = FaultPoint> {
        self.kills.iter().filter(|(_, kind)| *kind == Before).map(|(point, _)| *point)
    }

    /// Returns the case in which the process pauses at this site instead of crashing.
    fn pause(&self, kind: FaultKind, millis: u32, points: impl Iterator<Item = FaultPoint>) -> Option<FaultCase> {
        let mut case = self.case(&points.map(|point| (point, kind)).collect::<Vec<_>>());
        let last = case.incarnations.last_mut()?;
        let dies = last.find("return")?;
        last.replace_range(dies.., &format!("1*sleep({millis})"));
        (!case.singles.is_empty()).then_some(case)
    }
}

impl NetworkFaultCase {
    fn case(&self) -> FaultCase {
        let network = Some((self.through, self.rule));
        FaultCase { network, ..crash(self.actor, self.incarnations, &[]).case(self.singles) }
    }
}

pub(super) fn all() -> Vec<FaultCase> {
    let crashes = CRASH_SITES.iter().map(|crash| crash.case(crash.kills));
    let delays = CRASH_SITES.iter().flat_map(|crash| {
        DELAYS_MS.into_iter().filter_map(|millis| {
            let case = crash.pause(Delay, millis, crash.points())?;
            Some(FaultCase { outlasts_checks: millis == DELAYS_MS[1], ..case })
        })
    });
    let concurrent = CRASH_SITES.iter().filter_map(|crash| {
        let case =
            crash.pause(Duplicate, OVERLAP_MS, crash.points().filter(|point| CONCURRENT_POINTS.contains(point)))?;
        Some(FaultCase { twice: true, ..case })
    });
    let cuts = NETWORK_FAULTS.iter().map(NetworkFaultCase::case);
    crashes.chain(delays).chain(concurrent).chain(cuts).chain(relay_cases()).collect()
}

fn relay_cases() -> impl Iterator<Item = FaultCase> {
    let crashes = RELAY_CRASH_SITES.iter().map(|crash| crash.case(crash.kills));
    let delays = RELAY_CRASH_SITES.iter().filter_map(|crash| crash.pause(Delay, DELAYS_MS[0], crash.points()));
    let cuts = RELAY_NETWORK_FAULTS.iter().map(NetworkFaultCase::case);
    crashes.chain(delays).chain(cuts).map(|case| FaultCase { mode: PublishMode::Outbox, ..case })
}

/// Returns each single fault that is not played, with the reason.
pub(super) fn not_played() -> impl Iterator<Item = (FaultPoint, FaultKind, &'static str)> {
    NOT_PLAYABLE.iter().flat_map(|(why, singles)| singles.iter().map(move |(point, kind)| (*point, *kind, *why)))
}

#[test]
fn every_single_fault_is_played_or_has_a_reason() {
    use std::collections::BTreeSet;
    let played: BTreeSet<_> = all().into_iter().flat_map(|case| case.singles).collect();
    let not: BTreeSet<_> = not_played().map(|(point, kind, _)| (point, kind)).collect();
    let every = |point| FaultKind::ALL.map(|kind| (point, kind));
    assert_eq!(played.intersection(&not).count(), 0);
    assert_eq!(
        played.union(&not).copied().collect::<BTreeSet<_>>(),
        FaultPoint::ALL.into_iter().flat_map(every).collect()
    );
}
