//! A meter: counts events, items and bytes, in total and for the last minute, hour and day.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;

/// Apache's windows: samples every 10 s for a minute, every 10 minutes for an hour, every hour for a day.
const MINUTE: SampleWindowSpec = SampleWindowSpec { step: Duration::from_secs(10), steps: 6 };
const HOUR: SampleWindowSpec = SampleWindowSpec { step: Duration::from_secs(600), steps: 6 };
const DAY: SampleWindowSpec = SampleWindowSpec { step: Duration::from_secs(3600), steps: 24 };
/// Rates need at least this time. Otherwise the first messages of a topic would show a very high rate.
const MIN_RATE_SPAN: Duration = Duration::from_secs(10);
/// A meter without events is removed after this time.
const IDLE_RETENTION: Duration = Duration::from_secs(2 * 24 * 3600);

#[derive(Clone, Copy)]
struct SampleWindowSpec {
    step: Duration,
    steps: usize,
}

/// The counts so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MeterCounts {
    /// Requests, or messages where requests are not counted separately.
    pub(crate) times: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

/// A window's sum, its rate for each second, and its average for each event.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct WindowStats {
    pub(crate) sum: u64,
    pub(crate) tps: f64,
    pub(crate) each: f64,
}

/// The windows minute, hour and day for each amount.
pub(crate) type MinuteHourDayStats = [WindowStats; 3];

pub(crate) struct ThroughputMeter {
    times: AtomicU64,
    messages: AtomicU64,
    bytes: AtomicU64,
    /// The value of `messages` at the last call of [`ThroughputMeter::take_new_messages`].
    taken_messages: AtomicU64,
    windows: Mutex<MeterWindows>,
}

struct MeterWindows {
    minute: MeterSamples,
    hour: MeterSamples,
    day: MeterSamples,
    changed: UnixMillis,
}

/// Ascending in time. The first sample is the start of the window.
struct MeterSamples(VecDeque<(UnixMillis, MeterCounts)>);

impl ThroughputMeter {
    pub(crate) fn new(now: UnixMillis) -> Self {
        let start = || MeterSamples(VecDeque::from([(now, MeterCounts::default())]));
        Self {
            times: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            taken_messages: AtomicU64::new(0),
            windows: Mutex::new(MeterWindows { minute: start(), hour: start(), day: start(), changed: now }),
        }
    }

    pub(crate) fn add(&self, times: u64, messages: u64, bytes: u64) {
        self.times.fetch_add(times, Relaxed);
        self.messages.fetch_add(messages, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn counted(&self) -> MeterCounts {
        MeterCounts {
            times: self.times.load(Relaxed),
            messages: self.messages.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
        }
    }

    /// Returns the number of messages since the previous call.
    pub(super) fn take_new_messages(&self) -> u32 {
        let messages = self.messages.load(Relaxed);
        u32::try_from(messages.saturating_sub(self.taken_messages.swap(messages, Relaxed))).unwrap_or(u32::MAX)
    }

    pub(super) fn sample(&self, now: UnixMillis) {
        let counted = self.counted();
        let mut windows = self.windows.lock();
        if windows.minute.0.back().is_some_and(|(_, last)| *last != counted) {
            windows.changed = now;
        }
        windows.minute.sample(MINUTE, now, counted);
        windows.hour.sample(HOUR, now, counted);
        windows.day.sample(DAY, now, counted);
    }

    pub(super) fn is_expired(&self, now: UnixMillis) -> bool {
        let windows = self.windows.lock();
        now.since(windows.changed) > IDLE_RETENTION
            && windows.minute.0.back().is_some_and(|(_, last)| *last == self.counted())
    }

    pub(super) fn window_stats(&self, now: UnixMillis, amount: fn(&MeterCounts) -> u64) -> MinuteHourDayStats {
        self.sample(now);
        let counted = self.counted();
        let windows = self.windows.lock();
        [&windows.minute, &windows.hour, &windows.day].map(|samples| samples.span(now, counted, amount))
    }

    pub(super) fn messages_in_minute(&self, now: UnixMillis) -> WindowStats {
        self.window_stats(now, |counted| counted.messages)[0]
    }
}

impl MeterSamples {
    fn sample(&mut self, window: SampleWindowSpec, now: UnixMillis, counted: MeterCounts) {
        let last = self.0.back().expect("a window has a start").0;
        if now.since(last) >= window.step {
            self.0.push_back((now, counted));
        }
        // The sample before the window's first step is its start.
        let length = window.step * u32::try_from(window.steps).expect("a few steps");
        while self.0.len() > 1 && (self.0.len() > window.steps + 1 || now.since(self.0[1].0) >= length) {
            self.0.pop_front();
        }
    }

    fn span(&self, now: UnixMillis, counted: MeterCounts, amount: fn(&MeterCounts) -> u64) -> WindowStats {
        let (since, first) = self.0.front().expect("a window has a start");
        let sum = amount(&counted) - amount(first);
        let times = counted.times - first.times;
        let seconds = now.since(*since).max(MIN_RATE_SPAN).as_secs_f64();
        WindowStats { sum, tps: sum as f64 / seconds, each: if times == 0 { 0.0 } else { sum as f64 / times as f64 } }
    }
}
