//! Fault switches for the running demo. Each one breaks a part of the shop for real, with an order or a sale of its own, and
//! watches until the outcome is decided.

mod broker;
pub mod command;
mod consumers;
mod context;
mod effects;
mod incidents;
mod journal;
mod orders;
mod sales;

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use txn_sdk::failpoints;

use self::context::FaultContext;
pub use self::incidents::IncidentKind;
pub use self::journal::FaultNote;
use crate::stack::up::ShopProcessStack;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    KillOrderService,
    DropWebhook,
    PauseConsumer,
    DeliverTwice,
    SlowDatabase,
    RestartBroker,
    KillMaster,
    FlushRedis,
}

impl Fault {
    pub const ALL: [Self; 8] = [
        Self::KillOrderService,
        Self::DropWebhook,
        Self::PauseConsumer,
        Self::DeliverTwice,
        Self::SlowDatabase,
        Self::RestartBroker,
        Self::KillMaster,
        Self::FlushRedis,
    ];

    /// The name in commands and paths.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn check_available(self, ctx: &FaultContext) -> Result<(), FaultError> {
        match self {
            Self::KillOrderService if !failpoints::ARE_BUILT => Err(FaultError::NoCrashPoints),
            Self::FlushRedis if ctx.own_redis.is_none() => Err(FaultError::SharedRedis),
            Self::KillMaster if ctx.group.is_none() => Err(FaultError::NoGroup),
            _ => Ok(()),
        }
    }

    #[must_use]
    pub fn switch(self) -> FaultSwitchDescription {
        let (happens, expected) = match self {
            Self::KillOrderService => (
                "order-service dies after it has committed a payment, before it sends END_TRANSACTION",
                "the checkback publishes the message; the order has one red packet",
            ),
            Self::DropWebhook => {
                ("a webhook of the payment gateway gets lost", "the gateway calls again; the order is paid once")
            }
            Self::PauseConsumer => (
                "the red-packet service stands still for a while",
                "its messages wait, nothing else slows down, and each effect happens once",
            ),
            Self::DeliverTwice => {
                ("the broker delivers the message about a payment twice to each service", "each effect happens once")
            }
            Self::SlowDatabase => (
                "the database of order-service is locked most of the time during a sale",
                "buyers still get their responses at once; the queue grows, and drains later",
            ),
            Self::RestartBroker => (
                "the broker is killed while orders are placed and paid",
                "requests wait or fail by name; nothing that was acknowledged is lost",
            ),
            Self::KillMaster => (
                "the master of three replicas is killed while orders are placed and paid",
                "another replica leads; nothing that was acknowledged is lost; each paid order has one red packet",
            ),
            Self::FlushRedis => (
                "Redis loses everything in the middle of a sale",
                "the sale is rebuilt and reopens; it sells exactly what there was",
            ),
        };
        FaultSwitchDescription { name: self, happens, expected }
    }
}

/// A fault that can be switched on.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct FaultSwitchDescription {
    pub name: Fault,
    pub happens: &'static str,
    pub expected: &'static str,
}

/// A switch and its latest run.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct FaultSwitchStatus {
    #[serde(flatten)]
    switch: FaultSwitchDescription,
    /// Why this demo cannot use the switch. `null` if it can.
    unavailable: Option<FaultError>,
    is_running: bool,
    /// `null` before the first run, and during a run.
    outcome: Option<FaultOutcome>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FaultOutcome {
    pub expected: String,
    /// What the shop did, or the error that ended the run.
    pub observed: String,
    /// `observed` in Chinese. `null` after an error.
    pub observed_zh: Option<String>,
    /// An order that the fault has hit. `null` after an error.
    pub order_id: Option<String>,
    /// Whether the shop did what was expected.
    pub holds: bool,
    pub took_ms: u64,
}

/// What a switch saw when the shop did what was expected.
struct Observation {
    english: String,
    chinese: String,
    order_id: String,
}

/// Why a fault was not switched on.
#[derive(Clone, Copy, Debug, Error, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultError {
    #[error("another fault or a load is running: try again when it is over")]
    Busy,
    #[error(
        "this program was built without crash points: start the shop with `make demo`, or build with --features failpoints"
    )]
    NoCrashPoints,
    #[error("the shop did not start this Redis by itself, so others may have data there: start it without --redis-url")]
    SharedRedis,
    #[error("this switch needs a replica group, and the shop has one broker: start it with `make demo NODES=3`")]
    #[serde(rename = "no_replica_group")]
    NoGroup,
}

/// The fault switches of one running shop.
#[derive(Clone)]
pub struct FaultInjector {
    ctx: Arc<FaultContext>,
    /// One fault at a time, so that an outcome has one cause.
    lock: Arc<Mutex<()>>,
    statuses: watch::Sender<Vec<FaultSwitchStatus>>,
}

impl FaultInjector {
    pub async fn new(stack: &ShopProcessStack) -> Result<Self> {
        let ctx = FaultContext::new(stack).await?;
        let idle = Fault::ALL.map(|fault| FaultSwitchStatus {
            switch: fault.switch(),
            unavailable: fault.check_available(&ctx).err(),
            is_running: false,
            outcome: None,
        });
        let statuses = watch::Sender::new(idle.to_vec());
        Ok(Self { ctx: Arc::new(ctx), lock: Arc::default(), statuses })
    }

    #[must_use]
    pub fn statuses(&self) -> Vec<FaultSwitchStatus> {
        self.statuses.borrow().clone()
    }

    /// Returns the faults that have hit this order, except for the deaths of processes, which the supervisor lists.
    pub async fn notes(&self, order_id: &str) -> Result<Vec<FaultNote>> {
        let mut notes = journal::webhook_notes(&self.ctx.databases.gateway, order_id).await?;
        notes.extend(self.ctx.journal.for_order(order_id));
        Ok(notes)
    }

    /// Records the outcome of a run. `None` records its start.
    fn record(&self, fault: Fault, outcome: Option<FaultOutcome>) {
        self.statuses.send_modify(|statuses| {
            if let Some(status) = statuses.iter_mut().find(|status| status.switch.name == fault) {
                status.is_running = outcome.is_none();
                status.outcome = outcome;
            }
        });
    }

    /// Keeps others from disturbing the shop until the result is dropped.
    pub fn try_lock(&self) -> Result<OwnedMutexGuard<()>, FaultError> {
        self.lock.clone().try_lock_owned().map_err(|_| FaultError::Busy)
    }

    /// Lets order-service die in its next transaction, between the commit and END_TRANSACTION. Returns once it is ready for that.
    pub async fn arm_crash(&self) -> Result<Result<()>, FaultError> {
        let _lock = self.try_lock()?;
        if !failpoints::ARE_BUILT {
            return Err(FaultError::NoCrashPoints);
        }
        Ok(orders::arm_crash(&self.ctx).await)
    }

    /// Pays an order during an incident, and returns its id. It runs to completion even if the caller disconnects.
    pub async fn cause(&self, incident: IncidentKind) -> Result<Result<String>, FaultError> {
        let lock = self.try_lock()?;
        let ctx = self.ctx.clone();
        let causing = mq_process::spawn(async move {
            let _lock = lock;
            incident.cause(&ctx).await
        });
        Ok(causing.await.unwrap_or_else(|error| Err(error.into())))
    }

    /// Switches a fault on and returns once its outcome is decided and the shop has recovered.
    /// It runs to completion even if the caller disconnects.
    pub async fn inject(&self, fault: Fault) -> Result<FaultOutcome, FaultError> {
        let lock = self.try_lock()?;
        fault.check_available(&self.ctx)?;
        self.record(fault, None);
        let faults = self.clone();
        let running = mq_process::spawn(async move {
            let started = Instant::now();
            let ctx = faults.ctx.clone();
            // The run is a task of its own, so that a panic is recorded too.
            let observed = mq_process::spawn(async move { inject(&ctx, fault).await }).await;
            let outcome = outcome(fault, observed.unwrap_or_else(|panic| Err(panic.into())), started);
            drop(lock);
            faults.record(fault, Some(outcome.clone()));
            outcome
        });
        Ok(running.await.unwrap_or_else(|error| outcome(fault, Err(error.into()), Instant::now())))
    }
}

/// Returns what was seen if it is as expected, and otherwise an error that says what is wrong.
async fn inject(ctx: &FaultContext, fault: Fault) -> Result<Observation> {
    ctx.restore().await?;
    match fault {
        Fault::KillOrderService => orders::killed_before_end(ctx).await,
        Fault::DropWebhook => orders::webhook_dropped(ctx).await,
        Fault::PauseConsumer => consumers::paused(ctx).await,
        Fault::DeliverTwice => consumers::delivered_twice(ctx).await,
        Fault::SlowDatabase => sales::in_new_sale(ctx, |sale| sales::database_slow(ctx, sale)).await,
        Fault::RestartBroker => broker::restarted(ctx).await,
        Fault::KillMaster => broker::master_killed(ctx).await,
        Fault::FlushRedis => sales::in_new_sale(ctx, |sale| sales::redis_flushed(ctx, sale)).await,
    }
}

fn outcome(fault: Fault, observed: Result<Observation>, started: Instant) -> FaultOutcome {
    let holds = observed.is_ok();
    let (observed, observed_zh, order_id) = match observed {
        Ok(Observation { english, chinese, order_id }) => (english, Some(chinese), Some(order_id)),
        Err(error) => (format!("{error:#}"), None, None),
    };
    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    FaultOutcome { expected: fault.switch().expected.to_owned(), observed, observed_zh, order_id, holds, took_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_about_the_shop_lists_these_faults() {
        const PAGE: &str = include_str!("../../../seckill-demo/docs/shop.md");
        for FaultSwitchDescription { name, happens, expected } in Fault::ALL.map(Fault::switch) {
            let line = format!("\n| `{}` | {happens} | {expected} |\n", name.name());
            assert!(PAGE.contains(&line), "seckill-demo/docs/shop.md lacks {line}");
        }
    }
}
