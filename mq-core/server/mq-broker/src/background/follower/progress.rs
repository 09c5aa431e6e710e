//! Copies the progress of the master's consumers, pops, delay levels and timers.
//!
//! A copy is applied once the slave has the log that it counts. A slave that became the master before that would skip
//! messages.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_protocol::body::{self, DelayOffsetTable};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::UncountedDeliveries;
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::topic;
use mq_store::timer::TimerCheckpoint;
use tracing::warn;
use txn_coordinator::Coordinator;

use super::master::MasterClient;
use super::{FollowError, TableError, change_tables, unless_rejected};
use crate::broker::{Broker, LeaderState};
use crate::tables::offsets::{OffsetTable, StoredOffsets, parse_lite_key};

/// Apache's master does not tell where its uncounted deliveries begin. It has counted those that are older than this.
const MAX_UNCOUNTED_AGE: Duration = Duration::from_secs(60);
/// A slave has caught up if it has the log that its master had this long ago. It exceeds the pause between two copies.
const MAX_CAUGHT_UP_LAG: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct SlaveProgressSync {
    waiting: Option<MasterProgressSnapshot>,
    /// The offsets that were applied last.
    former_offsets: Arc<StoredOffsets>,
    /// The ends of the master's log within [`MAX_UNCOUNTED_AGE`], and the last one before.
    ends: VecDeque<(Instant, LogOffset)>,
    old_end: LogOffset,
}

/// Delays and timers come with the offset at or after which their uncounted deliveries lie.
struct MasterProgressSnapshot {
    /// `None`: the master has rejected the request for the table.
    offsets: Option<Arc<StoredOffsets>>,
    delays: (DelayOffsetTable, LogOffset),
    /// `None`: the master's timers are switched off.
    timers: Option<(TimerCheckpoint, LogOffset)>,
    /// The end of the master's log, read after the other fields.
    end: LogOffset,
}

impl SlaveProgressSync {
    pub(super) async fn advance(&mut self, broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
        self.apply_if_due(broker).await;
        if self.waiting.is_none() {
            self.waiting = Some(self.fetch(master).await?);
            self.apply_if_due(broker).await;
        }
        Ok(())
    }

    pub(super) fn has_caught_up(&self, visible: LogOffset) -> bool {
        self.ends.iter().any(|(at, end)| at.elapsed() < MAX_CAUGHT_UP_LAG && *end <= visible)
    }

    async fn apply_if_due(&mut self, broker: &Arc<Broker>) {
        if let Some(progress) = self.waiting.take_if(|progress| progress.end <= broker.log.store.visible()) {
            let former = self.former_offsets.clone();
            self.former_offsets = progress.offsets.as_ref().unwrap_or(&former).clone();
            change_tables(broker, move |broker| {
                progress.apply(&broker.metadata.offsets, &broker.transactions, &broker.leader_state, &former)
            })
            .await;
        }
    }

    async fn fetch(&mut self, master: &mut MasterClient) -> Result<MasterProgressSnapshot, FollowError> {
        while let Some((_, end)) = self.ends.pop_front_if(|(at, _)| at.elapsed() > MAX_UNCOUNTED_AGE) {
            self.old_end = end;
        }
        let uncounted_from = |response: &Command| {
            response.header::<UncountedDeliveries>().ok().and_then(|header| header.from).unwrap_or(self.old_end)
        };
        let offsets = unless_rejected(master.table(request::GET_ALL_CONSUMER_OFFSET).await)?.map(Arc::new);
        let delays = master.call(Command::request(request::GET_ALL_DELAY_OFFSET)).await?;
        let delays = (body::from_json("table of delay offsets", &delays.body)?, uncounted_from(&delays));
        let timers = master.find(Command::request(request::GET_TIMER_CHECK_POINT)).await?;
        let timers = timers.and_then(|timers| Some((TimerCheckpoint::read(&timers.body)?, uncounted_from(&timers))));
        let end = master.log().await?.end;
        self.ends.push_back((Instant::now(), end));
        Ok(MasterProgressSnapshot { offsets, delays, timers, end })
    }
}

impl MasterProgressSnapshot {
    fn apply(
        &self,
        offsets: &OffsetTable,
        coordinator: &Coordinator,
        leader_state: &LeaderState,
        former: &StoredOffsets,
    ) -> Result<(), TableError> {
        let finished_half_offset =
            self.offsets.as_ref().map_or(QueueOffset::ZERO, |reported| apply_offsets(offsets, reported, former));
        leader_state.schedule.lock().follow(&self.delays.0, self.delays.1);
        if let (Some(driver), Some((checkpoint, uncounted_from))) = (&leader_state.timers, self.timers) {
            driver.lock().follow(checkpoint, uncounted_from)?;
        }
        coordinator.catch_up()?;
        coordinator.finish_below(finished_half_offset);
        Ok(())
    }
}

/// Applies the consumers' offsets that the master has `reported`. Returns the offset below which its half messages are
/// finished.
fn apply_offsets(offsets: &OffsetTable, reported: &StoredOffsets, former: &StoredOffsets) -> QueueOffset {
    let mut former: HashMap<_, _> =
        former.offsets().map(|(group, topic, queue, offset)| ((group, topic, queue), offset)).collect();
    let mut finished_half_offset = QueueOffset::ZERO;
    for (group, topic, queue, offset) in reported.offsets() {
        let before = former.remove(&(group, topic, queue));
        match (group, topic) {
            (topic::TRANSACTION_GROUP, topic::HALF) => finished_half_offset = offset,
            (topic::TRANSACTION_GROUP, _) => {}
            // Consumers may have committed here since the master's offset last changed.
            _ if before == Some(offset) => offsets.commit(group, topic, queue, offset, QueueOffset(u64::MAX)),
            // The offset may have gone back, also while this slave was not connected.
            _ => offsets.reset(group, topic, queue, offset),
        }
    }
    if reported.omits_lite {
        warn!("the master has too many positions in lite topics to copy; after a promotion their messages come again");
        former.retain(|(_, topic, _), _| parse_lite_key(topic).is_none());
    }
    // The master has deleted the rest. Their group or topic may exist again, so the copies of those tables do not show
    // it.
    for (group, topic, queue) in former.into_keys().filter(|(group, ..)| *group != topic::TRANSACTION_GROUP) {
        offsets.forget(group, topic, queue);
    }
    finished_half_offset
}
