//! The parts of a broker that group the types of lower folders: metadata, delivery, peers and metrics.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::lite::LiteGroupSettings;
use mq_protocol::rate_claims::ClaimTable;
use mq_protocol::topic;
use mq_protocol::unique_key::UniqueKeyGenerator;
use mq_store::BoundaryType;
use parking_lot::Mutex;

use super::role::initial_registration_role;
use super::timer_state::TimerState;
use super::topic_copy::TopicSyncOffsetFile;
use super::{DeliveryHook, Log, LogRead};
use crate::config::BrokerConfig;
use crate::delivery::delayed_retries::DelayedRetries;
use crate::delivery::lite::LiteParents;
use crate::delivery::pop::PopState;
use crate::delivery::schedule_progress::SharedDelayProgress;
use crate::delivery::send_properties::BrokerAddedProperties;
use crate::error::BrokerError;
use crate::peers::clients::{Clients, GroupTopic};
use crate::peers::connection::Connection;
use crate::peers::held_requests::HeldRequests;
use crate::peers::name_servers::NameServerState;
use crate::peers::rate_limiter::RateLimiter;
use crate::peers::rate_shares::RateShares;
use crate::peers::recent_pops::RecentPops;
use crate::peers::reminders::PendingRebalanceNotifications;
use crate::peers::selector::{FilterCache, MessageSelector};
use crate::stats::{BrokerMetricInstruments, Stats};
use crate::tables::assignment::MessageRequestModeTable;
use crate::tables::audit::AuditLog;
use crate::tables::cluster::ClusterTable;
use crate::tables::groups::{ConsumeStart, GroupTable};
use crate::tables::offsets::{OffsetTable, TooManyOffsets};
use crate::tables::outboxes::KnownOutboxTable;
use crate::tables::topics::TopicTable;
use crate::tables::users::DurableUserTable;

/// The tables that have files of their own.
pub(crate) struct MetadataTables {
    pub(crate) topics: Arc<TopicTable>,
    /// `None` on a master.
    pub(crate) copied_topics: Option<TopicSyncOffsetFile>,
    pub(crate) groups: GroupTable,
    pub(crate) offsets: OffsetTable,
    pub(crate) request_modes: MessageRequestModeTable,
    pub(crate) cluster: ClusterTable,
    pub(crate) outboxes: KnownOutboxTable,
    pub(crate) users: Arc<DurableUserTable>,
    pub(crate) audit: AuditLog,
}

impl MetadataTables {
    /// The control topic has signing keys. It is never found, even if a file or a master lists it.
    pub(crate) fn topic(&self, name: &str) -> Result<Arc<TopicConfig>, BrokerError> {
        self.topics.get(name).filter(|_| name != topic::CONTROL).ok_or_else(|| BrokerError::no_such_topic(name))
    }

    pub(crate) fn group(&self, name: &str) -> Result<Arc<SubscriptionGroupConfig>, BrokerError> {
        self.groups.get(name).ok_or_else(|| BrokerError::no_such_group(name))
    }

    /// Returns true if `name` is, or may be, a retry topic of another group than `group`. `%RETRY%a_b_c` fits the group
    /// `a_b_c`, the pops of `a_b` from topic `c`, and those of `a` from `b_c`. A deleted group counts while it has
    /// offsets. A group's own `%RETRY%group` is also another's only if that one has read it.
    pub(crate) fn is_retry_topic_of_other_group(&self, name: &str, group: &str) -> bool {
        let Some(rest) = name.strip_prefix(topic::RETRY_PREFIX) else { return false };
        if let Some((owner, _)) = rest.split_once('+') {
            return owner != group;
        }
        let is_other = |owner: &str| {
            owner != group && (self.groups.get(owner).is_some() || !self.offsets.topics_of(owner).is_empty())
        };
        let may_pop = |owner: &str, popped: &str| {
            self.offsets.get(owner, name, QueueId(0)).is_some() || (rest != group && self.topics.get(popped).is_some())
        };
        // A longer name is not validated yet, and would cost a lookup for each of its characters.
        name.len() > topic::MAX_RETRY_TOPIC_BYTES
            || is_other(rest)
            || rest.match_indices('_').any(|(at, _)| is_other(&rest[..at]) && may_pop(&rest[..at], &rest[at + 1..]))
    }

    /// `None`: the group does not exist, or does not consume lite topics.
    pub(crate) fn lite_group(&self, name: &str) -> Option<LiteGroupSettings> {
        self.groups.get(name).and_then(|group| LiteGroupSettings::from_group(&group))
    }

    /// Gives a group that already consumes the topic an offset in each queue from `first_added` on: where `consume.from`
    /// says, or else at the first message. Without one it would have no lag there, and its clients might start at the end.
    pub(crate) fn begin_added_queues(
        &self,
        log: &Log,
        group: &str,
        topic: &str,
        first_added: u32,
    ) -> Result<(), TooManyOffsets> {
        let Some(config) = self.topics.get(topic) else { return Ok(()) };
        for queue in (first_added..config.read_queue_nums).map(QueueId) {
            self.offsets.admit(group, topic, queue)?;
            if self.offsets.get(group, topic, queue).is_none() {
                self.offsets.begin(group, topic, queue, self.added_queue_start(log, group, topic, queue));
            }
        }
        Ok(())
    }

    /// A search that fails or is pending yields the first message, so that the group skips nothing.
    fn added_queue_start(&self, log: &Log, group: &str, topic: &str, queue: QueueId) -> QueueOffset {
        if let Some(ConsumeStart::Last(time) | ConsumeStart::Time(time)) = self.groups.start_of(group)
            && !topic::is_retry(topic)
            && let Ok(LogRead::Local(offset)) = log.offset_by_time(topic, queue, time, BoundaryType::Lower)
        {
            return offset;
        }
        // Offset 0 skips nothing: the first read moves it to the queue's first message.
        log.queue_bounds(topic, queue).map_or(QueueOffset::ZERO, |bounds| bounds.min)
    }
}

/// The state of pops, lite topics, timers and delay levels, which is derived from the log, and what the broker adds to
/// a message.
pub(crate) struct PopAndDelayState {
    pub(crate) pops: PopState,
    pub(crate) lite: Arc<LiteParents>,
    pub(crate) timer_state: TimerState,
    pub(crate) delivered: Arc<SharedDelayProgress>,
    pub(crate) delayed_retries: DelayedRetries,
    pub(crate) unique_keys: UniqueKeyGenerator,
    pub(crate) broker_properties: BrokerAddedProperties,
}

/// The connected clients with their held requests, and the name servers.
pub(crate) struct PeerRegistries {
    pub(crate) clients: Clients,
    pub(crate) reminders: PendingRebalanceNotifications,
    pub(crate) filters: FilterCache,
    pub(crate) held: Arc<HeldRequests>,
    pub(crate) recent_pops: RecentPops,
    /// The token bucket of each group with a rate. Housekeeping removes those of deleted groups.
    pub(crate) rate_limiters: Mutex<HashMap<String, Arc<Mutex<RateLimiter>>>>,
    pub(crate) rate_shares: Mutex<RateShares>,
    /// The claims that this broker keeps as a voter. `None` until it leads.
    pub(crate) rate_claims: Mutex<Option<ClaimTable>>,
    pub(crate) name_servers: NameServerState,
    /// Only a test sets it.
    pub(crate) delivery_hook: OnceLock<Arc<dyn DeliveryHook>>,
}

impl PeerRegistries {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self {
            clients: Clients::default(),
            reminders: PendingRebalanceNotifications::default(),
            filters: FilterCache::default(),
            held: Arc::new(HeldRequests::new(&config.pop)),
            recent_pops: RecentPops::default(),
            rate_limiters: Mutex::default(),
            rate_shares: Mutex::default(),
            rate_claims: Mutex::default(),
            name_servers: NameServerState::at(
                &config.name_servers,
                config.security.connector(),
                initial_registration_role(&config.replication),
            ),
            delivery_hook: OnceLock::new(),
        }
    }

    pub(crate) fn disconnected(&self, groups: &GroupTable, connection: &Connection) {
        self.held.forget(connection.id());
        self.notify_members(groups, &self.clients.connection_closed(connection.id()));
    }

    /// Notifies the members of the `changed` groups, unless a group's settings forbid it. Every change of the clients
    /// ends here, so it also wakes the pops that the change concerns.
    pub(crate) fn notify_members(&self, groups: &GroupTable, changed: &[String]) {
        let wanted =
            |group: &&String| groups.get(group).is_none_or(|settings| settings.notify_consumer_ids_changed_enable);
        changed.iter().filter(wanted).for_each(|group| self.clients.notify(group));
        self.wake_for_filter_changes();
    }

    /// Makes the other consumers of a group respect the filter in a pop or pull.
    pub(crate) fn register_filter(
        &self,
        from: &Connection,
        key: &GroupTopic,
        filter: &Arc<MessageSelector>,
        now: Duration,
    ) -> Result<(), BrokerError> {
        if self.clients.note_read_filter(from, key, filter, now)? {
            self.wake_for_filter_changes();
        }
        Ok(())
    }

    /// Wakes the pops of groups whose filters have changed. They may wait behind a message that nobody wants now.
    pub(crate) fn wake_for_filter_changes(&self) {
        for changed in self.clients.take_filter_changes() {
            self.held.pops.wake_all(&changed.topic, &changed.group);
        }
    }

    /// Returns a name server's warning on the last registration: another broker has the same name.
    pub(crate) fn registration_warning(&self) -> Option<String> {
        self.name_servers.registrations.warning()
    }
}

/// The counters and histograms that operators read.
pub(crate) struct Metrics {
    pub(crate) started_at: UnixMillis,
    pub(crate) stats: Arc<Stats>,
    pub(crate) instruments: Arc<BrokerMetricInstruments>,
}
