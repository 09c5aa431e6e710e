//! The broker's access to timers, which may be switched off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::{Backend, Clock, DiskError, Store};

use super::settings::timer_options;
use super::{Broker, PopAndDelayState, Settings, StartError};
use crate::config::BrokerConfig;
use crate::delivery::placement::DelayedMessageRouter;
use crate::delivery::timers::{self, DeliveryTime, RollWindow, SharedTimerIndex, TimerAdmissionRules, TimerRejection};
use crate::stats::Stats;

pub(crate) struct TimerState {
    /// `None`: switched off.
    pub(super) timers: Option<Arc<SharedTimerIndex>>,
    first_suspended: Option<LogOffset>,
    /// Every record of the timer topic is stamped with this window.
    pub(crate) window: RollWindow,
}

impl TimerState {
    /// Opens the table, and the driver that links and delivers its messages.
    pub(super) fn open(
        config: &BrokerConfig,
        store: &Store,
        backend: Arc<dyn Backend>,
        clock: Arc<dyn Clock>,
        placement: Arc<DelayedMessageRouter>,
        stats: Arc<Stats>,
    ) -> Result<(Self, Option<timers::TimerDriver>), StartError> {
        let now = clock.now();
        let window = placement.window.clone();
        let open = || {
            let options = timer_options(config);
            let limit = config.live.timer_congestion;
            SharedTimerIndex::open(backend, options, &config.config_directory(), window.clone(), limit, stats, now)
        };
        let anything_waits = store.queue_bounds(topic::TIMER, timers::QUEUE).max > QueueOffset::ZERO;
        if config.timer_wheel {
            let (timers, progress, start) = open()?;
            let driver = timers::TimerDriver::new(store.clone(), clock, placement, timers.clone(), (progress, start));
            return Ok((Self { timers: Some(timers), first_suspended: None, window }, Some(driver)));
        }
        let first_suspended = if anything_waits { open()?.0.needed_from(store)? } else { None };
        Ok((Self { timers: None, first_suspended, window }, None))
    }
}

impl PopAndDelayState {
    /// Returns the timers, or an error if they are switched off.
    pub(crate) fn timers(&self) -> Result<&Arc<SharedTimerIndex>, TimerRejection> {
        self.timer_state.timers.as_ref().ok_or(TimerRejection::Off)
    }

    pub(crate) fn timer_rules(&self, settings: &Settings) -> TimerAdmissionRules {
        TimerAdmissionRules {
            enabled: self.timer_state.timers.is_some(),
            precision_ms: settings.config.timer_precision.as_millis() as i64,
            max_delay: settings.live().timer_max_delay,
        }
    }

    /// Returns the position of the first message that waits until timers are switched on again.
    pub(crate) fn first_suspended_timer(&self) -> Option<LogOffset> {
        self.timer_state.first_suspended
    }

    /// Returns the slot in which a message waits. `None`: its time has passed, deliver now.
    pub(crate) fn timer_slot(
        &self,
        settings: &Settings,
        clock: &dyn Clock,
        time: DeliveryTime<'_>,
        is_recall: bool,
    ) -> Result<Option<UnixMillis>, TimerRejection> {
        let slot = self.timer_rules(settings).slot(time, is_recall, clock.now())?;
        if let (Some(slot), Some(timers), false) = (slot, &self.timer_state.timers, is_recall) {
            timers.congestion.admit(slot)?;
        }
        Ok(slot)
    }
}

impl Broker {
    /// Returns how many messages are due within each of Apache's ranges (5 s to 24 h). Later ones count under
    /// [`Duration::MAX`]. For metrics: reads the wheel's file unless it is empty.
    pub fn pending_timers(&self) -> Result<BTreeMap<Duration, u64>, DiskError> {
        self.delivery
            .timer_state
            .timers
            .as_ref()
            .map_or_else(|| Ok(BTreeMap::new()), |timers| timers.pending(self.clock.now()))
    }
}
