//! Connects the store with the broker: interprets records for the store, and passes on its events.
//!
//! The store calls this from its own threads and from appending ones, so everything here is quick and never appends.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{DispatchRules, MessageArrival, PoisonedError, StoreListener};
use tokio::sync::watch;
use tracing::error;

use super::log::DurabilityState;
use crate::config::delay_levels::{self, DelayLevels};
use crate::control::{DeadLetterRecord, SchedulerRecord, TimerImportRecord};
use crate::delivery::scheduled_messages;
use crate::failure::StoreFailure;
use crate::peers::held_requests::HeldRequests;
use crate::stats::{BrokerMetricInstruments, Stats};

/// How the broker interprets records.
pub(crate) struct BrokerRecordRules {
    levels: DelayLevels,
}

impl BrokerRecordRules {
    pub(crate) fn new(levels: DelayLevels) -> Self {
        Self { levels }
    }
}

impl DispatchRules for BrokerRecordRules {
    fn tags_code(&self, message: &Message, store_timestamp: UnixMillis) -> i64 {
        scheduled_messages::tags_code(&self.levels, message, store_timestamp)
    }

    /// Returns true if a queue entry's tags code matches its record. For a delayed message the code is a time, which
    /// may come from former delay levels. So the time of any level matches.
    fn fits(&self, tags_code: i64, record: &StoredMessage) -> bool {
        let is_delay = || delay_levels::is_delay(tags_code.wrapping_sub(record.store_timestamp.0));
        tags_code == self.tags_code(&record.message, record.store_timestamp)
            || record.message.topic == topic::SCHEDULE && is_delay()
    }

    fn followers(&self, record: &StoredMessage) -> usize {
        if let Some(resend) = DeadLetterRecord::from_message(&record.message) {
            return resend.copies;
        }
        if let Some(copies) = SchedulerRecord::copies_after(&record.message) {
            return copies;
        }
        match TimerImportRecord::read(&record.message) {
            Some(import) => import.timers,
            None => txn_coordinator::followers(record),
        }
    }
}

/// Passes the store's events to those who wait for them. It holds no reference to the store, because such a cycle
/// would never be freed.
pub(crate) struct StoreEventSink {
    high_watermark: watch::Sender<LogOffset>,
    failed: Arc<StoreFailure>,
    held: Arc<HeldRequests>,
    stats: Arc<Stats>,
    instruments: Arc<BrokerMetricInstruments>,
}

impl StoreEventSink {
    pub(crate) fn new(
        durability: &DurabilityState,
        held: Arc<HeldRequests>,
        stats: Arc<Stats>,
        instruments: Arc<BrokerMetricInstruments>,
    ) -> Self {
        let DurabilityState { high_watermark, failed, .. } = durability;
        Self { high_watermark: high_watermark.clone(), failed: failed.clone(), held, stats, instruments }
    }
}

impl StoreListener for StoreEventSink {
    fn high_watermark(&self, up_to: LogOffset) {
        self.high_watermark.send_replace(up_to);
    }

    fn synced(&self, took: Duration) {
        self.instruments.log_synced(took);
    }

    fn visible(&self, arrivals: &[MessageArrival]) {
        self.stats.arrived(arrivals);
        self.held.arrived(arrivals);
    }

    fn failed(&self, error: &PoisonedError) {
        error!(%error, "the broker stops");
        self.failed.set(error.clone());
        // Requests that wait for the log watch only this channel.
        self.high_watermark.send_modify(|_| ());
    }
}
