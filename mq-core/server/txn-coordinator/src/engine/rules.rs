//! The rules and the counters of the engine.

use std::time::Duration;

/// The rules of the schedule and the limits of what is kept in memory.
#[derive(Clone, Debug)]
pub struct CheckSettingsAndLimits {
    /// Time until the first check (`transactionTimeOut`). The half message's own immunity replaces it if that is
    /// longer.
    pub timeout: Duration,
    /// Time between two checks (`transactionCheckInterval`).
    pub check_interval: Duration,
    /// Number of delivered checks after which the half message is parked (`transactionCheckMax`).
    pub check_max: u32,
    /// Time after which a half message is parked if none of its checks counts (`fileReservedTime`). It is
    /// measured as the number of uncounted attempts times the interval, so that a clock that leaps three days ahead
    /// parks nothing.
    pub retention: Duration,
    /// Limit of half messages for one [`StateMachineInput::Due`], so that a restart with a million of them is not one long pause.
    pub due_batch: usize,
    /// Number of ended transactions whose keys are remembered. The engine learns a half message only once it is
    /// durable, and by then a commit of one of its copies may follow it in the log.
    pub max_ended_keys: usize,
}

/// The part of the rules that may change while the engine runs. See [`CheckSettingsAndLimits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckTimingSettings {
    pub timeout: Duration,
    pub check_interval: Duration,
    pub check_max: u32,
    pub retention: Duration,
}

impl Default for CheckSettingsAndLimits {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(6),
            check_interval: Duration::from_secs(30),
            check_max: 15,
            retention: Duration::from_secs(72 * 3600),
            due_batch: 1024,
            max_ended_keys: 100_000,
        }
    }
}

impl CheckSettingsAndLimits {
    /// Returns the limit of checks for a half message that may have its own limit.
    pub(super) fn check_max_of(&self, own: Option<u16>) -> u32 {
        own.map_or(self.check_max, u32::from)
    }
}

/// Counters since the start. Recovery is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounters {
    pub committed: u64,
    pub rolled_back: u64,
    pub parked: u64,
    /// Verdicts that contradicted the first one.
    pub contrary: u64,
    /// Verdicts that matched no half message.
    pub mismatched: u64,
    /// Commits of transactions that lacked a message.
    pub incomplete: u64,
    pub repeated: u64,
    pub checks_sent: u64,
    pub no_producer: u64,
    /// Checks that waited because the client had too many unanswered ones.
    pub throttled: u64,
    /// Half messages that vanished from disk before they ended.
    pub gone: u64,
}
