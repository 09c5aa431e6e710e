//! The crash points of "paid, but no red packet": the process that dies, the step, and the failpoint of each variant.

use std::fmt;

use clap::ValueEnum;
use schemars::JsonSchema;
use serde::Serialize;

use self::CrashKind::{Kill, LostDisk, PowerCut};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum ShopVariant {
    /// The producer commits, and then sends with retries. The consumer works, and then acknowledges.
    CommitThenSend,
    /// The producer sends with retries, and then commits. The consumer works, and then acknowledges.
    SendInTransaction,
    /// The producer writes an outbox table, which it polls. The consumer's table has a unique key.
    PolledOutbox,
    /// Uses transactional messages and the inbox.
    #[value(skip)]
    Transactional,
}

impl ShopVariant {
    pub const ALL: [Self; 4] = [Self::CommitThenSend, Self::SendInTransaction, Self::PolledOutbox, Self::Transactional];

    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::CommitThenSend => "commit, then send",
            Self::SendInTransaction => "send, then commit",
            Self::PolledOutbox => "outbox, unique key",
            Self::Transactional => "Checkback",
        }
    }
}

/// The process that dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CrashTarget {
    Producer,
    Broker,
    // The master of three replicas. It stays dead until another replica leads.
    Master,
    Consumer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CrashKind {
    /// The process ends. The kernel's page cache survives.
    Kill,
    /// Drops every byte above the durable mark first.
    PowerCut,
    /// The broker is killed and its store is deleted, before the consumer has read the messages.
    LostDisk,
}

impl fmt::Display for CrashTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Producer => "producer",
            Self::Broker => "broker",
            Self::Master => "master",
            Self::Consumer => "consumer",
        })
    }
}

/// A crash during the second order's payment, with the failpoint of each variant.
#[derive(Clone, Copy, Debug)]
pub struct CrashPoint {
    pub target: CrashTarget,
    pub name: &'static str,
    pub crash: CrashKind,
    /// The rivals pass their failpoint once for each order. `None` if they have no such point.
    rival: Option<&'static str>,
    /// `None` for a lost disk, which needs no failpoint.
    transactional: Option<Failpoint>,
}

/// A failpoint that is passed `passes` times and then ends the process.
#[derive(Clone, Copy, Debug)]
struct Failpoint {
    name: &'static str,
    passes: u32,
}

impl CrashPoint {
    /// Returns false if the variant has no such step, for example no half message.
    #[must_use]
    pub fn applies_to(&self, variant: ShopVariant) -> bool {
        self.crash == LostDisk || self.failpoint(variant).is_some()
    }

    /// Returns the value of `FAILPOINTS` for the process that dies, or `None` if the variant has no such failpoint.
    pub(super) fn failpoint(&self, variant: ShopVariant) -> Option<String> {
        let Failpoint { name, passes } =
            if variant == ShopVariant::Transactional { self.transactional? } else { second_order(self.rival?) };
        let how = if self.crash == PowerCut { "power-cut" } else { "kill" };
        Some(format!("{name}={passes}*off->return({how})"))
    }
}

/// Each order passes the point once, so the second order dies.
const fn second_order(name: &'static str) -> Failpoint {
    Failpoint { name, passes: 1 }
}

/// Fires at the second order's payment. Each order passes the point twice: when it is placed, and when it is paid.
const fn second_payment(name: &'static str) -> Failpoint {
    Failpoint { name, passes: 3 }
}

/// Fires at the verdict of the second order's payment. Each order has three verdicts: for its close timer, its payment,
/// and the timer of its red packet.
const fn second_verdict(name: &'static str) -> Failpoint {
    Failpoint { name, passes: 4 }
}

const fn producer(name: &'static str, rival: Option<&'static str>, failpoint: &'static str) -> CrashPoint {
    CrashPoint {
        target: CrashTarget::Producer,
        name,
        crash: Kill,
        rival,
        transactional: Some(second_payment(failpoint)),
    }
}

/// The broker appends and flushes each half message and each verdict, so the tenth append commits the second payment.
const fn store(name: &'static str, crash: CrashKind, failpoint: &'static str) -> CrashPoint {
    let transactional = Some(Failpoint { name: failpoint, passes: 9 });
    CrashPoint { target: CrashTarget::Broker, name, crash, rival: Some(failpoint), transactional }
}

const fn verdict(target: CrashTarget, name: &'static str, crash: CrashKind, failpoint: &'static str) -> CrashPoint {
    CrashPoint { target, name, crash, rival: None, transactional: Some(second_verdict(failpoint)) }
}

const fn consumer(name: &'static str, rival: Option<&'static str>, failpoint: &'static str) -> CrashPoint {
    CrashPoint { target: CrashTarget::Consumer, name, crash: Kill, rival, transactional: Some(second_order(failpoint)) }
}

const fn lost_disk(target: CrashTarget, name: &'static str) -> CrashPoint {
    CrashPoint { target, name, crash: LostDisk, rival: None, transactional: None }
}

/// The gateway refunds the charge while the order service is down, so the order is never paid.
pub(super) const NEVER_PAID: &str = "before commit, never paid";
pub(super) const AFTER_COMMIT: &str = "between commit and send";
/// The broker has acknowledged the first order's plain message, and has not flushed it.
pub(super) const ASYNC_FLUSH: &str = "under ASYNC_FLUSH";
/// The lost disk has the only copy of the messages, so every variant loses them.
pub(super) const NO_REPLICAS: &str = "no replicas";
pub(super) const BEFORE_ACK: &str = "before the acknowledgement";

/// Sorted by the steps of a payment.
pub const POINTS: &[CrashPoint] = &[
    producer("before the half message", None, "txn-before-half"),
    producer("after the half message", None, "txn-after-half"),
    producer("before commit", Some("rival-before-commit"), "txn-after-rows"),
    producer(NEVER_PAID, Some("rival-before-commit"), "txn-after-rows"),
    producer(AFTER_COMMIT, Some("rival-after-commit"), "txn-between-commit-and-end"),
    producer("after the send", Some("rival-after-send"), "txn-after-end"),
    store("after append", Kill, "store-after-append"),
    store("after append", PowerCut, "store-after-append"),
    store("before flush", Kill, "store-before-flush"),
    store("before flush", PowerCut, "store-before-flush"),
    store("after flush", Kill, "store-after-flush"),
    store("after flush", PowerCut, "store-after-flush"),
    store(ASYNC_FLUSH, PowerCut, "store-after-append"),
    verdict(CrashTarget::Broker, "torn commit", Kill, "store-torn-group"),
    verdict(CrashTarget::Broker, "torn commit", PowerCut, "store-torn-group"),
    // The master has acknowledged the half message, and dies before it stores the commit that it has just received.
    verdict(CrashTarget::Master, "between half message and commit", Kill, "end-parsed"),
    lost_disk(CrashTarget::Broker, NO_REPLICAS),
    lost_disk(CrashTarget::Master, "three replicas"),
    consumer("before the work", Some("rival-before-work"), "inbox-before-row"),
    consumer("after the inbox row", None, "inbox-after-row"),
    consumer(BEFORE_ACK, Some("rival-before-ack"), "inbox-before-ack"),
];

/// The points whose name or target contains one of `wanted`, or all if `wanted` is empty.
pub fn select(wanted: &[String]) -> Vec<&'static CrashPoint> {
    let matches =
        |point: &CrashPoint, text: &String| point.name.contains(text.as_str()) || point.target.to_string() == *text;
    POINTS.iter().filter(|point| wanted.is_empty() || wanted.iter().any(|text| matches(point, text))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_selected_by_target_or_name() {
        assert_eq!(select(&[]).len(), POINTS.len());
        assert!(select(&["consumer".into()]).iter().all(|point| point.target == CrashTarget::Consumer));
        assert_eq!(select(&["torn".into(), "between".into()]).len(), 4);
        assert!(select(&["nowhere".into()]).is_empty());
    }
}
