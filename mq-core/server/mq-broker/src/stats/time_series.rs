//! Keeps the last hour of rates and lag for the broker, each topic and each group. `background/time_series.rs` measures them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use mq_protocol::body::{
    TIME_SERIES_SPAN_MS, TIME_SERIES_STEP_MS, TimeSeriesKind, TimeSeriesSample, TimeSeriesSubject,
};
use mq_protocol::ids::UnixMillis;

const MAX_SAMPLES: usize = (TIME_SERIES_SPAN_MS / TIME_SERIES_STEP_MS) as usize;
/// Limit of the topics and groups with a time series. Each takes 2 KiB. One without traffic and lag for an hour takes nothing.
const MAX_SERIES: usize = 20_000;

/// The messages since the previous sample, and the present lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Activity {
    pub(crate) arrived: u32,
    pub(crate) delivered: u32,
    pub(crate) lag: u64,
}

/// A subject that is missing was idle.
pub(crate) type Activities = HashMap<TimeSeriesSubject, Activity>;

#[derive(Default)]
pub(crate) struct TimeSeriesTable {
    /// The time of each sample and the time that it covers, oldest first.
    steps: VecDeque<(i64, Duration)>,
    /// The last value of a series belongs to the last step.
    series: HashMap<TimeSeriesSubject, VecDeque<Activity>>,
    /// The number of steps since [`MAX_SERIES`] last kept a subject out. In these, a missing value means zero.
    complete_steps: usize,
}

impl TimeSeriesTable {
    pub(crate) fn record(&mut self, at: i64, elapsed: Duration, mut activities: Activities) {
        push(&mut self.steps, (at, elapsed));
        self.series.retain(|subject, values| {
            push(values, activities.remove(subject).unwrap_or_default());
            values.iter().any(|value| *value != Activity::default())
        });
        self.complete_steps += 1;
        for (subject, activity) in activities.into_iter().filter(|(_, activity)| *activity != Activity::default()) {
            if self.series.len() < MAX_SERIES || subject.kind == TimeSeriesKind::Broker {
                self.series.insert(subject, VecDeque::from([activity]));
            } else {
                self.complete_steps = 0;
            }
        }
    }

    /// Returns the samples of the hour before `now`, oldest first. It leaves out those that are unknown.
    pub(crate) fn samples(&self, subject: &TimeSeriesSubject, now: UnixMillis) -> Vec<TimeSeriesSample> {
        let recorded = self.series.get(subject).into_iter().flat_map(|values| values.iter().rev().copied());
        let known = self.series.get(subject).map_or(0, VecDeque::len).max(self.complete_steps);
        let newest_first = recorded.chain(std::iter::repeat(Activity::default())).take(known);
        // After the clock was set back, two steps may have the same time. The newer one counts.
        let mut samples = BTreeMap::new();
        for (&(at, elapsed), activity) in self.steps.iter().rev().zip(newest_first) {
            if (0..TIME_SERIES_SPAN_MS).contains(&now.0.saturating_sub(at)) {
                let seconds = elapsed.as_secs_f64().max(1.0);
                samples.entry(at).or_insert(TimeSeriesSample {
                    at,
                    in_per_second: f64::from(activity.arrived) / seconds,
                    out_per_second: f64::from(activity.delivered) / seconds,
                    lag: activity.lag,
                });
            }
        }
        samples.into_values().collect()
    }

    pub(super) fn forget(&mut self, subject: &TimeSeriesSubject) {
        self.series.remove(subject);
    }
}

fn push<T>(values: &mut VecDeque<T>, value: T) {
    if values.len() == MAX_SAMPLES {
        values.pop_front();
    }
    values.push_back(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(time_series: &mut TimeSeriesTable, step: i64, lagging: impl IntoIterator<Item = TimeSeriesSubject>) {
        let activities = lagging.into_iter().map(|subject| (subject, Activity { lag: 1, ..Activity::default() }));
        time_series.record(step * TIME_SERIES_STEP_MS, Duration::from_secs(30), activities.collect());
    }

    fn lags(time_series: &TimeSeriesTable, subject: &TimeSeriesSubject, step: i64) -> Vec<u64> {
        time_series.samples(subject, UnixMillis(step * TIME_SERIES_STEP_MS)).iter().map(|sample| sample.lag).collect()
    }

    #[test]
    fn subject_has_zeros_before_and_after_its_activity() {
        let mut time_series = TimeSeriesTable::default();
        let topic = TimeSeriesSubject::topic("t");
        record(&mut time_series, 1, []);
        record(&mut time_series, 2, [topic.clone()]);
        record(&mut time_series, 3, [TimeSeriesSubject::group("t")]);
        assert_eq!(lags(&time_series, &topic, 3), [0, 1, 0]);
    }

    #[test]
    fn subject_takes_no_memory_after_an_idle_hour() {
        let mut time_series = TimeSeriesTable::default();
        let topic = TimeSeriesSubject::topic("t");
        record(&mut time_series, 0, [topic.clone()]);
        (1..=120).for_each(|step| record(&mut time_series, step, []));
        assert!(time_series.series.is_empty());
        assert_eq!(lags(&time_series, &topic, 120), [0; 120]);
    }

    #[test]
    fn subject_beyond_the_limit_has_no_samples_instead_of_zeros() {
        let mut time_series = TimeSeriesTable::default();
        let late = TimeSeriesSubject::group("late");
        record(&mut time_series, 1, (0..MAX_SERIES).map(|number| TimeSeriesSubject::topic(&number.to_string())));
        record(&mut time_series, 2, [late.clone()]);
        assert!(lags(&time_series, &late, 2).is_empty());
        assert_eq!(lags(&time_series, &TimeSeriesSubject::topic("0"), 2), [1, 0]);
    }

    #[test]
    fn newer_sample_counts_when_the_clock_was_set_back() {
        let mut time_series = TimeSeriesTable::default();
        record(&mut time_series, 1, []);
        record(&mut time_series, 2, []);
        record(&mut time_series, 1, [TimeSeriesSubject::broker()]);
        assert_eq!(lags(&time_series, &TimeSeriesSubject::broker(), 1), [1]);
    }
}
