//! Settings of pop consumption and of server-side assignment.

use mq_protocol::body::RequestMode;
use mq_protocol::pop::PopTopicKind;

fields! {
    /// Settings of pops and of the server-side assignment.
    pub struct PopConfig {
        /// Limit of one group's pops that wait for one queue (or any queue) of a topic. `max_polling_size` limits all
        /// of them together.
        pub polling_size: usize,
        pub max_polling_size: usize,
        /// The percentage of pops that read the retry topic first.
        pub retry_first_percent: u8,
        /// True if new retries go to `%RETRY%group+topic`. `read_retry_topic_v1` says whether pops still read the old
        /// kind of retry topic.
        pub retry_topic_v2: bool,
        pub read_retry_topic_v1: bool,
        /// True if groups may belong to different users. The broker derives it from the authentication mode.
        pub isolates_groups: bool = false,
        /// True if `threshold` applies.
        pub has_threshold: bool,
        pub threshold: usize,
        /// Limits of unacknowledged messages, for one group and for the broker. Each message takes some 400 bytes. No
        /// setting changes them.
        pub max_in_flight_of_group: usize = 200_000,
        pub max_in_flight: usize = 500_000,
        /// True if a group that starts at the last message gets a young queue from its start.
        pub start_of_young_queues: bool,
        pub default_mode: RequestMode,
        pub default_share_queues: i32,
    }
}

impl PopConfig {
    /// Returns how many unacknowledged messages of a queue a group may have before it gets no more. `None`: there is
    /// no such limit.
    #[must_use]
    pub fn queue_threshold(&self) -> Option<usize> {
        self.has_threshold.then_some(self.threshold)
    }

    /// Returns the kind of retry topic to which the broker writes.
    pub(crate) fn retry_topic_kind(&self) -> PopTopicKind {
        if self.retry_topic_v2 { PopTopicKind::RetryV2 } else { PopTopicKind::RetryV1 }
    }
}
