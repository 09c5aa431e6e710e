//! Checks that each queue is linearizable, whichever replica a client called: no offset is given twice, and a request
//! sees everything that was completed before it began.

use std::collections::BTreeMap;
use std::time::Duration;

/// What a response showed about a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueObservation {
    /// The message of this request got this offset.
    Stored(u64),
    /// A message is at this offset: a pull found it, or its commit was acknowledged.
    Exists(u64),
    /// The queue ends here.
    Ends(u64),
}

/// A completed request. Its times count from the start of the load.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedQueueObservation {
    pub(super) queue: u32,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) observation: QueueObservation,
}

impl QueueObservation {
    /// The minimum length of the queue after the response.
    fn length_after(self) -> u64 {
        match self {
            Self::Stored(offset) | Self::Exists(offset) => offset + 1,
            Self::Ends(end) => end,
        }
    }

    /// The length of the queue at one moment while the request was in flight.
    fn length_found(self) -> Option<u64> {
        match self {
            Self::Stored(length) | Self::Ends(length) => Some(length),
            Self::Exists(_) => None,
        }
    }
}

pub(super) fn violations(events: &[TimedQueueObservation]) -> Vec<String> {
    let mut queues: BTreeMap<u32, Vec<TimedQueueObservation>> = BTreeMap::new();
    for event in events {
        queues.entry(event.queue).or_default().push(*event);
    }
    queues.into_values().flat_map(|events| [duplicate_offsets(&events), stale_responses(events)].concat()).collect()
}

fn duplicate_offsets(events: &[TimedQueueObservation]) -> Vec<String> {
    let mut given = BTreeMap::new();
    let twice = |event: &TimedQueueObservation| {
        let QueueObservation::Stored(offset) = event.observation else { return None };
        given.insert(offset, *event).map(|other| format!("an offset was given twice: {other:?} and {event:?}"))
    };
    events.iter().filter_map(twice).collect()
}

fn stale_responses(mut events: Vec<TimedQueueObservation>) -> Vec<String> {
    events.sort_by_key(|event| event.ended);
    // For each event, the one that proved the longest queue up to its end.
    let mut longest: Vec<&TimedQueueObservation> = Vec::with_capacity(events.len());
    for event in &events {
        let earlier =
            longest.last().filter(|earlier| earlier.observation.length_after() >= event.observation.length_after());
        longest.push(earlier.copied().unwrap_or(event));
    }
    let stale = |event: &TimedQueueObservation| {
        let earlier = longest[..events.partition_point(|earlier| earlier.ended < event.began)].last()?;
        let is_stale = event.observation.length_found()? < earlier.observation.length_after();
        is_stale.then(|| format!("a response is stale: {event:?} began after {earlier:?}"))
    };
    events.iter().filter_map(stale).collect()
}

#[cfg(test)]
mod tests {
    use super::QueueObservation::{Ends, Exists, Stored};
    use super::*;

    const TWICE: &str = "an offset was given twice";
    const STALE: &str = "a response is stale";

    /// A queue, the begin and the end of a request in seconds, and its response.
    type Request = (u32, u64, u64, QueueObservation);

    const CASES: &[(&str, &[Request], &[&str])] = &[
        ("one after the other", &[(0, 0, 1, Stored(0)), (0, 2, 3, Stored(1)), (0, 4, 5, Ends(2))], &[]),
        ("sends that overlap take any order", &[(0, 0, 3, Stored(1)), (0, 1, 4, Stored(0))], &[]),
        ("a read beside a send may miss it", &[(0, 0, 2, Stored(0)), (0, 1, 3, Ends(0))], &[]),
        ("an old message may be read late", &[(0, 0, 1, Stored(5)), (0, 2, 3, Exists(0))], &[]),
        ("queues do not affect each other", &[(0, 0, 1, Stored(0)), (1, 2, 3, Ends(0)), (1, 4, 5, Stored(0))], &[]),
        ("two masters give one offset", &[(0, 0, 2, Stored(7)), (0, 1, 3, Stored(7))], &[TWICE]),
        ("a new master gives an offset again", &[(0, 0, 1, Stored(7)), (0, 2, 3, Stored(7))], &[TWICE, STALE]),
        ("a later send gets a smaller offset", &[(0, 2, 3, Stored(4)), (0, 0, 1, Stored(5))], &[STALE]),
        ("an old master misses a message", &[(0, 0, 1, Stored(5)), (0, 2, 3, Ends(5))], &[STALE]),
        ("an end goes back", &[(0, 0, 1, Ends(6)), (0, 2, 3, Ends(5))], &[STALE]),
        ("a message that was read is replaced", &[(0, 0, 1, Exists(5)), (0, 2, 3, Stored(5))], &[STALE]),
        ("a slow response hides nothing", &[(0, 1, 2, Stored(5)), (0, 0, 3, Stored(1)), (0, 4, 5, Ends(3))], &[STALE]),
    ];

    #[test]
    fn checker_accepts_only_linearizable_histories() {
        for (name, requests, expected) in CASES {
            let event = |&(queue, began, ended, observation): &Request| {
                let [began, ended] = [began, ended].map(Duration::from_secs);
                TimedQueueObservation { queue, began, ended, observation }
            };
            let found = violations(&requests.iter().map(event).collect::<Vec<_>>());
            let kinds: Vec<_> = found.iter().filter_map(|violation| violation.split(':').next()).collect();
            assert_eq!(kinds, *expected, "{name}");
        }
    }
}
