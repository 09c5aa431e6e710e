//! `messageDelayLevel`: the delays of the levels.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use mq_protocol::ids::QueueId;

/// Apache's eighteen levels.
pub(crate) const DEFAULT_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";

/// Limit of levels, because each has a queue and an entry in the schedule.
const MAX_LEVELS: usize = 256;
/// A longer delay is useless, and sums of times must not overflow.
const MAX_LEVEL: Duration = Duration::from_secs(100 * 365 * 86_400);
const UNITS: [(char, u64); 4] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];

/// Delay levels. Level `n` is the n-th, counted from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayLevels {
    delays: Vec<Duration>,
    /// The number of levels in an earlier configuration. Messages may still wait in the last of them.
    former: usize,
}

/// More than 256 levels, or one that is not a number followed by `s`, `m`, `h` or `d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayLevelsError;

impl Default for DelayLevels {
    fn default() -> Self {
        DEFAULT_LEVELS.parse().expect("the default levels are well formed")
    }
}

impl FromStr for DelayLevels {
    type Err = DelayLevelsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let levels = text.split_ascii_whitespace().map(level).collect::<Option<Vec<_>>>();
        let delays = levels.filter(|levels| levels.len() <= MAX_LEVELS).ok_or(DelayLevelsError)?;
        Ok(Self { delays, former: 0 })
    }
}

fn level(word: &str) -> Option<Duration> {
    let (unit_at, suffix) = word.char_indices().last()?;
    let (_, seconds) = UNITS.into_iter().find(|(unit, _)| *unit == suffix)?;
    let count: u64 = word[..unit_at].parse().ok()?;
    Some(Duration::from_secs(count.checked_mul(seconds)?)).filter(|level| *level <= MAX_LEVEL)
}

/// Returns true if a level can have this delay, which must be whole seconds.
pub(crate) fn is_delay(millis: i64) -> bool {
    u64::try_from(millis).is_ok_and(|millis| millis.is_multiple_of(1000) && Duration::from_millis(millis) <= MAX_LEVEL)
}

impl fmt::Display for DelayLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, level) in self.delays.iter().map(Duration::as_secs).enumerate() {
            let is_whole = |(_, seconds): &(char, u64)| level >= *seconds && level.is_multiple_of(*seconds);
            let (unit, seconds) = UNITS.into_iter().rfind(is_whole).unwrap_or(UNITS[0]);
            let blank = if index == 0 { "" } else { " " };
            write!(f, "{blank}{}{unit}", level / seconds)?;
        }
        Ok(())
    }
}

impl DelayLevels {
    /// Returns the longest delay of any level, or zero if there are no levels.
    #[must_use]
    pub fn longest(&self) -> Duration {
        self.delays.iter().copied().max().unwrap_or_default()
    }

    /// Returns the level for a message that asks for `level`. If there is none that high, it is the last one. `None`:
    /// the message asks for no delay, or there are no levels.
    pub(crate) fn clamp(&self, level: u32) -> Option<u32> {
        Some(level.min(self.delays.len() as u32)).filter(|level| *level > 0)
    }

    /// Returns the longest delay that a message of this level may have. Former levels may have had any delay.
    pub(crate) fn delay(&self, level: u32) -> Duration {
        self.delays.get(level as usize - 1).copied().unwrap_or(MAX_LEVEL)
    }

    /// Adds the levels of earlier configurations that have a queue in the store.
    pub(crate) fn with_former(self, has_messages: impl Fn(QueueId) -> bool) -> Self {
        let last = (1..=MAX_LEVELS as u32).rfind(|level| has_messages(queue_of(*level)));
        Self { former: last.unwrap_or(0) as usize, ..self }
    }

    /// Returns the levels and their queues in the schedule topic.
    pub(crate) fn queues(&self) -> impl Iterator<Item = (u32, QueueId)> + use<> {
        (1..=self.delays.len().max(self.former) as u32).map(|level| (level, queue_of(level)))
    }
}

/// Returns a level's queue in the schedule topic.
pub(crate) fn queue_of(level: u32) -> QueueId {
    QueueId(level - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_as_apache_writes_them() {
        let levels = DelayLevels::default();
        assert_eq!(levels.queues().count(), 18);
        for (level, seconds) in [(1, 1), (4, 30), (5, 60), (18, 7200)] {
            assert_eq!(levels.delay(level), Duration::from_secs(seconds));
        }
        for (requested, got) in [(0, None), (3, Some(3)), (18, Some(18)), (99, Some(18))] {
            assert_eq!(levels.clamp(requested), got);
        }
        for bad in ["1", "s", "1x", "-1s", "1 s", "99999999999999999999d", "36501d", "1秒", &"1s ".repeat(257)] {
            assert!(bad.parse::<DelayLevels>().is_err(), "{bad}");
        }
        for (text, shown) in [(DEFAULT_LEVELS, DEFAULT_LEVELS), ("0s  90s 120s 24h", "0s 90s 2m 1d"), ("", "")] {
            assert_eq!(text.parse::<DelayLevels>().expect(text).to_string(), shown);
        }
    }
}
