//! Gathers the input of the drain's decision, and carries out its actions.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::cluster::{BrokerRecord, BrokerState};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::decision::{DrainAction, DrainInput, HalfState, decide};
use super::{STEP_INTERVAL, commit, note_outcome, orders, rejection, report, successor, timers, wait_for_record};
use crate::broker::Broker;
use crate::broker::drain_state::DrainPhase;
use crate::error::BrokerError;

/// This interval and the timeout below are short, because the fence may be rejecting sends meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct DrainDriver {
    broker: Arc<Broker>,
    /// The drain state that was last registered with the name servers.
    record: BrokerRecord,
    /// The start of [`DrainInput::elapsed`].
    since: Instant,
    has_lifted_fence: bool,
    /// The drain waits for the verdicts below this offset.
    half_end: QueueOffset,
    /// The drain waits for the consumers of the messages below this offset.
    log_end: LogOffset,
}

impl DrainDriver {
    pub(super) fn new(broker: Arc<Broker>, record: BrokerRecord) -> Self {
        Self {
            broker,
            record,
            since: Instant::now(),
            has_lifted_fence: false,
            half_end: QueueOffset::ZERO,
            log_end: LogOffset::ZERO,
        }
    }

    /// A master that stops drops this future. Its fence then stays closed, because the move may still be saved.
    pub(super) async fn run(mut self) {
        loop {
            let outcome = Box::pin(self.step()).await;
            if outcome.is_err() && self.phase().is_fenced() {
                self.lift_fence();
            }
            // During the backoff, the status keeps showing the error that ended the last attempt.
            if outcome.is_err() || self.phase() != DrainPhase::Backoff {
                note_outcome(&self.broker, "step", &outcome);
            }
            let changed = &self.broker.leader_state.drain.changed;
            match outcome {
                Ok(DrainAction::Enter(_) | DrainAction::MoveKeys) => {}
                Ok(DrainAction::Suspend) => wait_for_record(&self.broker, |own| *own != self.record).await,
                Ok(DrainAction::Wait) => _ = timeout(POLL_INTERVAL, changed.notified()).await,
                Ok(DrainAction::ExportTimers) | Err(_) => _ = timeout(STEP_INTERVAL, changed.notified()).await,
            }
        }
    }

    async fn step(&mut self) -> Result<DrainAction, BrokerError> {
        let own = self.broker.metadata.cluster.own();
        if own != self.record {
            self.restart(own).await?;
        }
        let action = decide(&self.observe().await?);
        match action {
            DrainAction::Suspend | DrainAction::Wait => {}
            DrainAction::Enter(phase) => Box::pin(self.enter(phase)).await?,
            DrainAction::MoveKeys => Box::pin(self.move_keys()).await?,
            DrainAction::ExportTimers => Box::pin(timers::export(&self.broker, self.successor())).await?,
        }
        Ok(action)
    }

    /// Starts over after the broker's drain state has changed, and registers the new state with the name servers.
    async fn restart(&mut self, own: BrokerRecord) -> Result<(), BrokerError> {
        self.set_phase(DrainPhase::Idle);
        let broker = self.broker.clone();
        broker.apply_drain_state();
        broker.run_blocking(|broker| broker.metadata.topics.register_again(broker.clock.now())).await?;
        broker.wait_for_routes().await;
        if own.state == BrokerState::Draining {
            broker.leader_state.drain.status.lock().routes_changed_at = Some(Instant::now());
        }
        *self = Self::new(broker, own);
        Ok(())
    }

    async fn observe(&self) -> Result<DrainInput, BrokerError> {
        let Self { half_end, log_end, .. } = *self;
        let broker = &self.broker;
        let state = self.record.state;
        let status = broker.leader_state.drain.status.lock().clone();
        let halves = match state {
            BrokerState::Draining => broker.run_blocking(move |broker| half_state(broker, half_end)).await,
            _ => HalfState::Decided,
        };
        let is_consumed = matches!(status.phase, DrainPhase::AwaitingConsumers | DrainPhase::FencedConsumers)
            && broker.run_blocking(move |broker| report::is_consumed_below(broker, log_end)).await?;
        Ok(DrainInput {
            state,
            phase: status.phase,
            elapsed: self.since.elapsed(),
            is_abandoned: state == BrokerState::Removed && broker.timer_export().is_none(),
            has_lifted_fence: self.has_lifted_fence,
            has_stale_routes: !broker.stale_route_time().is_zero(),
            knows_readers: status.knows_readers,
            has_sends: broker.leader_state.drain.fence.has_permits(),
            halves,
            is_consumed,
        })
    }

    /// Does the work that a phase presupposes. After an error, the phase is not entered.
    async fn enter(&mut self, phase: DrainPhase) -> Result<(), BrokerError> {
        match phase {
            DrainPhase::Idle => {}
            DrainPhase::Prepared => self.prepare_successor().await?,
            DrainPhase::AwaitingVerdicts => {
                self.since = Instant::now();
                self.half_end = half_queue_end(&self.broker);
            }
            DrainPhase::FencedSends => {
                self.since = Instant::now();
                self.broker.leader_state.drain.fence.close();
            }
            DrainPhase::FencedVerdicts => self.half_end = half_queue_end(&self.broker),
            DrainPhase::AwaitingConsumers | DrainPhase::FencedConsumers => {
                self.log_end = self.broker.run_blocking(commit).await?;
            }
            DrainPhase::MoveCommitted => {
                self.broker.run_blocking(commit).await?;
                // The successor has to hold its ordered groups before a static order sends messages there.
                if self.record.state == BrokerState::Moved {
                    successor::announce(&self.broker, &self.record).await?;
                }
            }
            DrainPhase::Backoff => self.lift_fence(),
            DrainPhase::Emptying => {
                // Timers must not wait for the name servers.
                let (updated, exported) = tokio::join!(
                    Box::pin(orders::update_all(&self.broker)),
                    Box::pin(timers::export(&self.broker, self.successor()))
                );
                updated.and(exported)?;
            }
        }
        self.set_phase(phase);
        Ok(())
    }

    fn lift_fence(&mut self) {
        self.broker.apply_drain_state();
        self.since = Instant::now();
        self.has_lifted_fence = true;
        self.set_phase(DrainPhase::Backoff);
    }

    async fn prepare_successor(&self) -> Result<(), BrokerError> {
        Box::pin(successor::prepare(&self.broker, self.successor(), self.broker.drain_options())).await
    }

    async fn move_keys(&self) -> Result<(), BrokerError> {
        // Topics, groups and the successor itself may have changed since it was prepared.
        let prepared = timeout(SUCCESSOR_TIMEOUT, self.prepare_successor()).await;
        prepared.map_err(|_| rejection(format!("the successor {} does not respond", self.successor())))??;
        let own = self.record.clone();
        let end = self.log_end;
        self.broker.run_blocking(move |broker| save_move(broker, own, end)).await
    }

    fn successor(&self) -> &str {
        self.record.successor.as_deref().unwrap_or_default()
    }

    fn phase(&self) -> DrainPhase {
        self.broker.leader_state.drain.status.lock().phase
    }

    fn set_phase(&self, phase: DrainPhase) {
        self.broker.leader_state.drain.status.lock().phase = phase;
    }
}

pub(super) fn half_queue_end(broker: &Broker) -> QueueOffset {
    broker.log.store.queue_end(topic::HALF, QueueId(0))
}

pub(super) fn half_state(broker: &Broker, end: QueueOffset) -> HalfState {
    // The progress also covers half messages that their sessions have not passed to the coordinator yet.
    let first_open = broker.transactions.progress().half;
    if broker.transactions.first_waiting_copy().is_some() {
        return HalfState::Blocked;
    }
    if first_open >= end {
        return HalfState::Decided;
    }
    // The search takes the coordinator's lock, so it runs only while sends are stopped.
    let is_complete = broker.leader_state.drain.fence.is_closed() && broker.transactions.are_complete(first_open, end);
    if is_complete { HalfState::Open } else { HalfState::Blocked }
}

/// Moves the keys, unless the drain was cancelled or a group has got lag since the decision.
fn save_move(broker: &Broker, own: BrokerRecord, end: LogOffset) -> Result<(), BrokerError> {
    let drain = &broker.leader_state.drain;
    // If a crash lost these offsets, consumers would get old messages again after the successor's new ones.
    broker.save_offsets()?;
    commit(broker)?;
    let _transition = drain.transition.lock();
    if broker.metadata.cluster.own() == own && report::is_consumed_below(broker, end)? {
        assert!(drain.fence.is_closed(), "keys move only behind the fence");
        broker.metadata.cluster.set_own(BrokerState::Moved, own.successor)?;
        info!("the keys of this broker have moved to its successor");
    }
    Ok(())
}
