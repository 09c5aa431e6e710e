//! The broker's totals: since the start, since midnight, and their rates.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;

use super::meter::ThroughputMeter;

/// The time spans for which tools show rates.
const RATE_SPANS: [Duration; 3] = [Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(600)];
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Amounts since the start. Half messages and delayed messages count when they reach their topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageTotalsSnapshot {
    pub(crate) put_messages: u64,
    pub(crate) put_bytes: u64,
    pub(crate) got_messages: u64,
    pub(crate) got_bytes: u64,
    /// Reads that returned messages. `missed` counts the others.
    pub(crate) found: u64,
    pub(crate) missed: u64,
    pub(crate) sent_back: u64,
    /// Messages that became dead letters.
    pub(crate) dead: u64,
    /// Messages that began to wait for their delivery time. `timers_fired` counts those whose time came.
    pub(crate) timers_linked: u64,
    pub(crate) timers_fired: u64,
}

/// Sent and delivered messages at the last two midnights of this machine's time zone, and now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DailyMessageTotals {
    pub(crate) yesterday_morning: MessageTotalsSnapshot,
    pub(crate) this_morning: MessageTotalsSnapshot,
    pub(crate) now: MessageTotalsSnapshot,
}

pub(super) struct MessageTotalMeters {
    pub(super) put: ThroughputMeter,
    /// `times` counts reads that returned messages.
    pub(super) got: ThroughputMeter,
    missed: AtomicU64,
    sent_back: AtomicU64,
    dead: AtomicU64,
    timers_linked: AtomicU64,
    timers_fired: AtomicU64,
    zone: TimeZone,
    past: Mutex<PastMessageTotals>,
}

struct PastMessageTotals {
    day: Option<Date>,
    yesterday_morning: MessageTotalsSnapshot,
    this_morning: MessageTotalsSnapshot,
    samples: VecDeque<(UnixMillis, MessageTotalsSnapshot)>,
}

impl MessageTotalMeters {
    pub(super) fn new(now: UnixMillis) -> Self {
        let zone = TimeZone::system();
        let past = PastMessageTotals {
            day: date(&zone, now),
            yesterday_morning: MessageTotalsSnapshot::default(),
            this_morning: MessageTotalsSnapshot::default(),
            samples: VecDeque::from([(now, MessageTotalsSnapshot::default())]),
        };
        Self {
            put: ThroughputMeter::new(now),
            got: ThroughputMeter::new(now),
            missed: AtomicU64::new(0),
            sent_back: AtomicU64::new(0),
            dead: AtomicU64::new(0),
            timers_linked: AtomicU64::new(0),
            timers_fired: AtomicU64::new(0),
            zone,
            past: Mutex::new(past),
        }
    }

    pub(super) fn missed(&self) {
        self.missed.fetch_add(1, Relaxed);
    }

    pub(super) fn sent_back(&self) {
        self.sent_back.fetch_add(1, Relaxed);
    }

    pub(super) fn dead(&self, messages: u64) {
        self.dead.fetch_add(messages, Relaxed);
    }

    pub(super) fn timers_linked(&self, messages: u64) {
        self.timers_linked.fetch_add(messages, Relaxed);
    }

    pub(super) fn timers_fired(&self, messages: u64) {
        self.timers_fired.fetch_add(messages, Relaxed);
    }

    pub(super) fn amounts(&self) -> MessageTotalsSnapshot {
        let put = self.put.counted();
        let got = self.got.counted();
        MessageTotalsSnapshot {
            put_messages: put.messages,
            put_bytes: put.bytes,
            got_messages: got.messages,
            got_bytes: got.bytes,
            found: got.times,
            missed: self.missed.load(Relaxed),
            sent_back: self.sent_back.load(Relaxed),
            dead: self.dead.load(Relaxed),
            timers_linked: self.timers_linked.load(Relaxed),
            timers_fired: self.timers_fired.load(Relaxed),
        }
    }

    pub(super) fn sample(&self, now: UnixMillis) {
        self.put.sample(now);
        self.got.sample(now);
        let amounts = self.amounts();
        let today = date(&self.zone, now);
        let mut past = self.past.lock();
        if today != past.day {
            // If more than one midnight has passed, the values in between are unknown.
            past.day = today;
            past.yesterday_morning = std::mem::replace(&mut past.this_morning, amounts);
        }
        if past.samples.back().is_none_or(|(last, _)| now.since(*last) >= SAMPLE_INTERVAL) {
            past.samples.push_back((now, amounts));
        }
        let longest = RATE_SPANS[RATE_SPANS.len() - 1];
        while past.samples.len() > 1 && now.since(past.samples[1].0) >= longest {
            past.samples.pop_front();
        }
    }

    pub(super) fn today(&self) -> DailyMessageTotals {
        let past = self.past.lock();
        DailyMessageTotals {
            yesterday_morning: past.yesterday_morning,
            this_morning: past.this_morning,
            now: self.amounts(),
        }
    }

    /// Uses the newest sample that is at least as old as the span, or else the oldest one.
    pub(super) fn rates(&self, now: UnixMillis, amount: impl Fn(&MessageTotalsSnapshot) -> u64) -> [f64; 3] {
        let current = amount(&self.amounts());
        let past = self.past.lock();
        RATE_SPANS.map(|span| {
            let old_enough = past.samples.iter().rev().find(|(at, _)| now.since(*at) >= span);
            let Some((since, then)) = old_enough.or(past.samples.front()) else { return 0.0 };
            let seconds = now.since(*since).max(SAMPLE_INTERVAL).as_secs_f64();
            (current - amount(then)) as f64 / seconds
        })
    }
}

fn date(zone: &TimeZone, now: UnixMillis) -> Option<Date> {
    Timestamp::from_millisecond(now.0).ok().map(|time| time.to_zoned(zone.clone()).date())
}
