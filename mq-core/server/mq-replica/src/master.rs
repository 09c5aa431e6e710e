//! The master's side: it accepts slaves, and moves the store's committed mark as `in_sync` decides.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use mq_net::Listener;
use mq_protocol::body::{ReplicationStatus, SlaveStatus};
use mq_protocol::ids::LogOffset;
use mq_store::{Clock, Store};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use crate::in_sync::{InSyncTracker, ReplicaAckPolicy};
use crate::offset_file::OffsetCheckpointFile;
use crate::port::ReplicationPort;
use crate::rate::RateMeter;
use crate::slave_marker::SlaveMarkerFile;
use crate::{durable, sender};

/// Limit of connections from slaves. Further ones wait.
const MAX_SLAVES: usize = 16;
/// How often the slaves' lag is looked at, and the committed mark is saved.
const TICK: Duration = Duration::from_millis(100);

pub struct ReplicationMaster {
    pub(crate) store: Store,
    port: Arc<ReplicationPort>,
    pub(crate) durable: watch::Receiver<LogOffset>,
    rules: ReplicaAckPolicy,
    clock: Arc<dyn Clock>,
    file: Option<OffsetCheckpointFile>,
    pub(crate) slave_marker: SlaveMarkerFile,
    in_sync: Mutex<InSyncTracker>,
    /// How far and how fast the log was sent to each slave.
    sent: Mutex<HashMap<SocketAddr, (LogOffset, RateMeter)>>,
    // Copies of what `in_sync` knows, because each send asks for them.
    replicas: AtomicUsize,
    fully_copied: AtomicU64,
}

impl ReplicationMaster {
    /// If the master waits for slaves, its store must have been opened with [`mq_store::StoreOptions::committed`].
    /// `file` keeps that mark for the next start.
    pub fn new(
        store: Store,
        port: Arc<ReplicationPort>,
        rules: ReplicaAckPolicy,
        file: Option<OffsetCheckpointFile>,
        slave_marker: SlaveMarkerFile,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            durable: durable::watch(&store),
            in_sync: Mutex::new(InSyncTracker::new(rules, store.high_watermark(), slave_marker.exists())),
            sent: Mutex::default(),
            replicas: AtomicUsize::new(1),
            fully_copied: AtomicU64::new(store.high_watermark().0),
            store,
            port,
            rules,
            clock,
            file,
            slave_marker,
        })
    }

    /// Serves slaves and commits, until it is dropped.
    pub async fn run(self: &Arc<Self>, listener: Option<Listener>) {
        let accepting = async {
            let Some(listener) = listener else { return };
            let master = self.clone();
            self.port.run(&listener, MAX_SLAVES, move |stream, peer| sender::serve(master.clone(), stream, peer)).await;
        };
        tokio::join!(accepting, self.commit());
    }

    #[must_use]
    pub fn port(&self) -> &ReplicationPort {
        &self.port
    }

    /// Decides when no slave gives a reason to: the master may be alone, or its slaves may be silent.
    async fn commit(&self) {
        if !self.rules.waits {
            return;
        }
        let mut durable = self.durable.clone();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut saved = None;
        loop {
            tokio::select! {
                _ = durable.changed(), if self.replicas() == 1 => {}
                _ = tick.tick() => {
                    let high_watermark = self.store.high_watermark();
                    if let Some(file) = &self.file
                        && saved.replace(high_watermark) != Some(high_watermark)
                    {
                        file.write(high_watermark);
                    }
                }
            }
            self.decide(|_| ());
        }
    }

    /// Applies `update` to `in_sync`, and carries out its decision.
    pub(crate) fn decide(&self, update: impl FnOnce(&mut InSyncTracker)) {
        let mut in_sync = self.in_sync.lock();
        let before = in_sync.committed();
        update(&mut in_sync);
        let durable = self.store.durable();
        in_sync.decide(durable, self.clock.uptime());
        let replicas = in_sync.replicas();
        match self.replicas.swap(replicas, Ordering::Relaxed) {
            former if former > replicas => {
                warn!(replicas, "a slave is no longer in sync, so new messages have fewer copies")
            }
            former if former < replicas => info!(replicas, "a slave is in sync"),
            _ => {}
        }
        // This comes first, because the responses that the commit releases depend on it.
        self.fully_copied.store(in_sync.fully_copied().0, Ordering::Release);
        let committed = in_sync.committed();
        if self.rules.waits && committed != before {
            assert!((before..=durable).contains(&committed), "the mark {committed} lies within {before}..={durable}");
            assert!(replicas >= self.rules.min_replicas, "a commit needs minInSyncReplicas, and has {replicas}");
            self.store.set_committed(committed);
        }
    }

    pub(crate) fn note_sent(&self, slave: SocketAddr, at: LogOffset, bytes: usize) {
        let mut sent = self.sent.lock();
        let (end, rate) = sent.entry(slave).or_default();
        *end = at.plus(bytes as u64).max(*end);
        rate.add(bytes, self.clock.uptime());
    }

    pub(crate) fn sent_to(&self, slave: SocketAddr) -> LogOffset {
        self.sent.lock().get(&slave).map_or(LogOffset::ZERO, |(end, _)| *end)
    }

    pub(crate) fn forget(&self, slave: SocketAddr) {
        self.decide(|in_sync| in_sync.ended(slave));
        self.sent.lock().remove(&slave);
    }

    #[must_use]
    pub fn rules(&self) -> &ReplicaAckPolicy {
        &self.rules
    }

    /// Counts the master and the slaves that are in sync.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.replicas.load(Ordering::Relaxed)
    }

    /// How far [`ReplicaAckPolicy::wanted_replicas`] have had the log. It only has a meaning if the master waits for
    /// slaves.
    #[must_use]
    pub fn fully_copied(&self) -> LogOffset {
        LogOffset(self.fully_copied.load(Ordering::Acquire))
    }

    /// The first byte that a connected slave has not acknowledged. `None`: no slave is connected.
    #[must_use]
    pub fn needed_from(&self) -> Option<LogOffset> {
        self.in_sync.lock().slaves().values().map(|slave| slave.acknowledged).min()
    }

    /// Completes once every connected slave has the whole log.
    pub async fn all_copied(&self) {
        while self.needed_from().is_some_and(|needed| needed < self.store.end()) {
            sleep(TICK / 10).await;
        }
    }

    #[must_use]
    pub fn status(&self) -> ReplicationStatus {
        self.decide(|_| ());
        let (in_sync, sent) = (self.in_sync.lock(), self.sent.lock());
        let (end, now) = (self.store.end(), self.clock.uptime());
        let slaves = in_sync.slaves().iter().filter_map(|(address, slave)| {
            let (next, rate) = sent.get(address)?;
            Some(SlaveStatus {
                addr: address.to_string(),
                slave_ack_offset: slave.acknowledged.0.cast_signed(),
                diff: end.0.saturating_sub(slave.acknowledged.0).cast_signed(),
                in_sync: in_sync.is_in_sync(slave),
                transferred_byte_in_second: rate.last_second(now),
                transfer_from_where: next.0.cast_signed(),
                lag_ms: Some(slave.lag(now).as_millis() as u64),
            })
        });
        ReplicationStatus {
            master: true,
            master_commit_log_max_offset: end.0.cast_signed(),
            in_sync_slave_nums: in_sync.replicas() as u32 - 1,
            ha_connection_info: slaves.collect(),
            ..ReplicationStatus::default()
        }
    }
}
