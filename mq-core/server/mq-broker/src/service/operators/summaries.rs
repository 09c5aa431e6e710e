//! Lists for operators: topics, groups, their time series and the audit. They visit whole tables or read the disk, so they run
//! on the blocking pool.

use mq_protocol::body::{
    AuditLine, GroupSummary, TimeSeriesKind, TimeSeriesSample, TimeSeriesSubject, TopicListQuery, TopicSummaries,
};
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic;

use crate::background::unread;
use crate::broker::{Broker, StoreOrder, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::access::list_filter;
use crate::service::completion::ready;
use crate::service::{Operation, PendingResult, Service};

/// Limit of the audit lines in one response.
const MAX_AUDIT_LINES: usize = 100;

impl Service {
    /// Returns a page of topics with their sizes and rates.
    pub fn topic_summaries(&self, from: &Connection, query: TopicListQuery) -> PendingResult<'_, TopicSummaries> {
        let caller = from.clone();
        self.run_blocking(from, Operation::List, move |broker| {
            let config = &broker.settings.config;
            let is_listed = list_filter(broker, &caller);
            let mut page = broker.metadata.topics.scan(|topics| {
                let listed = topics.filter(|topic| is_listed(Target::Topic(&topic.topic_name)));
                query.page(listed, &config.cluster_name, &config.broker_name)
            });
            let now = broker.clock.now();
            for row in &mut page.rows {
                let bounds = (0..row.queues).map(|queue| broker.log.known_bounds(&row.name, QueueId(queue)));
                row.messages = Some(bounds.map(|bounds| bounds.max.0.saturating_sub(bounds.min.0)).sum());
                row.rate = Some(broker.metrics.stats.topic_put_tps(&row.name, now));
            }
            ready(page)
        })
    }

    /// Returns all groups with their lag. It reads at most one record of the log for each.
    pub fn group_summaries(&self, from: &Connection) -> PendingResult<'_, Vec<GroupSummary>> {
        let caller = from.clone();
        self.run_blocking(from, Operation::List, move |broker| {
            let is_listed = list_filter(broker, &caller);
            let expiring_until = unread::expiring_until(broker).unwrap_or_default();
            let names = broker.metadata.groups.names();
            let listed = names.iter().filter(|name| is_listed(Target::Group(name)));
            let groups: Vec<GroupSummary> = listed.map(|name| group(broker, name, expiring_until)).collect();
            ready(groups)
        })
    }

    /// Returns the last hour of rates and lag. The caller needs the right to describe the subject.
    pub fn time_series(
        &self,
        from: &Connection,
        subject: TimeSeriesSubject,
    ) -> PendingResult<'_, Vec<TimeSeriesSample>> {
        let admission = match subject.kind {
            TimeSeriesKind::Broker => self.begin(from, Operation::DescribeCluster, [Target::Cluster]),
            TimeSeriesKind::Topic => self.begin(from, Operation::DescribeTopic, [Target::Topic(&subject.name)]),
            TimeSeriesKind::Group => self.begin(from, Operation::DescribeGroup, [Target::Group(&subject.name)]),
        };
        admission.run_blocking(move |broker| {
            let subject = match subject.kind {
                TimeSeriesKind::Broker => TimeSeriesSubject::broker(),
                TimeSeriesKind::Topic => broker.metadata.topic(&subject.name).map(|_| subject)?,
                TimeSeriesKind::Group => broker.metadata.group(&subject.name).map(|_| subject)?,
            };
            let samples = broker.metrics.stats.time_series.lock().samples(&subject, broker.clock.now());
            ready(samples)
        })
    }

    /// Returns the newest lines of the audit, the newest first.
    pub fn audit(&self, from: &Connection) -> PendingResult<'_, Vec<AuditLine>> {
        let may_read_users = self.broker.allows(from, Operation::ReadUsers.requirement(), Target::Cluster);
        self.run_blocking(from, Operation::DescribeCluster, move |broker| {
            let unreadable =
                |error| BrokerError::new(ErrorKind::Internal, format!("checkback/audit.jsonl cannot be read: {error}"));
            let lines = broker.metadata.audit.tail().map_err(unreadable)?;
            let newest = lines.iter().rev().filter_map(|line| serde_json::from_str::<AuditLine>(line).ok());
            let redact = |line: AuditLine| if may_read_users { line } else { AuditLine { change: None, ..line } };
            ready(newest.take(MAX_AUDIT_LINES).map(redact).collect::<Vec<AuditLine>>())
        })
    }
}

fn group(broker: &Broker, name: &str, expiring_until: LogOffset) -> GroupSummary {
    let members = broker.peers.clients.consumer(name, |group| group.client_ids().len()).unwrap_or(0);
    let mut summary = GroupSummary { name: name.to_owned(), members: Some(members as u32), ..GroupSummary::default() };
    if let Some(config) = broker.metadata.groups.get(name) {
        let throttle = GroupThrottle::from_group(&config, broker.clock.now());
        summary.is_throttled = throttle.is_active();
        summary.is_paused = throttle.pause.is_some();
        summary.is_disabled = !config.consume_enable;
        summary.keeps_unfinished = broker.keeps_unfinished(name);
    }
    let topics = broker.topics_of(name).into_iter();
    let lite = broker.lite_backlog(name).map(|(_, backlog)| backlog).unwrap_or_default();
    summary.lag = lite.lag;
    summary.in_flight = lite.in_flight;
    let oldest =
        topics.filter_map(|topic| add_topic(broker, &topic, &mut summary)).chain(lite.oldest.map(StoreOrder::At)).min();
    // A damaged record leaves its group without this value, and must not hide the other groups.
    summary.waiting_since = oldest.and_then(|oldest| oldest.known_time(&broker.log)).map(|time| time.0);
    summary.held = broker.log.holders.load().held_by(name).to_vec();
    let dead_letters = broker.count_dead_letters(name);
    summary.dead_letters = dead_letters.stored;
    summary.open_dead_letters = dead_letters.open;
    for unread in unread::expiring_in_group(broker, name, expiring_until).unwrap_or_default() {
        if unread.topic == topic::dead_letter_topic(name) {
            summary.expiring_dead_letters += unread.count;
        } else {
            summary.expiring += unread.count;
        }
    }
    summary
}

/// Adds the group's statistics in one topic. Returns the oldest message that it has not consumed.
fn add_topic(broker: &Broker, topic: &str, summary: &mut GroupSummary) -> Option<StoreOrder> {
    let config = broker.metadata.topics.get(topic)?;
    summary.rate += broker.metrics.stats.group_get_tps(&summary.name, topic, broker.clock.now());
    let mut oldest = None;
    for queue in (0..config.read_queue_nums).map(QueueId) {
        let backlog = broker.backlog(&summary.name, topic, queue);
        let delivered = broker.delivered_offset(&summary.name, topic, queue, backlog.next).min(backlog.end);
        summary.lag += backlog.lag();
        summary.in_flight += delivered.0.saturating_sub(backlog.next.0) + backlog.popped;
        if let Some(next) = backlog.oldest {
            oldest = oldest.into_iter().chain(StoreOrder::of(&broker.log, topic, queue, next)).min();
        }
    }
    oldest
}
