//! Decides which rounds to run: those for every service, and a crash at each point that the service has visited. Does no IO.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::interceptor::DeliveryOrder;
use crate::pending::HANDLER_WAIT;

/// The points of a checkback begin with this. Without a crash, only a slow commit reaches them, which cannot be repeated.
const CHECKBACK_PREFIX: &str = "check-";
/// The rounds that follow the first one, and need no crash point. The hint of each assumes that the earlier ones have passed.
const DELIVERY_ROUNDS: [Scenario; 4] =
    [Scenario::Reversed, Scenario::Twice, Scenario::Restart, Scenario::KillInHandler];
/// The time for a message to reach its handler before [`Scenario::KillInHandler`] kills the service.
const KILL_DELAY: Duration = Duration::from_millis(100);

/// An abort at one visit of a crash point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crash {
    pub(crate) point: String,
    /// Counts from 1.
    visit: u32,
}

impl Crash {
    /// Returns the value of `FAILPOINTS` that causes this crash.
    pub(crate) fn failpoints(&self) -> String {
        format!("{}={}*off->return", self.point, self.visit - 1)
    }
}

impl FromStr for Crash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (point, visit) = text.split_once(':').unwrap_or((text, "1"));
        match visit.parse() {
            Ok(visit @ 1..) if !point.is_empty() => Ok(Self { point: point.to_owned(), visit }),
            _ => Err("write a round as the test prints it, such as reversed or txn-after-half:2"),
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

/// What a round does to the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Delivers one message at a time, in the order of publication. It always runs first.
    InOrder,
    /// Delivers the newest message first, as far as the guarantees allow.
    Reversed,
    /// Delivers all messages, and then all of them again.
    Twice,
    /// Kills the service after the requests, and after each handler.
    Restart,
    /// Kills the service a moment after each delivery, and discards its acknowledgements.
    KillInHandler,
    /// Each crash ends one process of the service. The broker delivers as usual.
    Crashes(Vec<Crash>),
}

/// What a kill does to the acknowledgements of the killed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acknowledgements {
    Keep,
    Discard,
}

impl Scenario {
    pub(crate) fn crashes(&self) -> &[Crash] {
        match self {
            Self::Crashes(crashes) => crashes,
            _ => &[],
        }
    }

    /// Returns true if the deliveries should begin only after the requests.
    pub(crate) fn waits_for_requests(&self) -> bool {
        matches!(self, Self::Reversed | Self::Restart | Self::KillInHandler)
    }

    pub(crate) fn delivery_order(&self) -> DeliveryOrder {
        match self {
            Self::Reversed => DeliveryOrder::NewestFirst,
            _ => DeliveryOrder::OldestFirst,
        }
    }

    /// Returns how long a handler may take with a delivery before the service is killed. `None`: it is not killed.
    pub(crate) fn kill_timeout(&self) -> Option<Duration> {
        match self {
            Self::Restart => Some(HANDLER_WAIT),
            Self::KillInHandler => Some(KILL_DELAY),
            _ => None,
        }
    }

    /// Decides about the kill that follows a delivery. `has_attempted` says that the handler had succeeded or failed by then.
    pub(crate) fn acknowledgements(&self, has_attempted: bool) -> Acknowledgements {
        match self {
            // A repeated delivery would rebuild the memory that a restart loses.
            Self::Restart if has_attempted => Acknowledgements::Keep,
            _ => Acknowledgements::Discard,
        }
    }
}

impl FromStr for Scenario {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match DELIVERY_ROUNDS.into_iter().chain([Self::InOrder]).find(|round| round.to_string().as_str() == text) {
            Some(round) => Ok(round),
            None => text.split(',').map(Crash::from_str).collect::<Result<Vec<_>, _>>().map(Self::Crashes),
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InOrder => f.write_str("in-order"),
            Self::Reversed => f.write_str("reversed"),
            Self::Twice => f.write_str("twice"),
            Self::Restart => f.write_str("restart"),
            Self::KillInHandler => f.write_str("kill-in-handler"),
            Self::Crashes(crashes) => f.write_str(&crashes.iter().map(Crash::to_string).collect::<Vec<_>>().join(",")),
        }
    }
}

/// The rounds after the first one that have not run yet.
#[derive(Debug, Default)]
pub(crate) struct RoundPlan {
    rounds: VecDeque<Scenario>,
    /// How often each known point was visited.
    visit_counts: BTreeMap<String, u32>,
    /// The visits that have no round, because their point has reached the limit.
    pub(crate) omitted_visits: usize,
}

impl RoundPlan {
    pub(crate) fn only(scenario: &Scenario) -> Self {
        let rounds = if *scenario == Scenario::InOrder { VecDeque::new() } else { VecDeque::from([scenario.clone()]) };
        Self { rounds, ..Self::default() }
    }

    /// Plans a crash at each visit, because a script's second transaction may have a mistake that its first one has not.
    pub(crate) fn from_visits(visits: &[String], max_visits: u32) -> Self {
        let mut plan = Self { rounds: DELIVERY_ROUNDS.into(), ..Self::default() };
        for point in visits.iter().filter(|point| !point.starts_with(CHECKBACK_PREFIX)) {
            let count = plan.visit_counts.entry(point.clone()).or_default();
            *count += 1;
            if *count <= max_visits {
                plan.rounds.push_back(Scenario::Crashes(vec![Crash { point: point.clone(), visit: *count }]));
            } else {
                plan.omitted_visits += 1;
            }
        }
        plan
    }

    /// Plans a further crash at each point that the service has visited only after `crashes`, for example in a checkback.
    pub(crate) fn add_recovery(&mut self, crashes: &[Crash], recovery_visits: &[String]) {
        for point in recovery_visits {
            if !self.visit_counts.contains_key(point) {
                self.visit_counts.insert(point.clone(), 1);
                let mut longer = crashes.to_vec();
                longer.push(Crash { point: point.clone(), visit: 1 });
                self.rounds.push_back(Scenario::Crashes(longer));
            }
        }
    }

    pub(crate) fn pop(&mut self) -> Option<Scenario> {
        self.rounds.pop_front()
    }

    pub(crate) fn remaining(&self) -> usize {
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
            let mut plan = RoundPlan::from_visits(&visits(first), 2);
            let mut rounds = Vec::new();
            while let Some(round) = plan.pop() {
                if let Scenario::Crashes(crashes) = &round {
                    plan.add_recovery(crashes, &visits(recovery));
                    rounds.push(round.to_string());
                }
            }
            assert_eq!((rounds.join(" ").as_str(), plan.omitted_visits), (expected, omitted), "{first}");
        }
    }

    #[test]
    fn printed_name_selects_its_round() {
        let crashes = vec![Crash { point: "a".into(), visit: 2 }, Crash { point: "b".into(), visit: 1 }];
        for round in DELIVERY_ROUNDS.into_iter().chain([Scenario::InOrder, Scenario::Crashes(crashes)]) {
            assert_eq!(round.to_string().parse::<Scenario>().unwrap(), round);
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
