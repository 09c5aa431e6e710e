//! Which master wrote which part of a log, and up to where two logs are equal. Pure. Kafka's KIP-101 and KIP-279
//! explain why the length of a log does not tell that.

use mq_protocol::group::EpochStart;
use mq_protocol::ids::{Epoch, LogOffset};
use serde::{Deserialize, Serialize};

/// Limit of remembered epochs. A replica that has missed more changes of master has to start empty.
const MAX_EPOCHS: usize = 4096;

/// The epochs of a log, the oldest first. A slave takes its master's before it has their bytes, so an epoch only counts
/// if it starts below the end of the log. Epoch 0 is what a single broker wrote before its group began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EpochTable(Vec<EpochStart>);

impl EpochTable {
    /// Begins an epoch at the end of the log.
    pub fn open(&mut self, opened: EpochStart) {
        self.0.retain(|known| known.start < opened.start);
        self.0.push(opened);
        self.0.drain(..self.0.len().saturating_sub(MAX_EPOCHS));
    }

    #[must_use]
    pub fn all(&self) -> &[EpochStart] {
        &self.0
    }

    #[must_use]
    pub fn last(&self) -> Epoch {
        self.0.last().map_or(Epoch(0), |last| last.epoch)
    }

    /// Returns where the first master of the group began.
    #[must_use]
    pub fn start_of_group(&self) -> Option<LogOffset> {
        self.0.iter().find(|known| known.epoch > Epoch(0)).map(|first| first.start)
    }

    /// Returns each epoch of a log with its end, the newest first.
    fn within(&self, end: LogOffset) -> impl Iterator<Item = (EpochStart, LogOffset)> {
        let known = self.0.iter().rev().filter(move |known| known.start < end);
        known.scan(end, |end, known| Some((*known, std::mem::replace(end, known.start))))
    }
}

/// Returns the offset below which two logs are equal: the smaller end of the newest epoch that both have. Each log
/// comes with its end.
#[must_use]
pub fn common_point(master: (&EpochTable, LogOffset), slave: (&EpochTable, LogOffset)) -> LogOffset {
    let end_at_master = |epoch| master.0.within(master.1).find(|(known, _)| *known == epoch).map(|(_, end)| end);
    slave.0.within(slave.1).find_map(|(epoch, end)| Some(end.min(end_at_master(epoch)?))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a byte, and names its epoch. A capital letter is the epoch of the same number in another group.
    fn log(text: &str) -> (EpochTable, LogOffset) {
        let mut epochs = EpochTable::default();
        for (at, letter) in (0..).zip(text.bytes().filter(|letter| *letter != b'|')) {
            if epochs.0.last().is_none_or(|last| last.nonce != u64::from(letter)) {
                let epoch = Epoch((letter.to_ascii_lowercase() - b'a').into());
                epochs.open(EpochStart { epoch, start: LogOffset(at), nonce: letter.into() });
            }
        }
        (epochs, LogOffset(text.find('|').unwrap_or(text.len()) as u64))
    }

    #[test]
    fn the_common_point_is_the_end_of_what_two_logs_have_from_the_same_masters() {
        // A slave's log ends at the bar. It knows the later epochs from its last master.
        for (master, slave, expected) in [
            ("aab", "", 0),
            ("aab", "a", 1),
            ("aab", "aab", 3),
            ("aab", "aaaa", 2),
            ("aaad", "aabbb", 2),
            ("abbd", "accc", 1),
            ("aaaad", "aa|ccc", 2),
            ("bbc", "aaaa", 0),
            ("aab", "AAB", 0),
            ("aabb", "aaB", 2),
        ] {
            let (of_master, of_slave) = (log(master), log(slave));
            let found = common_point((&of_master.0, of_master.1), (&of_slave.0, of_slave.1));
            assert_eq!(found, LogOffset(expected), "{master} and {slave}");
        }
    }
}
