//! Decides which crashes to try, from the crash points that the service has visited. Does no IO.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;

/// The points of a checkback begin with this. Without a crash, only a slow commit reaches them, which cannot be repeated.
const CHECKBACK_PREFIX: &str = "check-";

/// An abort at one visit of a crash point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Crash {
    point: String,
    /// Counts from 1.
    visit: u32,
}

impl Crash {
    /// Returns the value of `FAILPOINTS` that causes this crash.
    pub(super) fn failpoints(&self) -> String {
        format!("{}={}*off->return", self.point, self.visit - 1)
    }

    /// Returns what usually makes a check fail after this crash. A point of the service's own has no such advice.
    pub(super) fn usual_mistake(&self) -> Option<&'static str> {
        match self.point.split('-').next()? {
            "inbox" => Some(
                "the handler has an effect outside its transaction, which the next delivery repeats. Write through the handler's \
                 transaction, and give a partner the message's idempotency_key()",
            ),
            "txn" | "send" | "outbox" => Some(
                "a write and its message are not in one transaction. Run both on the transaction from begin(), and publish \
                 before its commit",
            ),
            _ => None,
        }
    }
}

impl FromStr for Crash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (point, visit) = text.split_once(':').unwrap_or((text, "1"));
        match visit.parse() {
            Ok(visit @ 1..) if !point.is_empty() => Ok(Self { point: point.to_owned(), visit }),
            _ => Err("write a point, such as txn-after-half, or txn-after-half:2 for its second visit"),
        }
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.visit {
            1 => f.write_str(&self.point),
            visit => write!(f, "{}:{visit}", self.point),
        }
    }
}

/// The crashes of one round. Each ends one process of the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CrashSequence(pub(super) Vec<Crash>);

impl fmt::Display for CrashSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Crash::to_string).collect::<Vec<_>>().join(","))
    }
}

/// The rounds that have not run yet.
#[derive(Debug, Default)]
pub(super) struct CrashPlan {
    rounds: VecDeque<CrashSequence>,
    /// How often each known point was visited.
    visit_counts: BTreeMap<String, u32>,
    /// The visits that have no round, because their point has reached the limit.
    pub(super) omitted_visits: usize,
}

impl CrashPlan {
    pub(super) fn only(crashes: CrashSequence) -> Self {
        Self { rounds: [crashes].into(), ..Self::default() }
    }

    /// Plans a round for each visit, because a script's second transaction may have a mistake that its first one has not.
    pub(super) fn from_visits(visits: &[String], max_visits: u32) -> Self {
        let mut plan = Self::default();
        for point in visits.iter().filter(|point| !point.starts_with(CHECKBACK_PREFIX)) {
            let count = plan.visit_counts.entry(point.clone()).or_default();
            *count += 1;
            if *count <= max_visits {
                plan.rounds.push_back(CrashSequence(vec![Crash { point: point.clone(), visit: *count }]));
            } else {
                plan.omitted_visits += 1;
            }
        }
        plan
    }

    /// Plans a further crash at each point that the service has visited only after `crashes`, for example in a checkback.
    pub(super) fn add_recovery(&mut self, crashes: &CrashSequence, recovery_visits: &[String]) {
        for point in recovery_visits {
            if !self.visit_counts.contains_key(point) {
                self.visit_counts.insert(point.clone(), 1);
                let mut longer = crashes.clone();
                longer.0.push(Crash { point: point.clone(), visit: 1 });
                self.rounds.push_back(longer);
            }
        }
    }

    pub(super) fn pop(&mut self) -> Option<CrashSequence> {
        self.rounds.pop_front()
    }

    pub(super) fn remaining(&self) -> usize {
        self.rounds.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visits(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn plan_has_a_round_for_each_visit_and_for_each_new_point_of_a_recovery() {
        // The visits without a crash, those of each recovery, the rounds, and the omitted visits.
        for (first, recovery, expected, omitted) in [
            ("a b", "", "a b", 0),
            ("a b a a", "", "a b a:2", 1),
            ("a b", "b c c d", "a b a,c a,d", 0),
            ("a check-x", "check-x", "a a,check-x", 0),
        ] {
            let mut plan = CrashPlan::from_visits(&visits(first), 2);
            let mut rounds = Vec::new();
            while let Some(crashes) = plan.pop() {
                plan.add_recovery(&crashes, &visits(recovery));
                rounds.push(crashes.to_string());
            }
            assert_eq!((rounds.join(" ").as_str(), plan.omitted_visits), (expected, omitted), "{first}");
        }
    }

    #[test]
    fn crash_skips_the_visits_before_its_own() {
        for (text, expected) in
            [("a", Some("a=0*off->return")), ("a:3", Some("a=2*off->return")), ("a:0", None), ("a:b", None), ("", None)]
        {
            assert_eq!(text.parse().ok().map(|crash: Crash| crash.failpoints()).as_deref(), expected, "{text}");
        }
    }
}
