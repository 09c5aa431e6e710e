//! The 29 fault points, the kinds of fault, and the plan of one run. It does no IO.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

/// The process that takes a step, and may crash in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessRole {
    Service,
    Broker,
    Consumer,
    /// A relay beside the one in the service. It passes the points of a service.
    Relay,
}

macro_rules! points {
    ($($actor:ident: $($point:ident),+;)+) => {
        /// The points in the order in which a transaction, a checkback and a delivery pass them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum FaultPoint {
            $($($point,)+)+
        }

        impl FaultPoint {
            pub(crate) const ALL: [Self; 29] = [$($(Self::$point,)+)+];

            pub(crate) fn actor(self) -> ProcessRole {
                match self {
                    $($(Self::$point)|+ => ProcessRole::$actor,)+
                }
            }
        }

        impl FromStr for FaultPoint {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($(stringify!($point) => Ok(Self::$point),)+)+
                    other => Err(format!("{other} is no point")),
                }
            }
        }
    };
}
points! {
    Service: BeforeHalf, HalfSent, HalfAcked, TxBegun, MarkerWritten, CommitSent, Committed, EndSent, EndAcked,
        CheckReceived, CheckResponded;
    Broker: HalfParsed, HalfAppended, HalfDurable, HalfReplied, EndParsed, DecisionAppended, DecisionDurable, Visible,
        OpNoted, CheckScanned, CheckSent, ParkWritten;
    Consumer: Received, InboxRow, EffectWritten, EffectCommitted, BeforeAck, AckLost;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    CrashBefore,
    CrashAfter,
    Error,
    /// The step is delayed past the immunity, and sometimes past the deadline or many check intervals.
    Delay,
    Duplicate,
    /// The wall clock is set back by an hour, ahead by one, or ahead by 73.
    JumpBack,
    JumpAhead,
    JumpFar,
    /// The future of the running order or delivery is dropped, before the step or after it.
    CancelBefore,
    CancelAfter,
}

impl FaultKind {
    pub(crate) const ALL: [Self; 5] = [Self::CrashBefore, Self::CrashAfter, Self::Error, Self::Delay, Self::Duplicate];
    pub(crate) const CLOCK_JUMPS: [Self; 3] = [Self::JumpBack, Self::JumpAhead, Self::JumpFar];
    pub(crate) const CANCELLATIONS: [Self; 2] = [Self::CancelBefore, Self::CancelAfter];

    /// The hours by which this fault moves the clock.
    pub(crate) fn hours(self) -> i64 {
        match self {
            Self::JumpBack => -1,
            Self::JumpAhead => 1,
            Self::JumpFar => 73,
            _ => 0,
        }
    }
}

/// What happens in each round of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WorkloadKind {
    #[default]
    Basic,
    /// Like `Basic`, with maintenance tasks that follow the clock, which may jump.
    ClockJumps,
    /// The optional features: publishing handlers, delays, commit order and operators.
    Features,
    /// Each way to publish, in the SDK's transactions and in the caller's own.
    Publishing,
    /// Ordered messages from two instances, with lost commits and a parked predecessor.
    CommitOrder,
    /// Plain and ordered rows of the outbox, and two relays without a lease.
    Outbox,
}

impl WorkloadKind {
    const ALL: [Self; 6] =
        [Self::Basic, Self::ClockJumps, Self::Features, Self::Publishing, Self::CommitOrder, Self::Outbox];
}

/// A fault at the point's visit of this number (from 0), counted since the previous fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScheduledFault {
    pub(crate) point: FaultPoint,
    pub(crate) kind: FaultKind,
    pub(crate) visit: u32,
}

/// The faults of one run in their order, and the seed of all random choices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FaultPlan {
    pub(crate) workload: WorkloadKind,
    pub(crate) faults: VecDeque<ScheduledFault>,
    pub(crate) seed: u64,
}

impl FaultPlan {
    pub(crate) fn new(faults: impl IntoIterator<Item = ScheduledFault>, seed: u64) -> Self {
        Self { workload: WorkloadKind::Basic, faults: faults.into_iter().collect(), seed }
    }

    pub(crate) fn on(self, workload: WorkloadKind) -> Self {
        Self { workload, ..self }
    }

    /// Counts a visit of this point, and returns the fault that happens now.
    pub(crate) fn reach(&mut self, point: FaultPoint) -> Option<FaultKind> {
        let next = self.faults.front_mut().filter(|fault| fault.point == point)?;
        match next.visit.checked_sub(1) {
            Some(left) => {
                next.visit = left;
                None
            }
            None => self.faults.pop_front().map(|fault| fault.kind),
        }
    }
}

impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.workload != WorkloadKind::Basic {
            write!(f, "{:?}/", self.workload)?;
        }
        for ScheduledFault { point, kind, visit } in &self.faults {
            write!(f, "{point:?}:{kind:?}:{visit},")?;
        }
        write!(f, "{}", self.seed)
    }
}

/// Parses the printed form.
impl FromStr for FaultPlan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (workload, text) = text.split_once('/').unwrap_or(("Basic", text));
        let workload = WorkloadKind::ALL
            .into_iter()
            .find(|known| format!("{known:?}") == workload)
            .ok_or(format!("{workload} is not a workload"))?;
        let (faults, seed) = text.rsplit_once(',').unwrap_or(("", text));
        let fault = |text: &str| {
            let parts: Vec<&str> = text.split(':').collect();
            let [point, kind, visit] = parts[..] else { return Err(format!("{text} is no point:kind:visit")) };
            let kind = FaultKind::ALL
                .into_iter()
                .chain(FaultKind::CLOCK_JUMPS)
                .chain(FaultKind::CANCELLATIONS)
                .find(|known| format!("{known:?}") == kind)
                .ok_or(kind.to_owned())?;
            Ok(ScheduledFault {
                point: point.parse()?,
                kind,
                visit: visit.parse().map_err(|error| format!("{error}"))?,
            })
        };
        let faults = faults.split(',').filter(|part| !part.is_empty()).map(fault).collect::<Result<_, String>>()?;
        Ok(Self { workload, faults, seed: seed.parse().map_err(|error| format!("the seed {seed}: {error}"))? })
    }
}

#[test]
fn plans_are_read_as_they_are_printed() {
    let fault = |point, kind, visit| ScheduledFault { point, kind, visit };
    let (first, second) =
        (fault(FaultPoint::HalfSent, FaultKind::Delay, 3), fault(FaultPoint::AckLost, FaultKind::CrashAfter, 0));
    let jump = fault(FaultPoint::Committed, FaultKind::JumpFar, 1);
    let plans = [FaultPlan::new([], 7), FaultPlan::new([first], 0), FaultPlan::new([first, second], 9)];
    for plan in plans.into_iter().chain([
        FaultPlan::new([jump], 1).on(WorkloadKind::ClockJumps),
        FaultPlan::new([], 2).on(WorkloadKind::Features),
        FaultPlan::new([fault(FaultPoint::EndSent, FaultKind::CancelAfter, 2)], 3).on(WorkloadKind::Publishing),
    ]) {
        assert_eq!(plan.to_string().parse(), Ok(plan));
    }
}
