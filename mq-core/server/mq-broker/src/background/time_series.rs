//! Measures the rates and the lag of the broker, its topics and its groups for `stats/time_series.rs`.

use std::sync::Arc;
use std::time::Duration;

use mq_process::spawn_blocking;
use mq_protocol::body::{TIME_SERIES_STEP_MS, TimeSeriesSubject};
use mq_protocol::ids::UnixMillis;
use mq_protocol::pop::normal_topic;
use mq_protocol::topic::is_system_group;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::broker::Broker;
use crate::stats::Activities;

/// How often the task looks whether the broker's clock has reached the next step.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let mut last_step = step_of(broker.metrics.started_at);
    let mut last_uptime = broker.clock.uptime();
    while stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
        let step = step_of(broker.clock.now());
        if step == last_step {
            continue;
        }
        let uptime = broker.clock.uptime();
        let elapsed = uptime.saturating_sub(last_uptime);
        last_step = step;
        last_uptime = uptime;
        let broker = broker.clone();
        // This visits every queue of every group, and the lag in lite topics may need the disk.
        let recording = spawn_blocking(move || {
            let activities = measure(&broker);
            broker.metrics.stats.time_series.lock().record(step, elapsed, activities);
        });
        if recording.await.is_err() {
            return;
        }
    }
}

fn step_of(time: UnixMillis) -> i64 {
    time.0 - time.0.rem_euclid(TIME_SERIES_STEP_MS)
}

fn measure(broker: &Broker) -> Activities {
    let mut activities = broker.metrics.stats.take_activities();
    for group in broker.metadata.groups.names() {
        let lag_in =
            |topic: &str| broker.read_queues(topic).map(|id| broker.backlog(&group, topic, id).lag()).sum::<u64>();
        let topics = broker.topics_of(&group).into_iter();
        let mut lags: Vec<(u64, String)> = topics.map(|topic| (lag_in(&topic), topic)).collect();
        lags.extend(broker.lite_backlog(&group).map(|(parent, backlog)| (backlog.lag, parent)));
        for (lag, topic) in lags {
            let arrived = activities.get(&TimeSeriesSubject::topic(&topic)).map_or(0, |activity| activity.arrived);
            let of_group = activities.entry(TimeSeriesSubject::group(&group)).or_default();
            of_group.arrived = of_group.arrived.saturating_add(arrived);
            of_group.lag += lag;
            if !is_system_group(&group) {
                activities.entry(TimeSeriesSubject::topic(normal_topic(&topic, &group))).or_default().lag += lag;
                activities.entry(TimeSeriesSubject::broker()).or_default().lag += lag;
            }
        }
    }
    activities
}
