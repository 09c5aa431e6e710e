//! Drains this broker name: it moves the keys, and then the timers, to the successor. Every step starts from the cluster
//! table, so a new master continues it. `docs/design/drain.md` has the rules.

mod keys;
pub(crate) mod report;
pub(crate) mod successor;
pub(crate) mod timers;

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::cluster::{NameRecord, NameState};
use mq_protocol::ids::LogOffset;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};

/// Pause after a failed step, and between searches for new timers.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// Sends get this long to catch up after a fence that was lifted.
const FENCE_INTERVAL: Duration = Duration::from_secs(5);
/// A stopping master waits for a running commit, so this is short.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

struct DrainProgress {
    /// The record whose permissions the name servers have.
    registered: NameRecord,
    fences: u32,
}

/// Applies the saved state at once, before the master serves clients or delivers timers.
pub(crate) fn run(broker: Arc<Broker>, stop: CancellationToken) -> impl Future<Output = ()> {
    broker.apply_drain_state();
    async move {
        stop.run_until_cancelled(Box::pin(repeat_steps(&broker))).await;
    }
}

async fn repeat_steps(broker: &Arc<Broker>) {
    let drain = &broker.leader_state.drain;
    let mut progress = DrainProgress { registered: NameRecord::active(&broker.settings.config.broker_name), fences: 0 };
    loop {
        let own = broker.metadata.cluster.own();
        let outcome = step(broker, &own, &mut progress).await;
        let error = outcome.as_ref().err().map(ToString::to_string);
        let former = std::mem::replace(&mut *drain.last_error.lock(), error.clone());
        if error != former
            && let Some(error) = error
        {
            warn!(error, "a step of the drain failed and is retried");
        }
        match outcome.unwrap_or(Some(STEP_INTERVAL)) {
            Some(pause) => _ = timeout(pause, drain.changed.notified()).await,
            None => {
                let mut views = broker.metadata.cluster.changes();
                let _ = views.wait_for(|view| view.names.get(&own.name) != Some(&own)).await;
            }
        }
    }
}

/// Returns the pause before the next step. `None`: there is nothing to do until the name's state changes.
async fn step(
    broker: &Arc<Broker>,
    own: &NameRecord,
    progress: &mut DrainProgress,
) -> Result<Option<Duration>, BrokerError> {
    let state = own.state;
    broker.apply_drain_state();
    if progress.registered != *own {
        broker.run_blocking(|broker| broker.metadata.topics.register_again(broker.clock.now())).await?;
        broker.wait_for_routes().await;
        progress.registered.clone_from(own);
        if state == NameState::Draining {
            *broker.leader_state.drain.routes_changed_at.lock() = Some(Instant::now());
        }
    }
    let Some(successor) = own.successor.as_deref() else { return Ok(None) };
    match state {
        NameState::Active => Ok(None),
        NameState::Draining => {
            successor::prepare(broker, successor, broker.drain_options()).await?;
            let stale_route_time = broker.stale_route_time();
            if !stale_route_time.is_zero() {
                return Ok(Some(stale_route_time));
            }
            if !keys::are_consumers_current(broker, own).await? {
                return Ok(Some(Duration::ZERO));
            }
            progress.fences += 1;
            let has_moved = keys::move_behind_fence(broker, own, progress.fences).await?;
            Ok(Some(if has_moved { Duration::ZERO } else { FENCE_INTERVAL }))
        }
        // The operator has removed this name while it was dead, and has given up its timers.
        NameState::Removed if broker.timer_export().is_none() => Ok(None),
        // A recall may arrive even after the removal.
        NameState::Moved | NameState::Removed => {
            let (orders, exported) = tokio::join!(
                Box::pin(keys::move_static_orders(broker, successor)),
                Box::pin(timers::export(broker, successor))
            );
            orders.and(exported).map(|()| Some(STEP_INTERVAL))
        }
    }
}

/// Blocks until the tables and the whole log are committed and visible. Returns the end of that log.
pub(crate) fn commit(broker: &Broker) -> Result<LogOffset, BrokerError> {
    let store = &broker.log.store;
    broker.record_changes()?;
    let end = store.end();
    broker.log.request_flush();
    if store.wait_for_high_watermark(end, COMMIT_TIMEOUT).is_err() || store.visible() < end {
        return Err(BrokerError::replication_timeout(COMMIT_TIMEOUT));
    }
    Ok(end)
}

pub(crate) fn rejection(message: String) -> BrokerError {
    BrokerError::new(ErrorKind::FailedPrecondition, message)
}
