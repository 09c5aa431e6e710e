//! Reconciles the gate of each sale with the database and the clock: opens and ends sales, adds units, rebuilds a gate
//! that Redis has lost, and releases the stock of a sale that is over. Nobody has to call it, and several instances
//! may do this at once.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use mq_client::{Client, ClientError, MessageQueue, QueueOffset};
use shop_platform::clock::Clock;
use shop_platform::events;
use shop_platform::sales::{
    GateStockSnapshotRequest, PURCHASES_GROUP, SaleListQuery, SaleStage, StockReleaseRequest, sale,
};
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::gate::{GateBuildError, GateBuildLock, GateError, GatePhase, GateStatus, RedisStockGate};
use crate::order_client::{OrderClient, OrderClientError};

/// How often the gates are compared with the sales.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// How often the sales are read. An operator's action does not wait for this.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The retries of an operator's request while another instance builds the gate.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const MAX_ATTEMPTS: u32 = 100;

#[derive(Debug, Error)]
pub enum ReconcileError {
    #[error("the gate is open")]
    Open,
    #[error("{0} purchases of the last gate have no order yet; the sale continues by itself once they do")]
    NotDrained(u64),
    #[error("cannot query the broker for unread purchases: {0}")]
    Queue(#[from] ClientError),
    #[error(transparent)]
    OrderClient(#[from] OrderClientError),
    #[error(transparent)]
    Build(#[from] GateBuildError),
}

impl ReconcileError {
    /// Returns true if retries cannot succeed before somebody changes Redis or its URL.
    pub fn needs_operator(&self) -> bool {
        match self {
            ReconcileError::Build(GateBuildError::Evicts) => true,
            ReconcileError::Build(GateBuildError::Gate(error)) => error.is_misconfiguration(),
            _ => false,
        }
    }
}

impl From<GateError> for ReconcileError {
    fn from(error: GateError) -> ReconcileError {
        ReconcileError::Build(error.into())
    }
}

/// The action that brings a gate up to date.
#[derive(Clone, Copy, Debug)]
enum ReconcileAction {
    Nothing,
    Update,
    Build,
    /// The gate is closed, and its purchases have their orders.
    Release(StockReleaseRequest),
}

impl ReconcileAction {
    /// Returns true if the action calls the order service, which may take long.
    fn is_slow(self) -> bool {
        matches!(self, ReconcileAction::Build | ReconcileAction::Release(_))
    }
}

/// Logs the errors of a loop, but not the same kind twice in a row.
#[derive(Default)]
struct ErrorLog {
    last_kind: Option<(Discriminant<ReconcileError>, bool)>,
}

impl ErrorLog {
    fn record(&mut self, result: Result<(), ReconcileError>) {
        let kind = result.as_ref().err().map(|error| (discriminant(error), error.needs_operator()));
        if kind != self.last_kind
            && let Err(error) = result
        {
            tracing::warn!(%error, "cannot reconcile a gate; retrying");
        }
        self.last_kind = kind;
    }
}

/// Compares a sale with its gate, which should be in this phase.
fn next_action(sale: &sale::Model, phase: GatePhase, gate: Option<&GateStatus>) -> ReconcileAction {
    match gate {
        Some(gate) if gate.epoch >= sale.epoch => {
            let is_stale = (gate.revision, gate.phase) < (sale.revision, phase);
            let release = StockReleaseRequest { revision: gate.revision, left_units: gate.left };
            if is_stale || gate.initial < sale.initial_units {
                ReconcileAction::Update
            } else if phase == GatePhase::Closed && sale.holds_stock && release.is_drained(sale) {
                ReconcileAction::Release(release)
            } else {
                ReconcileAction::Nothing
            }
        }
        // A sale that is over needs its gate until it has released its units.
        _ if phase == GatePhase::Closed && !sale.holds_stock => ReconcileAction::Nothing,
        _ => ReconcileAction::Build,
    }
}

/// Returns the phase in which the sale's gate should be. `None`: the sale needs no gate yet.
fn phase(sale: &sale::Model, now_ms: i64) -> Option<GatePhase> {
    match SaleStage::at(sale, now_ms) {
        SaleStage::Planned => None,
        SaleStage::Warm => Some(GatePhase::Warm),
        SaleStage::Open => Some(GatePhase::Open),
        SaleStage::Stopped | SaleStage::Ended => Some(GatePhase::Closed),
    }
}

type QueueEndOffsets = Vec<(MessageQueue, QueueOffset)>;

#[derive(Clone)]
pub struct GateReconciler {
    gate: RedisStockGate,
    order_client: OrderClient,
    /// Only used to find out whether purchases are still in it.
    queue: Client,
    clock: Clock,
    /// Where the queue of purchases ended when a gate was found lost, by the gate's sale and epoch.
    lost_at: Arc<Mutex<HashMap<(String, i64), QueueEndOffsets>>>,
}

impl GateReconciler {
    pub fn new(gate: RedisStockGate, order_client: OrderClient, queue: Client, clock: Clock) -> GateReconciler {
        GateReconciler { gate, order_client, queue, clock, lost_at: Arc::default() }
    }

    pub async fn run(&self, shutdown: CancellationToken) {
        let sales = Mutex::default();
        let slow_action_due = Notify::new();
        let all = async {
            tokio::join!(
                self.refresh_sales(&sales),
                self.update_gates(&sales, &slow_action_due),
                self.apply_slow_actions(&sales, &slow_action_due)
            );
        };
        shutdown.run_until_cancelled(Box::pin(all)).await;
    }

    async fn refresh_sales(&self, sales: &Mutex<Vec<sale::Model>>) {
        loop {
            match self.order_client.recent_sales(SaleListQuery { confirmed: true }).await {
                Ok(recent) => *lock(sales) = recent,
                Err(error) => tracing::debug!(%error, "cannot refresh the list of sales; using the cached one"),
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Periodically compares the gates with the sales. It leaves slow actions to another loop, so that a sale opens on time.
    async fn update_gates(&self, sales: &Mutex<Vec<sale::Model>>, slow_action_due: &Notify) {
        let mut errors = ErrorLog::default();
        let is_selected = |action: ReconcileAction| {
            if action.is_slow() {
                slow_action_due.notify_one();
            }
            !action.is_slow()
        };
        loop {
            let known = lock(sales).clone();
            errors.record(self.reconcile_all(&known, is_selected).await);
            sleep(self.next_delay(&known)).await;
        }
    }

    async fn apply_slow_actions(&self, sales: &Mutex<Vec<sale::Model>>, slow_action_due: &Notify) {
        let mut errors = ErrorLog::default();
        loop {
            if timeout(REFRESH_INTERVAL, slow_action_due.notified()).await.is_err() {
                // Somebody else may have ended the last problem, and its next occurrence must be logged.
                errors.record(Ok(()));
                continue;
            }
            let known = lock(sales).clone();
            errors.record(self.reconcile_all(&known, ReconcileAction::is_slow).await);
        }
    }

    /// Reconciles every sale, and returns the last error. A shard that is down does not stop the sales of other shards.
    async fn reconcile_all(
        &self,
        sales: &[sale::Model],
        is_selected: impl Fn(ReconcileAction) -> bool,
    ) -> Result<(), ReconcileError> {
        let statuses: Vec<_> = sales.iter().map(|sale| self.gate.status(&sale.id)).collect();
        let gates = join_all(statuses).await;
        let mut outcome = Ok(());
        for (sale, gate) in sales.iter().zip(gates) {
            let Some(phase) = phase(sale, self.clock.now_ms()) else { continue };
            let result = match gate.map(|gate| next_action(sale, phase, gate.as_ref())) {
                Ok(action) if is_selected(action) => self.apply(action, sale, phase).await,
                Ok(_) => continue,
                Err(error) => Err(error.into()),
            };
            match result {
                // Somebody else works on it.
                Ok(()) | Err(ReconcileError::Build(GateBuildError::Busy | GateBuildError::Superseded)) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// A sale opens and ends on time, and not at the next tick.
    fn next_delay(&self, sales: &[sale::Model]) -> Duration {
        let now_ms = self.clock.now_ms();
        let times = sales.iter().flat_map(|sale| [sale.starts_ms, sale.ends_ms]).flatten();
        let next = times.filter_map(|time_ms| u64::try_from(time_ms - now_ms).ok()).filter(|until| *until > 0).min();
        next.map_or(RECONCILE_INTERVAL, |until| RECONCILE_INTERVAL.min(Duration::from_millis(until)))
    }

    /// Reconciles the sale's gate now, for an operator who waits for it. A sale that needs none yet gets one in
    /// the phase `early`.
    pub async fn reconcile_now(
        &self,
        sale: &sale::Model,
        early: Option<GatePhase>,
    ) -> Result<Option<GateStatus>, ReconcileError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let gate = self.gate.status(&sale.id).await?;
            let Some(phase) = phase(sale, self.clock.now_ms()).or(early) else { return Ok(gate) };
            match self.apply(next_action(sale, phase, gate.as_ref()), sale, phase).await {
                Err(ReconcileError::Build(GateBuildError::Busy | GateBuildError::Superseded))
                    if attempts < MAX_ATTEMPTS =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                result => {
                    result?;
                    return Ok(self.gate.status(&sale.id).await?);
                }
            }
        }
    }

    /// Applies the action that brings the sale's gate to this phase.
    async fn apply(&self, action: ReconcileAction, sale: &sale::Model, phase: GatePhase) -> Result<(), ReconcileError> {
        match action {
            ReconcileAction::Nothing => Ok(()),
            ReconcileAction::Update => Ok(self.gate.set(&sale.id, sale.revision, phase, sale.initial_units).await?),
            ReconcileAction::Build => self.build(sale).await,
            ReconcileAction::Release(request) => {
                self.order_client.release(&sale.id, request).await?;
                Ok(())
            }
        }
    }

    /// Builds the gate from the database. From then on, the database rejects purchases of older gates, so that none of them can
    /// take a unit that the new gate counts as left. Before that, the purchases in the queue become orders.
    async fn build(&self, sale: &sale::Model) -> Result<(), ReconcileError> {
        self.check_drained(sale).await?;
        let claim = self.gate.claim(&sale.id, sale.epoch).await?;
        let built = self.build_claimed(sale, &claim).await;
        if built.is_err() {
            // Otherwise the next attempt waits until the claim expires.
            let _ = self.gate.release(&claim).await;
        }
        built
    }

    async fn build_claimed(&self, sale: &sale::Model, claim: &GateBuildLock) -> Result<(), ReconcileError> {
        let plan = match self.order_client.plan_gate(&sale.id, GateStockSnapshotRequest { epoch: sale.epoch }).await {
            Err(OrderClientError::Rejected(problem)) if problem.name() == "newer_gate" => {
                return Err(GateBuildError::Superseded.into());
            }
            plan => plan?,
        };
        let phase = phase(&plan.sale, self.clock.now_ms()).unwrap_or(GatePhase::Warm);
        self.gate.build(claim, &plan, phase).await?;
        tracing::info!(
            sale.id,
            epoch = plan.sale.epoch,
            left = plan.sale.left_units,
            open = matches!(phase, GatePhase::Open),
            "the gate was built"
        );
        Ok(())
    }

    /// Fails while the queue has purchases that the lost gate admitted. Later ones are those of other sales.
    async fn check_drained(&self, sale: &sale::Model) -> Result<(), ReconcileError> {
        if sale.epoch == 0 {
            return Ok(());
        }
        let lost = (sale.id.clone(), sale.epoch);
        let known = lock(&self.lost_at).get(&lost).cloned();
        let ends = match known {
            Some(ends) => ends,
            None => {
                let ends = self.queue.ends(events::SALE_PURCHASE).await?;
                let mut lost_at = lock(&self.lost_at);
                lost_at.retain(|(sale_id, _), _| *sale_id != sale.id);
                lost_at.insert(lost, ends.clone());
                ends
            }
        };
        match self.queue.lag_before(PURCHASES_GROUP, &ends).await? {
            0 => Ok(()),
            left => Err(ReconcileError::NotDrained(left)),
        }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
