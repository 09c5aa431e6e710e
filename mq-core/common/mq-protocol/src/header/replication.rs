//! Fields that Checkback's masters and slaves add to Apache's requests and responses. Apache's broker ignores them.

use super::headers;
use crate::ids::LogOffset;

headers! {
    /// In VIEW_MESSAGE_BY_ID (33), with which a slave compares its log with the master's.
    ViewMessageOptions {
        /// The record need not be committed, because it may wait for this very slave.
        as_slave: Option<bool> = "checkbackAsSlave",
    }

    /// In the responses to GET_ALL_DELAY_OFFSET (45) and GET_TIMER_CHECK_POINT (60).
    UncountedDeliveries {
        /// Every delivery that the response does not count lies at or behind this offset.
        from: Option<LogOffset> = "checkbackUncountedFrom",
    }
}
