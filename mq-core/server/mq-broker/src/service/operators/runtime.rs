//! Run-time statistics: a table under Apache's names, and single statistics by name. All values of the table are
//! strings.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::body::{BrokerStatsData, KvTable, ReplicationStatus};
use mq_protocol::command::OUR_VERSION;
use mq_protocol::header::ViewBrokerStats;
use mq_protocol::ids::LogOffset;
use mq_protocol::topic;
use mq_store::{Clock, ReadError, Store};

use crate::background::disk_space::DiskSpace;
use crate::background::retention;
use crate::broker::{Broker, Metrics, PopAndDelayState, ReplicationState};
use crate::config::delay_levels::queue_of;
use crate::config::{BrokerConfig, BrokerRole};
use crate::delivery::schedule_progress;
use crate::delivery::timers::{self, TimerLag};
use crate::error::{BrokerError, ErrorKind};
use crate::limits::{MAX_BLOCKING_PER_CONNECTION, MAX_HELD_PULLS, MAX_WAITING_REQUESTS};
use crate::peers::connection::Connection;
use crate::service::assignment::mixed_group_warning;
use crate::service::completion::ready;
use crate::service::{Operation, PendingResult, Service};
use crate::stats::{MessageTotalsSnapshot, Stats};

/// The version of RocketMQ that [`OUR_VERSION`] stands for, and Checkback's.
const VERSION: &str = concat!("V5_3_3-checkback-", env!("CARGO_PKG_VERSION"));

type RuntimeInfo = BTreeMap<String, String>;

impl Service {
    pub fn runtime_info(&self, from: &Connection) -> PendingResult<'_, KvTable> {
        self.run_blocking(from, Operation::DescribeBroker, |broker| ready(KvTable { table: table(broker)? }))
    }

    /// Returns the slaves of a master, or a slave's connection.
    pub fn replication_status(&self, from: &Connection) -> PendingResult<'_, ReplicationStatus> {
        self.run(from, Operation::DescribeBroker, |broker| ready(broker.replication.role.status(&broker.log.store)))
    }

    pub fn named_stats(&self, from: &Connection, header: &ViewBrokerStats) -> PendingResult<'_, BrokerStatsData> {
        let ViewBrokerStats { stats_name, stats_key } = header;
        self.run(from, Operation::DescribeCluster, |broker| {
            let unknown =
                || BrokerError::new(ErrorKind::Internal, format!("The stats <{stats_name}> <{stats_key}> not exist"));
            ready(broker.metrics.stats.named(stats_name, stats_key, broker.clock.now()).ok_or_else(unknown)?)
        })
    }
}

fn table(broker: &Broker) -> Result<RuntimeInfo, BrokerError> {
    let mut table = RuntimeInfo::new();
    identity(&broker.replication, &broker.metrics, &*broker.clock, &mut table);
    counts(&broker.metrics.stats, &*broker.clock, &mut table);
    queues(&mut table);
    log(&broker.log.store, &mut table)?;
    space(&broker.settings.config, &mut table);
    delays(&broker.settings.config, &broker.log.store, &mut table);
    timer(&broker.log.store, &broker.delivery, &broker.metrics.stats, &*broker.clock, &mut table)?;
    extensions(broker, &mut table);
    Ok(table)
}

fn put(table: &mut RuntimeInfo, key: &str, value: impl ToString) {
    table.insert(key.to_owned(), value.to_string());
}

/// Prints a number as Java prints a double.
fn double(value: f64) -> String {
    format!("{value:?}")
}

fn identity(replication: &ReplicationState, metrics: &Metrics, clock: &dyn Clock, table: &mut RuntimeInfo) {
    put(table, "brokerActive", !replication.is_slave());
    put(table, "brokerVersion", OUR_VERSION);
    put(table, "brokerVersionDesc", VERSION);
    put(table, "bootTimestamp", metrics.started_at);
    put(table, "runtime", run_time(clock.now().since(metrics.started_at)));
    put(table, "startAcceptSendRequestTimeStamp", 0);
}

fn run_time(time: Duration) -> String {
    let seconds = time.as_secs();
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    format!("[ {days} days, {hours} hours, {minutes} minutes, {} seconds ]", seconds % 60)
}

fn counts(stats: &Stats, clock: &dyn Clock, table: &mut RuntimeInfo) {
    let now = clock.now();
    let today = stats.today(now);
    for (when, amounts) in
        [("YesterdayMorning", today.yesterday_morning), ("TodayMorning", today.this_morning), ("TodayNow", today.now)]
    {
        put(table, &format!("msgPutTotal{when}"), amounts.put_messages);
        put(table, &format!("msgGetTotal{when}"), amounts.got_messages);
    }
    let rates = |amount: fn(&MessageTotalsSnapshot) -> u64| stats.rates(now, amount).map(double).join(" ");
    put(table, "putTps", rates(|amounts| amounts.put_messages));
    put(table, "getTransferredTps", rates(|amounts| amounts.got_messages));
    // Version 4.9 has this spelling.
    put(table, "getTransferedTps", rates(|amounts| amounts.got_messages));
    put(table, "getFoundTps", rates(|amounts| amounts.found));
    put(table, "getMissTps", rates(|amounts| amounts.missed));
    put(table, "getTotalTps", rates(|amounts| amounts.found + amounts.missed));
    let MessageTotalsSnapshot { put_messages, put_bytes, .. } = today.now;
    let average = if put_messages == 0 { 0.0 } else { put_bytes as f64 / put_messages as f64 };
    put(table, "putMessageTimesTotal", put_messages);
    put(table, "putMessageSizeTotal", put_bytes);
    put(table, "putMessageAverageSize", double(average));
    // These times are not measured, but rocketmq-exporter drops the whole table if a key is missing. Apache's broker
    // also reports "null" until it has a distribution.
    put(table, "putMessageDistributeTime", "null");
    put(table, "putMessageEntireTimeMax", -1);
    put(table, "getMessageEntireTimeMax", -1);
}

/// Adds the statistics of request queues. There are no thread pools: a connection's requests wait on that connection,
/// up to these limits.
fn queues(table: &mut RuntimeInfo) {
    for (pool, capacity) in [
        ("sendThreadPoolQueue", MAX_WAITING_REQUESTS),
        ("pullThreadPoolQueue", MAX_HELD_PULLS),
        ("litePullThreadPoolQueue", MAX_HELD_PULLS),
        ("queryThreadPoolQueue", MAX_BLOCKING_PER_CONNECTION),
        ("ackThreadPoolQueue", MAX_WAITING_REQUESTS),
    ] {
        put(table, &format!("{pool}Size"), 0);
        put(table, &format!("{pool}HeadWaitTimeMills"), 0);
        put(table, &format!("{pool}Capacity"), capacity);
    }
    put(table, "EndTransactionQueueSize", 0);
    put(table, "EndTransactionThreadPoolQueueCapacity", MAX_WAITING_REQUESTS);
}

fn log(store: &Store, table: &mut RuntimeInfo) -> Result<(), ReadError> {
    let min = store.min_local();
    let end = store.end();
    let first = store.scan(min).next().transpose()?;
    put(table, "commitLogMinOffset", min);
    put(table, "commitLogMaxOffset", end);
    put(table, "earliestMessageTimeStamp", first.map_or(-1, |first| first.store_timestamp.0));
    put(table, "dispatchBehindBytes", behind(end, store.visible()));
    put(table, "remainHowManyDataToFlush", human_bytes(behind(end, store.durable())));
    put(table, "pageCacheLockTimeMills", 0);
    put(table, "dispatchMaxBuffer", 0);
    // Apache's value without a pool of write buffers. With 0, monitoring would report an exhausted pool.
    put(table, "remainTransientStoreBufferNumbs", i32::MAX);
    Ok(())
}

fn behind(end: LogOffset, mark: LogOffset) -> u64 {
    end.0.saturating_sub(mark.0)
}

fn space(config: &BrokerConfig, table: &mut RuntimeInfo) {
    let root = &config.store_root;
    let space = DiskSpace::read(root);
    // Apache's value if the directory cannot be read.
    let ratio = double(space.as_ref().map_or(-1.0, |space| (space.used_ratio() * 100.0).round() / 100.0));
    put(table, &format!("commitLogDiskRatio_{}", root.join("commitlog").display()), &ratio);
    put(table, "commitLogDiskRatio", &ratio);
    put(table, "consumeQueueDiskRatio", &ratio);
    // Exporters need this key also if the directory cannot be read.
    let [total, free] = space.map_or([0, 0], |space| [space.total_bytes, space.free_bytes]).map(human_bytes);
    put(table, "commitLogDirCapacity", format!("Total : {total}, Free : {free}."));
}

/// Adds `delivered,stored` of each used delay level.
fn delays(config: &BrokerConfig, store: &Store, table: &mut RuntimeInfo) {
    for (level, delivered) in schedule_progress::saved(&config.config_directory()).0.offset_table {
        let stored = store.queue_bounds(topic::SCHEDULE, queue_of(level)).max;
        if stored.0 > 0 {
            put(table, &format!("scheduleMessageOffset_{level}"), format!("{delivered},{stored}"));
        }
    }
}

fn timer(
    store: &Store,
    delivery: &PopAndDelayState,
    stats: &Stats,
    clock: &dyn Clock,
    table: &mut RuntimeInfo,
) -> Result<(), BrokerError> {
    let (behind, waiting) = match delivery.timers() {
        Ok(timers) => (timers.behind(clock.now()), timers.pending(clock.now())?.values().sum()),
        Err(_) => (TimerLag::default(), 0),
    };
    let stored = store.queue_bounds(topic::TIMER, timers::QUEUE).max;
    put(table, "timerReadBehind", behind.late.as_secs());
    put(table, "timerOffsetBehind", stored.0.saturating_sub(behind.linked.0));
    put(table, "timerCongestNum", waiting);
    let now = clock.now();
    let [linked, ..] = stats.rates(now, |amounts| amounts.timers_linked);
    let [fired, ..] = stats.rates(now, |amounts| amounts.timers_fired);
    put(table, "timerEnqueueTps", double(linked));
    put(table, "timerDequeueTps", double(fired));
    Ok(())
}

/// Adds statistics that Apache's broker does not have.
fn extensions(broker: &Broker, table: &mut RuntimeInfo) {
    let transactions = broker.transactions.stats();
    put(table, "pendingHalfMessages", transactions.pending_half_messages);
    put(table, "parkedHalfMessages", transactions.waiting_copies);
    let in_group = if broker.replication.is_slave() { BrokerRole::Slave } else { BrokerRole::SyncMaster };
    put(
        table,
        "brokerRole",
        broker.replication.role.replica().map_or(broker.settings.config.replication.role, |_| in_group).name(),
    );
    put(table, "authenticationMode", broker.authentication_mode());
    put(table, "commitLogDurableOffset", broker.log.store.durable());
    put(table, "commitLogCommittedOffset", broker.log.store.high_watermark());
    put(table, "popInFlightMessages", broker.popped_in_total());
    put(table, "hasCarriedMessages", !broker.log.carried.is_empty());
    put(table, "fileReservedTime", broker.settings.live().file_reserved_time.as_secs() / 3600);
    if broker.log.archive.is_some() {
        put(table, "tieredStoreLocalReservedTime", broker.settings.config.tier.local_retention.as_secs());
    }
    for (key, value) in broker.settings.until_restart() {
        put(table, &format!("settingUntilRestart_{key}"), value);
    }
    put(table, "maxFilesPerCleaning", retention::MAX_REMOVED_FILES);
    if let Ok(usage) = broker.log.store.disk_usage() {
        let has_room = usage.has_room(broker.log.store.segment_bytes(), broker.settings.live().min_free_disk_bytes);
        put(table, "diskFull", !has_room || broker.log.holders.load().shortage.is_some());
    }
    if let (false, Err(rejection)) = (broker.replication.is_slave(), broker.replication.check_replicas()) {
        put(table, "replicationWarning", rejection.message);
    }
    if let Err(reason) = broker.readiness() {
        put(table, "notReady", reason);
    }
    if let Some(warning) = broker.peers.registration_warning() {
        put(table, "registrationWarning", warning);
    }
    let clients = &broker.peers.clients;
    let mixed = clients.groups_with_pull_and_pop_members();
    if let Some(warning) = mixed.iter().find_map(|group| mixed_group_warning(&broker.metadata, clients, group)) {
        put(table, "mixedGroupWarning", warning);
    }
}

/// Prints bytes in Apache's spelling, like `227.2 GiB`.
fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_have_apache_format() {
        assert_eq!(run_time(Duration::from_secs(212)), "[ 0 days, 0 hours, 3 minutes, 32 seconds ]");
        assert_eq!(run_time(Duration::from_secs(2 * 86_400 + 5 * 3600)), "[ 2 days, 5 hours, 0 minutes, 0 seconds ]");
        for (bytes, text) in [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (270_582_939_648, "252.0 GiB")] {
            assert_eq!(human_bytes(bytes), text);
        }
        assert_eq!((double(0.0), double(0.25)), ("0.0".into(), "0.25".into()));
    }
}
