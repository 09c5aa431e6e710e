//! The settings that a tool may change while the broker runs. Running code reloads only this type, so that a setting
//! which needs a restart cannot take effect before it.

use std::time::Duration;

use mq_store::PullLimits;

use super::{BrokerConfig, DeleteHours};

/// The largest number that a timer slot can count on disk, and Apache's default of `timerCongestNumEachSlot`. It means
/// no limit.
pub(crate) const UNLIMITED_SLOT: u64 = i32::MAX as u64;
const DEFAULT_ARCHIVE_RETENTION: Duration = Duration::from_hours(720);

fields! {
    /// Settings whose changes apply at once.
    pub struct LiveConfig {
        pub auto_create_topic: bool,
        pub auto_create_group: bool,
        pub default_topic_queues: u32,
        /// Bits of [`mq_protocol::body::perm`]: what clients may do on the whole broker.
        pub permission: u32,
        pub long_polling: bool,
        /// True if a master sends readers that are far behind to a slave.
        pub slave_reads: bool,
        /// Limits of one response to a pull, or of one pop from a queue.
        pub transfer_in_memory: PullLimits,
        /// Limits of one response to a pull, or of one pop, whose messages come from the disk.
        pub transfer_on_disk: PullLimits,
        /// True if replies are stored as well as pushed to the requester.
        pub store_replies: bool,
        /// True if the broker resets offsets itself instead of asking the connected consumers.
        pub server_side_reset: bool,
        /// True if consumers may filter by SQL92.
        pub property_filter: bool,
        pub file_reserved_time: Duration,
        /// Read it through [`LiveConfig::archive_retention`].
        pub archive_reserved_time: Option<Duration>,
        pub deletes_expired_objects: bool,
        pub delete_hours: DeleteHours,
        /// Above this use of the disk, expired messages are deleted at any hour.
        pub max_used_disk_percent: u8,
        /// True if younger messages may be deleted when the disk is nearly full.
        pub clean_forcibly: bool,
        /// Free space to keep besides the log's next file. RocketMQ does not have this setting.
        pub min_free_disk_bytes: u64,
        /// How far in the future a message may be due.
        pub timer_max_delay: Duration,
        /// The longest wait of a message in units of the precision. Then it is rolled.
        pub timer_roll_window_slots: u64,
        /// Limit of messages in one slot.
        pub timer_congestion: u64,
        pub transaction_timeout: Duration,
        pub transaction_check_interval: Duration,
        pub transaction_check_max: u32,
        /// The longest delay from a commit.
        pub transaction_max_delay: Duration,
        pub reject_transactions: bool,
        /// A connection is closed after this time of silence. Clients send a heartbeat every 30 s.
        pub max_idle: Duration,
    }
}

impl LiveConfig {
    /// Returns how long the archive keeps the messages of a topic without `reserve.time`. Turning the tier on does not
    /// shorten their life.
    #[must_use]
    pub fn archive_retention(&self) -> Duration {
        self.archive_reserved_time.unwrap_or_else(|| DEFAULT_ARCHIVE_RETENTION.max(self.file_reserved_time))
    }
}

impl Default for LiveConfig {
    fn default() -> Self {
        BrokerConfig::default().live
    }
}
