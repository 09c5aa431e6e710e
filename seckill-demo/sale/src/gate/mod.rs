//! The gate of a sale admits buyers by atomic scripts in Redis. Redis may lose the gate, but must not return a wrong
//! one. So a gate is only valid on the master where it was built (`replid`), and for one epoch of the sale.
//! Otherwise it is closed. Reservations do not expire: `settle` ends each of them, once.
//!
//! The braces keep the keys of a sale on one shard of a cluster.
//!
//! ```text
//! seckill:{sale}:gate       hash  replid phase ends_ms revision epoch per_user initial left reserved sold builder builder_until
//! seckill:{sale}:purchases  hash  purchase id -> "reserved|quantity|user", "sold|…", "released|…" or "fenced"
//! seckill:{sale}:users      hash  user -> purchase id
//! ```

mod builder;
mod scripts;

use mq_client::Verdict;
use redis::Cmd;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use shop_platform::events::ReservationOutcome;
use thiserror::Error;

pub use builder::{GateBuildError, GateBuildLock};
use shop_platform::events::Purchase;

use crate::connection::{CommandError, RedisConnection, RedisUrlError};

#[derive(Debug, Error)]
pub enum GateError {
    #[error(transparent)]
    Redis(#[from] CommandError),
    #[error("unexpected reply from the gate: {0:?}")]
    Unexpected(String),
}

impl GateError {
    /// Returns true if the operation may have changed the gate.
    pub fn is_in_doubt(&self) -> bool {
        matches!(self, GateError::Redis(CommandError::InDoubt(_)) | GateError::Unexpected(_))
    }

    /// Returns true if the error lasts until an operator changes the URL or the rights.
    pub fn is_misconfiguration(&self) -> bool {
        matches!(self, GateError::Redis(CommandError::Misconfigured(_)))
    }
}

/// Why a buyer is rejected. The attempt is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateRejection {
    /// The sale has not started.
    NotStarted,
    /// The sale is not open: no gate was built, it was stopped, or Redis has restarted or failed over since.
    Closed,
    /// The user already has a purchase (with its id), or wants more units than allowed.
    Limited {
        existing_id: Option<String>,
    },
    SoldOut,
    /// A checkback rolled this purchase back before its reservation arrived.
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleReservationResult {
    Applied,
    AlreadyApplied,
    /// The gate does not have the purchase, or there is no gate. The next one will be built from the database, which knows how
    /// the purchase ended.
    Unknown,
    /// A gate is being built from what the database had a moment ago. Retry once it is there.
    Building,
}

/// Whom the gate admits. A gate goes from one phase to the next, unless an operator changes the sale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GatePhase {
    /// Nobody yet.
    Warm,
    Open,
    /// Nobody any more.
    Closed,
}

impl GatePhase {
    const ALL: [GatePhase; 3] = [GatePhase::Warm, GatePhase::Open, GatePhase::Closed];
}

/// The gate's counters: `sold + reserved + left = initial`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GateStatus {
    pub phase: GatePhase,
    /// The revision of the sale that the gate has.
    pub revision: i64,
    pub epoch: i64,
    pub initial: i64,
    pub left: i64,
    pub reserved: i64,
    pub sold: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatePurchaseRecord {
    Reservation { state: ReservationState, user_id: String },
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReservationState {
    Reserved,
    Sold,
    Released,
}

#[derive(Clone)]
pub struct RedisStockGate {
    connection: RedisConnection,
}

impl RedisStockGate {
    pub fn new(connection: RedisConnection) -> RedisStockGate {
        RedisStockGate { connection }
    }

    /// Creates a client with a connection of its own.
    pub fn connect(url: &str) -> Result<RedisStockGate, RedisUrlError> {
        RedisConnection::new(url).map(RedisStockGate::new)
    }

    /// Fails unless Redis responds, accepts writes, and grants all rights that the service needs.
    pub async fn probe(&self) -> Result<(), GateError> {
        Ok(scripts::PROBE.broadcast(&self.connection).await?)
    }

    /// Returns the epoch of the open gate if a purchase may succeed. Most buyers are rejected here, without a half
    /// message. Changes nothing.
    pub async fn peek(
        &self,
        sale_id: &str,
        user_id: &str,
        quantity: i64,
    ) -> Result<Result<i64, GateRejection>, GateError> {
        let keys = [key(sale_id, "gate"), key(sale_id, "users")];
        let arguments = |call: &mut Cmd| _ = with_keys(call, &keys).arg(user_id).arg(quantity);
        let Some(reply): Option<Vec<String>> = scripts::PEEK.run(&self.connection, arguments).await? else {
            return Ok(Err(GateRejection::Closed));
        };
        match reply.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["open", epoch] => Ok(Ok(epoch.parse().map_err(|_| GateError::Unexpected(epoch.to_owned()))?)),
            _ => Ok(Err(rejection(&reply)?)),
        }
    }

    /// Reserves units, once per purchase id. After an error that is in doubt, they may be reserved.
    pub async fn reserve(&self, purchase: &Purchase) -> Result<Result<(), GateRejection>, GateError> {
        let sale_id = &purchase.sale_id;
        let keys = keys(sale_id);
        let arguments = |call: &mut Cmd| {
            with_keys(call, &keys)
                .arg(&purchase.purchase_id)
                .arg(&purchase.user_id)
                .arg(purchase.quantity)
                .arg(purchase.epoch);
        };
        match scripts::RESERVE.run::<Option<Vec<String>>>(&self.connection, arguments).await? {
            None => Ok(Err(GateRejection::Closed)),
            Some(reply) if reply == ["reserved"] => Ok(Ok(())),
            Some(reply) => Ok(Err(rejection(&reply)?)),
        }
    }

    /// Answers a checkback. If there is no reservation, the same step blocks the id, so that it never gets one.
    pub async fn check(&self, purchase: &Purchase) -> Result<Verdict, GateError> {
        // Stale data is safe to use: order-service rejects purchases of an old gate.
        let keys = [key(&purchase.sale_id, "gate"), key(&purchase.sale_id, "purchases")];
        let arguments = |call: &mut Cmd| _ = with_keys(call, &keys).arg(&purchase.purchase_id).arg(purchase.epoch);
        let reply: String = scripts::CHECK.run(&self.connection, arguments).await?;
        match reply.as_str() {
            "commit" => Ok(Verdict::Commit),
            "rollback" => Ok(Verdict::Rollback),
            _ => Err(GateError::Unexpected(reply)),
        }
    }

    pub async fn settle(
        &self,
        sale_id: &str,
        purchase_id: &str,
        end: ReservationOutcome,
    ) -> Result<SettleReservationResult, GateError> {
        let name = match end {
            ReservationOutcome::Sold => "sold",
            ReservationOutcome::Released => "released",
            ReservationOutcome::Rejected => "rejected",
        };
        let keys = keys(sale_id);
        let arguments = |call: &mut Cmd| _ = with_keys(call, &keys).arg(purchase_id).arg(name);
        let reply: Option<String> = scripts::SETTLE.run(&self.connection, arguments).await?;
        match reply.as_deref() {
            Some("done") => Ok(SettleReservationResult::Applied),
            Some("before") => Ok(SettleReservationResult::AlreadyApplied),
            Some("unknown") | None => Ok(SettleReservationResult::Unknown),
            Some("building") => Ok(SettleReservationResult::Building),
            Some(other) => Err(GateError::Unexpected(other.to_owned())),
        }
    }

    /// Moves the gate to a phase, and adds the units that it lacks. Does nothing if there is no gate, or if it has a later
    /// revision of the sale or a later phase.
    pub async fn set(&self, sale_id: &str, revision: i64, phase: GatePhase, initial: i64) -> Result<(), GateError> {
        let keys = keys(sale_id);
        let arguments = |call: &mut Cmd| _ = with_keys(call, &keys).arg(revision).arg(phase as i64).arg(initial);
        Ok(scripts::SET.run::<()>(&self.connection, arguments).await?)
    }

    /// Returns `None` if this Redis has no gate of the sale, or none that is complete.
    pub async fn status(&self, sale_id: &str) -> Result<Option<GateStatus>, GateError> {
        let keys = [key(sale_id, "gate")];
        let arguments = |call: &mut Cmd| _ = with_keys(call, &keys);
        let reply: Option<Vec<i64>> = scripts::STATUS.run(&self.connection, arguments).await?;
        reply.as_deref().map(status).transpose()
    }

    pub async fn purchase(&self, sale_id: &str, purchase_id: &str) -> Result<Option<GatePurchaseRecord>, GateError> {
        let read = Cmd::hget(key(sale_id, "purchases"), purchase_id);
        let entry: Option<String> = self.connection.query(&read).await?;
        entry.map(|entry| parse_entry(&entry)).transpose()
    }
}

/// Everything that a gate has.
fn keys(sale_id: &str) -> [String; 3] {
    ["gate", "purchases", "users"].map(|part| key(sale_id, part))
}

fn key(sale_id: &str, part: &str) -> String {
    format!("seckill:{{{sale_id}}}:{part}")
}

/// Adds the keys of a script to its call.
fn with_keys<'c>(call: &'c mut Cmd, keys: &[String]) -> &'c mut Cmd {
    call.arg(keys.len()).arg(keys)
}

fn status(reply: &[i64]) -> Result<GateStatus, GateError> {
    match *reply {
        [phase @ 0..=2, revision, epoch, initial, left, reserved, sold] => {
            let phase = GatePhase::ALL[phase as usize];
            Ok(GateStatus { phase, revision, epoch, initial, left, reserved, sold })
        }
        _ => Err(GateError::Unexpected(format!("{reply:?}"))),
    }
}

fn rejection(reply: &[String]) -> Result<GateRejection, GateError> {
    match reply.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["early"] => Ok(GateRejection::NotStarted),
        ["closed"] => Ok(GateRejection::Closed),
        ["sold_out"] => Ok(GateRejection::SoldOut),
        ["fenced"] => Ok(GateRejection::Fenced),
        ["limited", existing_id] => {
            Ok(GateRejection::Limited { existing_id: (!existing_id.is_empty()).then(|| existing_id.to_owned()) })
        }
        _ => Err(GateError::Unexpected(format!("{reply:?}"))),
    }
}

fn parse_entry(entry: &str) -> Result<GatePurchaseRecord, GateError> {
    let unexpected = || GateError::Unexpected(entry.to_owned());
    if entry == "fenced" {
        return Ok(GatePurchaseRecord::Fenced);
    }
    let mut parts = entry.splitn(3, '|');
    let (Some(state), Some(_quantity), Some(user_id)) = (parts.next(), parts.next(), parts.next()) else {
        return Err(unexpected());
    };
    let state = match state {
        "reserved" => ReservationState::Reserved,
        "sold" => ReservationState::Sold,
        "released" => ReservationState::Released,
        _ => return Err(unexpected()),
    };
    Ok(GatePurchaseRecord::Reservation { state, user_id: user_id.to_owned() })
}
