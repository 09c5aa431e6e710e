//! The crash points of "paid, but no red packet": the process that dies, the step, and the failpoint of each variant.

use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShopVariant {
    /// Commits and then sends without a retry. Acknowledges and then works.
    Naive,
    /// Uses transactional messages and the inbox.
    Transactional,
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

impl fmt::Display for CrashKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::PowerCut => "power cut",
        })
    }
}

/// A crash during the second order's payment, with the failpoint of each variant.
#[derive(Clone, Copy, Debug)]
pub struct CrashPoint {
    pub target: CrashTarget,
    pub name: &'static str,
    pub crash: CrashKind,
    /// `None` if the variant has no such point.
    pub naive: Option<Failpoint>,
    pub transactional: Option<Failpoint>,
}

/// A failpoint that is passed `passes` times and then ends the process.
#[derive(Clone, Copy, Debug)]
pub struct Failpoint {
    pub name: &'static str,
    pub passes: u32,
}

impl Failpoint {
    /// The value of `FAILPOINTS` for the process that dies.
    #[must_use]
    pub fn arm(self, crash: CrashKind) -> String {
        let how = match crash {
            CrashKind::Kill => "kill",
            CrashKind::PowerCut => "power-cut",
        };
        format!("{}={}*off->return({how})", self.name, self.passes)
    }
}

impl CrashPoint {
    #[must_use]
    pub fn failpoint(&self, variant: ShopVariant) -> Option<Failpoint> {
        match variant {
            ShopVariant::Naive => self.naive,
            ShopVariant::Transactional => self.transactional,
        }
    }
}

/// Each order passes the point once, so the second order dies.
const fn second_order(name: &'static str) -> Option<Failpoint> {
    Some(Failpoint { name, passes: 1 })
}

/// Each order passes the point in two transactions: when it is placed, and when it is paid.
const fn second_payment(name: &'static str) -> Option<Failpoint> {
    Some(Failpoint { name, passes: 3 })
}

/// The broker appends (and flushes) once for a plain send.
const fn second_send(name: &'static str) -> Option<Failpoint> {
    Some(Failpoint { name, passes: 1 })
}

/// The broker appends (and flushes) five times for an order: half message and commit of its close and of its payment, and the
/// delayed expiry of its red packet. The replay keeps them apart, so the ninth append commits the second payment.
const fn second_commit(name: &'static str) -> Option<Failpoint> {
    Some(Failpoint { name, passes: 8 })
}

const fn producer(name: &'static str, naive: Option<Failpoint>, transactional: Option<Failpoint>) -> CrashPoint {
    CrashPoint { target: CrashTarget::Producer, name, crash: CrashKind::Kill, naive, transactional }
}

const fn broker(
    name: &'static str,
    crash: CrashKind,
    naive: Option<Failpoint>,
    transactional: Option<Failpoint>,
) -> CrashPoint {
    CrashPoint { target: CrashTarget::Broker, name, crash, naive, transactional }
}

const fn master(name: &'static str, transactional: Option<Failpoint>) -> CrashPoint {
    CrashPoint { target: CrashTarget::Master, name, crash: CrashKind::Kill, naive: None, transactional }
}

const fn consumer(name: &'static str, naive: Option<Failpoint>, transactional: Option<Failpoint>) -> CrashPoint {
    CrashPoint { target: CrashTarget::Consumer, name, crash: CrashKind::Kill, naive, transactional }
}

/// Sorted by the steps of a payment.
pub const POINTS: &[CrashPoint] = &[
    producer("before the half message", None, second_payment("txn-before-half")),
    producer("after the half message", None, second_payment("txn-after-half")),
    producer("after the business rows", second_order("naive-after-rows"), second_payment("txn-after-rows")),
    producer(
        "between commit and send",
        second_order("naive-between-commit-and-send"),
        second_payment("txn-between-commit-and-end"),
    ),
    producer("after the send", second_order("naive-after-send"), second_payment("txn-after-end")),
    broker("after append", CrashKind::Kill, second_send("store-after-append"), second_commit("store-after-append")),
    broker("after append", CrashKind::PowerCut, second_send("store-after-append"), second_commit("store-after-append")),
    broker("before flush", CrashKind::Kill, second_send("store-before-flush"), second_commit("store-before-flush")),
    broker("before flush", CrashKind::PowerCut, second_send("store-before-flush"), second_commit("store-before-flush")),
    broker("after flush", CrashKind::Kill, second_send("store-after-flush"), second_commit("store-after-flush")),
    broker("after flush", CrashKind::PowerCut, second_send("store-after-flush"), second_commit("store-after-flush")),
    broker("torn commit", CrashKind::Kill, None, second_payment("store-torn-group")),
    broker("torn commit", CrashKind::PowerCut, None, second_payment("store-torn-group")),
    // The master has acknowledged the half message, and dies before it stores the commit that it has just received.
    master("between half message and commit", second_payment("end-parsed")),
    consumer("before the work", second_order("naive-before-work"), second_order("inbox-before-row")),
    consumer("after the inbox row", None, second_order("inbox-after-row")),
    consumer("before the acknowledgement", second_order("naive-before-ack"), second_order("inbox-before-ack")),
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
    fn points_are_transactional_and_cut_power_only_at_broker() {
        for point in POINTS {
            assert!(point.transactional.is_some(), "{}", point.name);
            assert!(point.crash == CrashKind::Kill || point.target == CrashTarget::Broker, "{}", point.name);
        }
    }

    #[test]
    fn the_readme_names_four_of_these_points() {
        const README: &str = include_str!("../../../README.md");
        let lines = POINTS.iter().map(|point| format!("\n| {}: {}, {} |", point.target, point.name, point.crash));
        assert_eq!(lines.filter(|line| README.contains(line)).count(), 4);
        assert!(README.contains(&format!("any of {} crash points", POINTS.len())));
    }

    #[test]
    fn points_are_selected_by_target_or_name() {
        assert_eq!(select(&[]).len(), POINTS.len());
        assert!(select(&["consumer".into()]).iter().all(|point| point.target == CrashTarget::Consumer));
        assert_eq!(select(&["torn".into(), "between".into()]).len(), 4);
        assert!(select(&["nowhere".into()]).is_empty());
    }
}
