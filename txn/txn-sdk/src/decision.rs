//! What the SDK decides, as pure functions: the response to a checkback, and the verdict for the broker when a
//! transaction has ended. Reads no clock and no database.
//!
//! ```text
//! row                          age                        response
//! committed                    any                        COMMIT
//! tombstone                    any                        ROLLBACK
//! written by a newer version   any                        UNKNOWN
//! none                         born before the horizon    UNKNOWN    the row may have been cleaned
//! none                         younger than the deadline  UNKNOWN    the transaction may still be running
//! none                         older                      insert the tombstone: inserted => ROLLBACK, else look again
//! none, on the second look     any                        UNKNOWN
//! (a transaction of another database: only a committed row says something here; else UNKNOWN)
//! (its age: how long ago it was born by the clocks, or how long it is known here, whichever is longer)
//!
//! the transaction              verdict sent
//! committed                    COMMIT
//! surely not committed         ROLLBACK
//! commit unknown               nothing       the checkback reads what happened
//! fenced                       nothing       the checkback that fenced it has sent one
//! ended by somebody else       nothing       as unknown
//! ```

use std::time::Duration;

use mq_client::Verdict;
use mq_protocol::ids::UnixMillis;

/// The column `state` of a row in the marker table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MarkerState(pub(crate) i64);

impl MarkerState {
    /// The transaction's own row: it exists if and only if the transaction committed.
    pub(crate) const COMMITTED: Self = Self(1);
    /// Written by a checkback: the transaction can no longer commit.
    pub(crate) const TOMBSTONE: Self = Self(2);
}

/// What a checkback needs to decide: the transaction, what the database showed, and the time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckDecisionInput {
    pub(crate) row: Option<MarkerState>,
    /// The markers of transactions that began before this time may have been deleted.
    pub(crate) horizon: UnixMillis,
    pub(crate) born: UnixMillis,
    pub(crate) now: UnixMillis,
    /// How long this process has known of the transaction, by a monotonic clock. It counts only if the id is from the
    /// future.
    pub(crate) known_for: Duration,
    /// The age from which a transaction without a row is fenced off.
    pub(crate) deadline: Duration,
    /// False if the transaction belongs to another database. Then a missing row proves nothing, and a tombstone here would
    /// not stop the transaction there. A row counts, because it may have been copied with the database.
    pub(crate) is_local: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckDecision {
    Respond(Verdict),
    /// Insert the tombstone. If another row was faster, look again.
    Fence,
}

pub(crate) fn decide_check(input: &CheckDecisionInput) -> CheckDecision {
    match input.row {
        Some(row) if !input.is_local && row != MarkerState::COMMITTED => CheckDecision::Respond(Verdict::Unknown),
        Some(row) => CheckDecision::Respond(verdict_for(row)),
        None if !input.is_local => CheckDecision::Respond(Verdict::Unknown),
        None if input.born < input.horizon => CheckDecision::Respond(Verdict::Unknown),
        None if age(input) < input.deadline => CheckDecision::Respond(Verdict::Unknown),
        None => CheckDecision::Fence,
    }
}

/// Returns the age of a transaction. `born` and `now` may come from two clocks, and either clock may have been set
/// meanwhile. So the age is at least as long as this process has known the transaction.
fn age(input: &CheckDecisionInput) -> Duration {
    input.now.since(input.born).max(input.known_for)
}

/// Decides after the tombstone's key was taken: the row that has the key decides.
pub(crate) fn decide_after_conflict(row: Option<MarkerState>) -> Verdict {
    row.map_or(Verdict::Unknown, verdict_for)
}

/// How a transaction ended, as far as its own process can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitOutcome<E = ()> {
    Committed,
    /// No commit was requested, or the database rejected it: there are no rows.
    Rejected(E),
    /// COMMIT was sent, and its response was lost.
    Unknown(E),
    /// A tombstone has the marker's key, or may have had it.
    Fenced,
    /// Something else had ended the transaction before, by a commit or a rollback.
    Ended,
}

impl<E> CommitOutcome<E> {
    /// Returns the verdict for the broker. `None`: no verdict is sent, and a checkback follows.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        match self {
            Self::Committed => Some(Verdict::Commit),
            Self::Rejected(_) => Some(Verdict::Rollback),
            Self::Unknown(_) | Self::Fenced | Self::Ended => None,
        }
    }
}

/// Returns the time that a clean-up goes by. It is at most as much later than the last round as a monotonic clock has
/// advanced. In the first round it is at most the time of the newest row. So a clock that leaps ahead deletes no row that
/// is still needed, and raises no horizon into the future.
pub(crate) fn trusted_time(
    now: UnixMillis,
    last_round: Option<(UnixMillis, Duration)>,
    newest_row: UnixMillis,
) -> UnixMillis {
    match last_round {
        Some((time, ago)) => now.min(time.plus(ago)),
        None => now.min(newest_row),
    }
}

pub(crate) fn verdict_for(row: MarkerState) -> Verdict {
    match row {
        MarkerState::COMMITTED => Verdict::Commit,
        MarkerState::TOMBSTONE => Verdict::Rollback,
        _ => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HORIZON: i64 = 1_000_000;
    const DEADLINE: i64 = 30_000;

    fn step(row: Option<i64>, born: i64, now: i64, known_for: i64) -> CheckDecision {
        decide_check(&CheckDecisionInput {
            row: row.map(MarkerState),
            horizon: UnixMillis(HORIZON),
            born: UnixMillis(born),
            now: UnixMillis(now),
            known_for: Duration::from_millis(known_for.unsigned_abs()),
            deadline: Duration::from_millis(DEADLINE.unsigned_abs()),
            is_local: true,
        })
    }

    #[test]
    fn foreign_transaction_is_unknown_unless_its_marker_is_committed() {
        for (row, expected) in [
            (Some(MarkerState::COMMITTED), Verdict::Commit),
            (Some(MarkerState::TOMBSTONE), Verdict::Unknown),
            (Some(MarkerState(3)), Verdict::Unknown),
            (None, Verdict::Unknown),
        ] {
            for born in [HORIZON - 1, HORIZON] {
                let (horizon, born, now) = (UnixMillis(HORIZON), UnixMillis(born), UnixMillis(born + 100 * DEADLINE));
                let deadline = Duration::from_millis(DEADLINE.unsigned_abs());
                let input =
                    CheckDecisionInput { row, horizon, born, now, known_for: deadline, deadline, is_local: false };
                assert_eq!(decide_check(&input), CheckDecision::Respond(expected), "{row:?} born {born:?}");
            }
        }
    }

    #[test]
    fn checkback_follows_the_decision_table() {
        use CheckDecision::{Fence, Respond};
        use Verdict::{Commit, Rollback, Unknown};
        let cases = [
            // a row decides, whatever its age
            (Some(1), Respond(Commit)),
            (Some(2), Respond(Rollback)),
            (Some(3), Respond(Unknown)),
            (Some(0), Respond(Unknown)),
        ];
        for (row, expected) in cases {
            for born in [0, HORIZON - 1, HORIZON, HORIZON + 1] {
                for age in [-DEADLINE, 0, DEADLINE - 1, DEADLINE, 100 * DEADLINE] {
                    for known in [0, DEADLINE] {
                        let step = step(row, born, born + age, known);
                        assert_eq!(step, expected, "{row:?} born {born} age {age} known {known}");
                    }
                }
            }
        }
        // no row: first the horizon, then the age
        let year = 365 * 24 * 3_600_000;
        for (born, age, known, expected) in [
            (HORIZON - 1, 0, 0, Respond(Unknown)),
            (HORIZON - 1, 100 * DEADLINE, 100 * DEADLINE, Respond(Unknown)),
            (HORIZON, 0, 0, Respond(Unknown)),
            (HORIZON, DEADLINE - 1, DEADLINE - 1, Respond(Unknown)),
            (HORIZON, DEADLINE, 0, Fence),
            (HORIZON, 100 * DEADLINE, 0, Fence),
            // born in the future: asked about first, still young, old enough
            (HORIZON, -1, 0, Respond(Unknown)),
            (HORIZON, -year, 0, Respond(Unknown)),
            (HORIZON, -year, DEADLINE - 1, Respond(Unknown)),
            (HORIZON, -year, DEADLINE, Fence),
            (HORIZON, 0, DEADLINE, Fence),
        ] {
            let step = step(None, born, born + age, known);
            assert_eq!(step, expected, "no row, born {born} age {age} known {known}");
        }
        for (row, expected) in
            [(None, Unknown), (Some(MarkerState::COMMITTED), Commit), (Some(MarkerState::TOMBSTONE), Rollback)]
        {
            assert_eq!(decide_after_conflict(row), expected, "second look at {row:?}");
        }
    }

    #[test]
    fn verdict_is_sent_only_when_the_outcome_is_certain() {
        for (ending, expected) in [
            (CommitOutcome::Committed, Some(Verdict::Commit)),
            (CommitOutcome::Rejected(()), Some(Verdict::Rollback)),
            (CommitOutcome::Unknown(()), None),
            (CommitOutcome::Fenced, None),
            (CommitOutcome::Ended, None),
        ] {
            assert_eq!(ending.verdict(), expected, "{ending:?}");
        }
    }

    #[test]
    fn trusted_time_ignores_a_clock_that_jumps_ahead() {
        const LEAP: i64 = 73 * 3_600_000;
        let minutes = |count: u64| Duration::from_secs(60 * count);
        for (what, now, last_round, newest_row, expected) in [
            ("a start, right", 1_000, None, 900, 900),
            ("a start after a leap", 1_000 + LEAP, None, 900, 900),
            ("a start, behind the rows of others", 800, None, 900, 800),
            ("right", 601_000, Some((1_000, minutes(10))), 0, 601_000),
            ("a leap since the last round", 601_000 + LEAP, Some((1_000, minutes(10))), LEAP, 601_000),
            ("set back since", 500, Some((1_000, minutes(10))), 0, 500),
            ("right again after that", 1_201_000, Some((500, minutes(10))), 0, 600_500),
        ] {
            let last_round = last_round.map(|(time, ago)| (UnixMillis(time), ago));
            let trusted_time = trusted_time(UnixMillis(now), last_round, UnixMillis(newest_row));
            assert_eq!(trusted_time, UnixMillis(expected), "{what}");
        }
    }
}
