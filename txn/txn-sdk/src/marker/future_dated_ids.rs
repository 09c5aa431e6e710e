//! Measures the age of transactions whose ids are from the future. Such an id comes from a clock that leapt ahead and came
//! back, or from an instance whose clock is ahead. Its time says nothing about the transaction's age, so the age counts
//! from the first checkback, by a monotonic clock. These times are kept only in memory.
//!
//! This never makes a transaction older than it is, because a transaction exists when the broker asks about it. The
//! broker's time of the half message would be no better: behind a broker whose clock is an hour late, all transactions
//! would be old at once. Only ids from the future are noted, so nothing is noted while the clocks are right.

use std::{collections::HashMap, mem, time::Duration};

use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::id::TransactionId;

/// Number of transactions that are remembered: the last ones that the broker asked about, at least this many and at
/// most twice as many. A forgotten one gets the verdict "unknown" until the clock reaches the time of its id. If that
/// takes too long, the broker parks it.
const GENERATION_SIZE: usize = 25_000;

#[derive(Debug, Default)]
pub(crate) struct FutureDatedIds(Mutex<FirstCheckTimes>);

#[derive(Debug, Default)]
struct FirstCheckTimes {
    current: HashMap<TransactionId, Instant>,
    /// The earlier half: what `current` had when it was full.
    previous: HashMap<TransactionId, Instant>,
}

impl FutureDatedIds {
    /// Returns how long ago the first checkback about this transaction came, if its id was from the future then. Otherwise
    /// zero.
    pub(crate) fn known_for(&self, id: TransactionId, now: UnixMillis, at: Instant) -> Duration {
        let mut known = self.0.lock();
        let noted = known.current.get(&id).or_else(|| known.previous.get(&id)).copied();
        let first = match noted {
            Some(first) => first,
            None if id.born() > now => at,
            None => return Duration::ZERO,
        };
        known.current.insert(id, first);
        if known.current.len() >= GENERATION_SIZE {
            known.previous = mem::take(&mut known.current);
        }
        at.saturating_duration_since(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000_000);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn future_dated_id_ages_from_its_first_checkback() {
        let (future_dated_ids, start) = (FutureDatedIds::default(), Instant::now());
        let [late, right] = [NOW.plus(HOUR), NOW].map(TransactionId::born_at);
        for seconds in [0, 30, 60] {
            let ago = Duration::from_secs(seconds);
            assert_eq!(future_dated_ids.known_for(late, NOW, start + ago), ago);
            assert_eq!(
                future_dated_ids.known_for(right, NOW, start + ago),
                Duration::ZERO,
                "its id says how old it is"
            );
        }
        assert_eq!(future_dated_ids.0.lock().current.len(), 1, "what its id says is not noted");
        assert_eq!(
            future_dated_ids.known_for(late, NOW.plus(HOUR), start + HOUR),
            HOUR,
            "nor forgotten once it is born"
        );
    }

    #[test]
    fn ids_are_evicted_unless_checked_recently() {
        let (future_dated_ids, start) = (FutureDatedIds::default(), Instant::now());
        let id = || TransactionId::born_at(NOW.plus(HOUR));
        let (checked, left) = (id(), id());
        future_dated_ids.known_for(left, NOW, start);
        for number in 0..4 * GENERATION_SIZE {
            future_dated_ids.known_for(id(), NOW, start);
            if number % (GENERATION_SIZE / 2) == 0 {
                future_dated_ids.known_for(checked, NOW, start);
            }
        }
        let later = start + HOUR;
        assert_eq!(future_dated_ids.known_for(checked, NOW, later), HOUR);
        assert_eq!(future_dated_ids.known_for(left, NOW, later), Duration::ZERO);
        let known = future_dated_ids.0.lock();
        assert!(known.current.len() < GENERATION_SIZE && known.previous.len() <= GENERATION_SIZE);
    }
}
