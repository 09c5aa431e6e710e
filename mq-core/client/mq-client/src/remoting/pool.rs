//! One connection per address, opened when first needed, reopened with growing pauses.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures_util::FutureExt;
use mq_process::Supervisor;
use mq_protocol::ByteString;
use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, sleep_until};

use super::connection::{Connection, InboundHandler};
use crate::error::RequestError;
use crate::security::SecurityOptions;

const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause between two attempts. With its jitter, up to the same time again, it is shorter than the timeout of a
/// send. So a send succeeds if its broker comes back.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// What a caller does during the pause after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackoffWaitPolicy {
    /// Fail at once, because the caller can try another address.
    Fail,
    /// Keep trying until this time.
    WaitUntil(Instant),
}

pub(crate) struct ConnectionPool {
    slots: RwLock<HashMap<ByteString, Arc<ConnectionSlot>>>,
    inbound: Weak<dyn InboundHandler>,
    connect_timeout: Duration,
    security: SecurityOptions,
    supervisor: Supervisor,
}

struct ConnectionSlot {
    address: ByteString,
    live: ArcSwapOption<Connection>,
    backoff: Mutex<ReconnectBackoff>,
    /// Locked by the one caller that connects. The others wait for its result.
    connecting: tokio::sync::Mutex<()>,
}

struct ReconnectBackoff {
    delays: ExponentialBackoff,
    not_before: Instant,
    last_error: Option<RequestError>,
}

impl ConnectionPool {
    pub(crate) fn new(
        inbound: Weak<dyn InboundHandler>,
        connect_timeout: Duration,
        security: SecurityOptions,
        supervisor: Supervisor,
    ) -> Self {
        Self { slots: RwLock::default(), inbound, connect_timeout, security, supervisor }
    }

    pub(crate) async fn get(
        &self,
        address: &ByteString,
        on_backoff: BackoffWaitPolicy,
    ) -> Result<Arc<Connection>, RequestError> {
        self.supervisor.check()?;
        let slot = self.slot(address);
        if let Some(live) = slot.live() {
            return Ok(live);
        }
        slot.connect(self, on_backoff).await
    }

    /// Returns the open connection, if there is one.
    pub(crate) fn existing(&self, address: &ByteString) -> Option<Arc<Connection>> {
        self.supervisor.check().ok()?;
        self.slots.read().get(address).and_then(|slot| slot.live())
    }

    pub(crate) fn live(&self) -> Vec<Arc<Connection>> {
        self.slots.read().values().filter_map(|slot| slot.live()).collect()
    }

    /// Lets the next caller connect at once, whatever earlier attempts returned.
    pub(crate) fn reset_backoff(&self, address: &ByteString) {
        if let Some(slot) = self.slots.read().get(address) {
            slot.backoff.lock().reset();
        }
    }

    pub(crate) fn forget(&self, address: &ByteString) {
        let slot = self.slots.write().remove(address);
        if let Some(live) = slot.and_then(|slot| slot.live()) {
            live.close();
        }
    }

    pub(crate) fn close(&self) {
        for connection in self.live() {
            connection.close();
        }
    }

    fn slot(&self, address: &ByteString) -> Arc<ConnectionSlot> {
        if let Some(slot) = self.slots.read().get(address) {
            return slot.clone();
        }
        self.slots.write().entry(address.clone()).or_insert_with(|| ConnectionSlot::new(address.clone())).clone()
    }
}

impl ConnectionSlot {
    fn new(address: ByteString) -> Arc<Self> {
        let backoff = ReconnectBackoff { delays: backoff_delays(), not_before: Instant::now(), last_error: None };
        Arc::new(Self { address, live: ArcSwapOption::empty(), backoff: backoff.into(), connecting: ().into() })
    }

    fn live(&self) -> Option<Arc<Connection>> {
        self.live.load_full().filter(|connection| !connection.is_closed())
    }

    async fn connect(
        &self,
        pool: &ConnectionPool,
        on_backoff: BackoffWaitPolicy,
    ) -> Result<Arc<Connection>, RequestError> {
        loop {
            self.wait_for_backoff(on_backoff).await?;
            let _connecting = self.connecting.lock().await;
            if let Some(live) = self.live() {
                return Ok(live);
            }
            if self.active_backoff().is_some() {
                continue;
            }
            let opened = self.open(pool).await;
            let mut backoff = self.backoff.lock();
            match opened {
                Ok(connection) => {
                    backoff.reset();
                    self.live.store(Some(connection.clone()));
                    return Ok(connection);
                }
                Err(error) => {
                    backoff.not_before = Instant::now() + backoff.delays.next().unwrap_or(MAX_BACKOFF);
                    backoff.last_error = Some(error);
                }
            }
        }
    }

    /// Waits until the address may be tried again, or returns the error of the last attempt. Nobody waits after an error
    /// of TLS, which a timeout would hide.
    async fn wait_for_backoff(&self, on_backoff: BackoffWaitPolicy) -> Result<(), RequestError> {
        match self.active_backoff() {
            Some((_, last_error @ RequestError::Security { .. })) => return Err(last_error),
            Some((until, _)) if on_backoff.outlasts(until) => sleep_until(until).await,
            Some((_, last_error)) => return Err(last_error),
            None => {}
        }
        Ok(())
    }

    fn active_backoff(&self) -> Option<(Instant, RequestError)> {
        let backoff = self.backoff.lock();
        backoff
            .last_error
            .clone()
            .filter(|_| backoff.not_before > Instant::now())
            .map(|last_error| (backoff.not_before, last_error))
    }

    async fn open(&self, pool: &ConnectionPool) -> Result<Arc<Connection>, RequestError> {
        let closed = || RequestError::Connect { address: self.address.clone(), reason: "the client is closed".into() };
        let inbound = pool.inbound.upgrade().ok_or_else(closed)?;
        // Hiding this deep type keeps the futures of all callers within the compiler's recursion limit.
        let connection = Connection::open(
            self.address.clone(),
            pool.connect_timeout,
            &pool.security,
            &pool.supervisor,
            pool.inbound.clone(),
        )
        .boxed()
        .await?;
        let unfinished = connection.clone().close_on_drop();
        inbound.on_connect(connection.clone()).await;
        if let Some(error) = connection.security_error() {
            return Err(error);
        }
        unfinished.disarm();
        Ok(Arc::new(connection))
    }
}

impl ReconnectBackoff {
    fn reset(&mut self) {
        self.delays = backoff_delays();
        self.last_error = None;
    }
}

impl BackoffWaitPolicy {
    fn outlasts(self, moment: Instant) -> bool {
        matches!(self, Self::WaitUntil(deadline) if deadline > moment)
    }
}

fn backoff_delays() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(MIN_BACKOFF)
        .with_max_delay(MAX_BACKOFF)
        .with_jitter()
        .without_max_times()
        .build()
}

impl Drop for ConnectionPool {
    fn drop(&mut self) {
        self.close();
    }
}
