//! Converts the configuration into the options of parts that do not know it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mq_auth::AuthenticationMode;
use mq_replica::ReplicationPort;
use mq_store::timer::TimerOptions;
use mq_store::{FlushMode, StoreOptions};
use tracing::warn;
use txn_coordinator::{CheckTimingSettings, CoordinatorOptions, DelayedDeliveryPolicy};

use super::store_listener::BrokerRecordRules;
use crate::config::{BrokerConfig, BrokerRole, FlushDiskType, Host, LiveConfig, usable_memory_bytes};
use crate::delivery::timers::LiveTimerSettings;

/// Slots between the last used one and the first, so that the wheel never overwrites a used slot.
const TIMER_BLANK_SLOTS: u64 = 60;
/// The part of the memory that cold reads may fill. It lets consumers that are near each other share their reads.
const COLD_CACHE_PERCENT: u64 = 10;

/// Returns how many of the newest bytes count as being in memory (`accessMessageInMemoryMaxRatio`).
fn hot_bytes(config: &BrokerConfig) -> u64 {
    usable_memory_bytes() / 100 * u64::from(config.memory_hot_percent.min(100))
}

/// Returns the broker's address for clients.
pub(crate) fn advertised_host(config: &BrokerConfig) -> &Host {
    config.advertised_host.as_ref().unwrap_or(&config.bind_address)
}

/// Returns the `host:port` from which slaves copy the log.
pub(crate) fn address_for_slaves(config: &BrokerConfig) -> String {
    let host = config.replication.advertised_host.as_ref().unwrap_or(advertised_host(config));
    host.with_port(config.port_for_slaves())
}

pub(crate) fn replication_port(config: &BrokerConfig) -> Arc<ReplicationPort> {
    ReplicationPort::new(config.security.tls.clone(), config.security.authentication == AuthenticationMode::Enforcing)
}

/// Returns the address for message ids, which tools use to find a message. Resolves a host name.
pub(crate) fn store_host(config: &BrokerConfig) -> SocketAddr {
    let host = advertised_host(config);
    let ip = host.resolve().or_else(|error| config.advertised_ip.ok_or(error)).unwrap_or_else(|error| {
        let instead = IpAddr::V4(Ipv4Addr::LOCALHOST);
        warn!(
            %host, %error, %instead,
            "the host name in brokerIP1 cannot be resolved: clients still get the name, but message ids carry this \
             address instead, so tools on other machines cannot find messages by id"
        );
        instead
    });
    SocketAddr::new(ip, config.listen_port)
}

pub(crate) fn store_options(config: &BrokerConfig) -> StoreOptions {
    StoreOptions {
        segment_bytes: config.commit_log_segment_bytes,
        // Apache rounds up to whole entries.
        queue_file_entries: config.consume_queue_file_bytes.div_ceil(mq_store::QUEUE_ENTRY_BYTES),
        min_free_bytes: config.live.min_free_disk_bytes,
        flush: match config.flush_disk_type {
            FlushDiskType::Sync => FlushMode::Sync,
            FlushDiskType::Async => FlushMode::Async { interval: config.flush_interval },
        },
        hot_bytes: hot_bytes(config),
        cold_cache_bytes: usable_memory_bytes() / 100 * COLD_CACHE_PERCENT,
        committed: None,
        is_follower: config.replication.in_group || config.replication.role == BrokerRole::Slave,
        checksums: config.range_checksums,
        index: config.index_messages.then_some(config.index),
        rules: Arc::new(BrokerRecordRules::new(config.delay_levels.clone())),
    }
}

pub(crate) fn timer_options(config: &BrokerConfig) -> TimerOptions {
    TimerOptions {
        precision_ms: config.timer_precision.as_millis() as i64,
        log_file_bytes: config.timer_log_file_bytes,
        ..TimerOptions::default()
    }
}

pub(crate) fn timer_settings(config: &BrokerConfig, live: &LiveConfig) -> LiveTimerSettings {
    LiveTimerSettings { window: timer_window(config, live), congestion: live.timer_congestion }
}

/// Returns how long a message may wait before it is rolled: RocketMQ's window, or less if its record could be deleted
/// meanwhile.
pub(super) fn timer_window(config: &BrokerConfig, live: &LiveConfig) -> Duration {
    let max_slots = timer_options(config).slots / 2 - TIMER_BLANK_SLOTS;
    let slots = if live.timer_roll_window_slots < 2 { max_slots } else { live.timer_roll_window_slots.min(max_slots) };
    let window = config.timer_precision * u32::try_from(slots).expect("a wheel's slots are few");
    window.min(live.file_reserved_time * 2 / 3).max(config.timer_precision)
}

pub(crate) fn transaction_options(
    config: &BrokerConfig,
    store_host: SocketAddr,
    placement: Arc<dyn DelayedDeliveryPolicy>,
) -> CoordinatorOptions {
    let mut options = CoordinatorOptions::new(config.broker_name.as_str(), store_host);
    let CheckTimingSettings { timeout, check_interval, check_max, retention } = transaction_schedule(&config.live);
    options.rules =
        txn_coordinator::CheckSettingsAndLimits { timeout, check_interval, check_max, retention, ..options.rules };
    // A segment must have room for all messages of a transaction and their headers.
    options.max_set_bytes =
        options.max_set_bytes.min(usize::try_from(config.commit_log_segment_bytes / 2).unwrap_or(0));
    options.placement = placement;
    options
}

pub(crate) fn transaction_schedule(live: &LiveConfig) -> CheckTimingSettings {
    CheckTimingSettings {
        timeout: live.transaction_timeout,
        check_interval: live.transaction_check_interval,
        check_max: live.transaction_check_max,
        retention: live.file_reserved_time,
    }
}
