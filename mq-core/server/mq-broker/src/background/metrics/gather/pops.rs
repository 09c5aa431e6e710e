//! Metrics of pops: the journal's records, and how far the broker has read them.

use mq_store::Clock;

use super::{gauge, gauge_family, label};
use crate::background::metrics::{Labels, MetricFamily, MetricKind};
use crate::delivery::pop::PopState;

pub(super) fn pops(pops: &PopState, clock: &dyn Clock) -> Vec<MetricFamily> {
    let stats = pops.stats(clock.now());
    let mut behind = gauge_family(
        "rocketmq_pop_revive_lag_milliseconds",
        "Records of pops that are not read (a number of records; the name is Apache's)",
    );
    let mut late =
        gauge_family("rocketmq_pop_revive_latency_milliseconds", "How long the next record of a pop waits to be read");
    for queue in &stats.queues {
        let labels = || vec![label("queue_id", queue.queue_id)];
        behind.push(labels(), queue.unread);
        late.push(labels(), queue.late.as_millis() as u64);
    }
    let counter = |name, help| MetricFamily::new(MetricKind::Counter, name, help);
    let mut written = counter("rocketmq_pop_revive_in_message", "Records of pops that were written");
    let mut read = counter("rocketmq_pop_revive_out_message", "Records of pops that were read");
    let mut again = counter(
        "rocketmq_pop_revive_retry_messages",
        "Messages that were delivered again because they were not \
            acknowledged",
    );
    for ((topic, group), counts) in stats.counters {
        let labels_with = |more: &[(&'static str, &str)]| -> Labels {
            let more = more.iter().map(|(name, value)| label(name, value));
            [label("consumer_group", &group), label("topic", &topic)].into_iter().chain(more).collect()
        };
        for (kind, count) in [("CK", counts.checkpoints_written), ("ACK", counts.acks_written)] {
            written.push(labels_with(&[("revive_message_type", kind), ("put_status", "PUT_OK")]), count);
        }
        for (queue, [checkpoints, acks]) in counts.read {
            let queue = queue.to_string();
            for (kind, count) in [("CK", checkpoints), ("ACK", acks)] {
                read.push(labels_with(&[("revive_message_type", kind), ("queue_id", &queue)]), count);
            }
        }
        again.push(labels_with(&[("put_status", "PUT_OK")]), counts.revived);
    }
    vec![
        behind,
        late,
        gauge("rocketmq_pop_offset_buffer_size", "Queues whose last pops are not read back yet", stats.cursors),
        gauge("rocketmq_pop_checkpoint_buffer_size", "Pops that are not fully acknowledged", stats.checkpoints),
        written,
        read,
        again,
    ]
}
