//! Counts a session's responses by request code and response code. They reach the broker's instruments once a turn,
//! with one reading of the clock.

use mq_protocol::codes::{request, response};
use tokio::time::Instant;

use crate::limits::MAX_REUSED_CAPACITY;
use crate::peers::connection::ClientProtocol;
use crate::stats::{RpcLatencyHistograms, RpcMetricLabels};

/// The number of recent entries that are searched for an equal call.
const MAX_MERGE_DISTANCE: usize = 4;
/// Stands for all codes without a name, because clients choose their codes.
const UNKNOWN_CODE: u32 = 1 << 28;

/// A kind of completed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RpcMetricKey {
    pub(super) request: i32,
    pub(super) response: i32,
    pub(super) long_polling: bool,
    pub(super) oneway: bool,
}

impl RpcMetricKey {
    pub(super) fn new(request: i32, response: i32) -> Self {
        Self { request, response, long_polling: false, oneway: false }
    }

    /// Returns a number that is equal for equal labels, and different otherwise.
    fn id(self) -> u64 {
        let request = request::name(self.request).map_or(UNKNOWN_CODE, |_| self.request.cast_unsigned());
        let response = response::name(self.response).map_or(UNKNOWN_CODE, |_| self.response.cast_unsigned());
        let flags = (u32::from(self.long_polling) << 1) | u32::from(self.oneway);
        (u64::from(request) << 32) | u64::from((response << 2) | flags)
    }

    fn labels(self) -> RpcMetricLabels {
        RpcMetricLabels {
            protocol: ClientProtocol::Remoting.name(),
            request: request::name(self.request),
            response: response::name(self.response),
            long_polling: self.long_polling,
            oneway: self.oneway,
        }
    }
}

/// The responses of a session in this turn.
#[derive(Default)]
pub(super) struct RpcMetricBatch(Vec<(RpcMetricKey, Instant, u64)>);

impl RpcMetricBatch {
    /// Counts `times` responses to requests that arrived at `since`.
    pub(super) fn count(&mut self, call: RpcMetricKey, since: Instant, times: u64) {
        let near = self.0.iter_mut().rev().take(MAX_MERGE_DISTANCE);
        match near.into_iter().find(|(known, at, _)| *known == call && *at == since) {
            Some((_, _, count)) => *count += times,
            None => self.0.push((call, since, times)),
        }
    }

    pub(super) fn flush(&mut self, latency: &RpcLatencyHistograms) {
        if self.0.is_empty() {
            return;
        }
        let now = Instant::now();
        for (call, since, times) in self.0.drain(..) {
            latency.add(call.id(), call.labels(), now.saturating_duration_since(since), times);
        }
        if self.0.capacity() > MAX_REUSED_CAPACITY {
            self.0 = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn every_call_is_counted_when_label_slots_run_out() {
        let latency = RpcLatencyHistograms::new();
        let mut calls = 0;
        let mut ids = HashSet::new();
        for (request, _) in request::ALL {
            for (response, _) in response::ALL {
                for (long_polling, oneway) in [(false, false), (true, false), (false, true)] {
                    let call = RpcMetricKey { request: *request, response: *response, long_polling, oneway };
                    assert!(ids.insert(call.id()), "{call:?} has the id of another call");
                    latency.add(call.id(), call.labels(), Duration::from_millis(2), 2);
                    calls += 2;
                }
            }
        }
        let found = latency.latencies();
        assert!((256..=513).contains(&found.len()), "{}", found.len());
        assert_eq!(found.iter().map(|(_, times)| times.count()).sum::<u64>(), calls);
        let unknown = [4711, -1].map(|code| RpcMetricKey::new(code, 77_777).id());
        assert_eq!(unknown[0], unknown[1], "clients cannot fill the table with codes of their own");
    }

    #[test]
    fn responses_of_one_turn_are_added_together() {
        let latency = RpcLatencyHistograms::new();
        let mut counts = RpcMetricBatch::default();
        let start = Instant::now();
        let send = RpcMetricKey::new(request::SEND_MESSAGE_V2, 0);
        let pull = RpcMetricKey::new(request::PULL_MESSAGE, 19);
        for (call, times) in [(send, 1), (pull, 1), (send, 5)] {
            counts.count(call, start, times);
        }
        assert_eq!(counts.0.len(), 2);
        counts.flush(&latency);
        let mut totals: Vec<_> = latency
            .latencies()
            .into_iter()
            .map(|(call, times)| (call.and_then(|call| call.request), times.count()))
            .collect();
        totals.sort_unstable();
        assert_eq!(totals, [(Some("PULL_MESSAGE"), 1), (Some("SEND_MESSAGE_V2"), 6)]);
    }
}
