//! The course of a flash sale: when it opens and ends, and what operators change meanwhile. The database only records the
//! desired state. The service that runs the gate reads it here and follows.
//!
//! A gate never goes back to an older revision or epoch, so it must not follow a change that a failover loses. All transactions
//! here therefore use the producer, which waits for the standby.

use sea_orm::{
    ColumnTrait, Condition, DatabaseConnection, DbBackend, DbErr, EntityTrait, PaginatorTrait, QueryFilter, QueryOrder,
    Select,
};
use shop_platform::clock::Clock;
use shop_platform::sales::{
    GateStockSnapshot, GateStockSnapshotRequest, NewSale, SaleListQuery, SaleStage, StockReleaseRequest,
};
use shop_platform::service::Transaction;
use shop_platform::{access, database, money};
use txn_sdk::TxnProducer;

use super::sales::{self, MAX_UNITS, SaleError};
use super::stock;
use super::tables::sale::{Column, Entity, Model};
use super::tables::top_up;

/// How long a sale is listed after its end. The service that runs its gate may have been down when it ended.
const LISTED_AFTER_END_MS: i64 = 24 * 3_600_000;
/// A start this long ago is a mistake, and not just the time that the request took.
const LATE_START_MS: i64 = 60_000;
/// A later time is probably not in milliseconds.
const MAX_LEAD_TIME_MS: i64 = 366 * 24 * 3_600_000;

pub(super) fn check_times(new: &NewSale, now_ms: i64) -> Result<(), SaleError> {
    let is_late = |time_ms: i64| time_ms <= now_ms - LATE_START_MS;
    let is_far = |time_ms: i64| time_ms > now_ms + MAX_LEAD_TIME_MS;
    if new.starts_ms.is_some_and(is_late) {
        return Err(SaleError::Times("starts_ms is in the past: send Unix milliseconds"));
    }
    let is_over_at_once =
        |ends_ms: i64| ends_ms <= now_ms || new.starts_ms.is_some_and(|starts_ms| ends_ms <= starts_ms);
    if new.ends_ms.is_some_and(is_over_at_once) {
        return Err(SaleError::Times("ends_ms must be in the future, and after starts_ms: send Unix milliseconds"));
    }
    if [new.starts_ms, new.ends_ms].into_iter().flatten().any(is_far) {
        return Err(SaleError::Times("a sale starts and ends within a year: send Unix milliseconds"));
    }
    Ok(())
}

/// Selects the sales that were not over at this time.
fn running_since(since_ms: i64) -> Select<Entity> {
    let is_unset_or_later = |column: Column| Condition::any().add(column.is_null()).add(column.gt(since_ms));
    Entity::find().filter(is_unset_or_later(Column::StoppedMs)).filter(is_unset_or_later(Column::EndsMs))
}

pub(super) async fn count_running(db: &DatabaseConnection, now_ms: i64) -> Result<u64, DbErr> {
    running_since(now_ms).count(db).await
}

pub(super) struct CampaignStore {
    pub(super) db: DatabaseConnection,
    pub(super) txn: TxnProducer<DatabaseConnection>,
    pub(super) clock: Clock,
}

impl CampaignStore {
    /// Lists the sales that are not over, or ended within the last day.
    pub(super) async fn list_recent(&self, query: SaleListQuery) -> Result<Vec<Model>, SaleError> {
        let recent = running_since(self.clock.now_ms() - LISTED_AFTER_END_MS).order_by_asc(Column::Id);
        // SQLite has no standby, and a transaction would wait for its one write lock.
        if !query.confirmed || self.db.get_database_backend() == DbBackend::Sqlite {
            return Ok(recent.all(&self.db).await?);
        }
        let tx = self.txn.begin().await?;
        let sales = recent.all(&tx).await?;
        tx.rollback_and_confirm().await?;
        Ok(sales)
    }

    /// Commits [`sales::plan_gate`].
    pub(super) async fn plan_gate(
        &self,
        id: &str,
        lost: GateStockSnapshotRequest,
    ) -> Result<GateStockSnapshot, SaleError> {
        let tx = self.txn.begin().await?;
        let plan = sales::plan_gate(&tx, id, lost).await?;
        tx.commit().await?;
        Ok(plan)
    }

    /// Opens the sale now.
    pub(super) async fn start(&self, id: &str) -> Result<Model, SaleError> {
        self.change(id, |sale, now_ms| (Some(sale.started_ms.unwrap_or(now_ms)), None)).await
    }

    /// Lets the sale open when it was planned to. One without a planned start opens now.
    pub(super) async fn warm_up(&self, id: &str) -> Result<Model, SaleError> {
        self.change(id, |sale, now_ms| match sale.starts_ms {
            Some(starts_ms) if starts_ms > now_ms && sale.stopped_ms.is_some() => (None, None),
            Some(starts_ms) if starts_ms > now_ms => (sale.started_ms, None),
            _ => (Some(sale.started_ms.unwrap_or(now_ms)), None),
        })
        .await
    }

    /// Closes the sale until somebody starts it again. Its units stay set aside until [`Self::release`].
    pub(super) async fn stop(&self, id: &str) -> Result<Model, SaleError> {
        self.change(id, |sale, now_ms| (sale.started_ms, Some(sale.stopped_ms.unwrap_or(now_ms)))).await
    }

    /// Changes `started_ms` and `stopped_ms` to what `wanted` returns.
    async fn change(
        &self,
        id: &str,
        wanted: impl Fn(&Model, i64) -> (Option<i64>, Option<i64>),
    ) -> Result<Model, SaleError> {
        let (tx, before) = self.begin_change(id).await?;
        self.require_not_ended(&before)?;
        let (started_ms, stopped_ms) = wanted(&before, self.clock.now_ms());
        if (started_ms, stopped_ms) == (before.started_ms, before.stopped_ms) {
            tx.rollback_and_confirm().await?;
            return Ok(before);
        }
        // A sale that never had a gate has admitted nobody.
        let holds_stock = stopped_ms.is_none() || (before.holds_stock && before.epoch > 0);
        commit_change(tx, &before, Model { started_ms, stopped_ms, holds_stock, ..before.clone() }).await
    }

    /// Gives the units of a sale that is over back to its product. Changes nothing while the queue has purchases that the gate
    /// admitted, because other orders could take their units.
    pub(super) async fn release(&self, id: &str, gate: StockReleaseRequest) -> Result<Model, SaleError> {
        let (tx, before) = self.begin_change(id).await?;
        if !before.holds_stock || !gate.is_drained(&before) || !SaleStage::at(&before, self.clock.now_ms()).is_over() {
            tx.rollback_and_confirm().await?;
            return Ok(before);
        }
        commit_change(tx, &before, Model { holds_stock: false, ..before.clone() }).await
    }

    /// Releases the sales that have been over for a day. The flash sale no longer lists them, so it never will.
    pub(super) async fn release_expired(&self) -> Result<(), SaleError> {
        let since_ms = self.clock.now_ms() - LISTED_AFTER_END_MS;
        let is_expired = Condition::any().add(Column::EndsMs.lte(since_ms)).add(Column::StoppedMs.lte(since_ms));
        for sale in Entity::find().filter(Column::HoldsStock.eq(true)).filter(is_expired).all(&self.db).await? {
            tracing::warn!(sale.id, "the flash sale has not released this sale's units within a day; releasing them");
            self.release(&sale.id, StockReleaseRequest { revision: sale.revision, left_units: i64::MAX }).await?;
        }
        Ok(())
    }

    /// Adds units, once per key.
    pub(super) async fn top_up(&self, id: &str, key: &str, units: i64) -> Result<Model, SaleError> {
        if !access::is_valid_id(key) {
            return Err(SaleError::Key);
        }
        money::check_range("units", units, MAX_UNITS)?;
        let (tx, before) = self.begin_change(id).await?;
        let created_ms = self.clock.now_ms();
        let added = top_up::Model { sale_id: id.to_owned(), idempotency_key: key.to_owned(), units, created_ms };
        // A repeated key is detected by the failing insert. Reading it first would take a snapshot, and MariaDB rejects
        // the product's update if that row has changed since the snapshot.
        if let Err(error) = database::insert_all::<top_up::ActiveModel>(&tx, vec![added]).await {
            tx.rollback().await;
            let (tx, sale) = self.begin_change(id).await?;
            let used = top_up::Entity::find_by_id((id.to_owned(), key.to_owned())).one(&tx).await?.ok_or(error)?;
            tx.rollback_and_confirm().await?;
            return if used.units == units { Ok(sale) } else { Err(SaleError::KeyReused(used.units)) };
        }
        self.require_not_ended(&before)?;
        let mut after = before.clone();
        after.initial_units += units;
        after.added_units += units;
        after.left_units += units;
        if after.initial_units > MAX_UNITS {
            return Err(SaleError::TooManyUnits { id: after.id });
        }
        commit_change(tx, &before, after).await
    }

    async fn begin_change(&self, id: &str) -> Result<(Transaction, Model), SaleError> {
        let tx = self.txn.begin().await?;
        let sale = sales::lock(&tx, id).await?.ok_or_else(|| SaleError::Unknown(id.to_owned()))?;
        Ok((tx, sale))
    }

    fn require_not_ended(&self, sale: &Model) -> Result<(), SaleError> {
        let has_ended = SaleStage::at(sale, self.clock.now_ms()) == SaleStage::Ended;
        if has_ended { Err(SaleError::Ended(sale.id.clone())) } else { Ok(()) }
    }
}

/// Saves the sale, and adjusts its product's stock. For example, a sale that grows from 10 to 15 units takes 5 from the
/// product. Fails if the product has too few units.
async fn commit_change(tx: Transaction, before: &Model, mut after: Model) -> Result<Model, SaleError> {
    let held = |sale: &Model| if sale.holds_stock { sale.left_units } else { 0 };
    after.revision += 1;
    sales::save(&tx, &after).await?;
    stock::take(&tx, &after.product, held(&after) - held(before)).await?;
    tx.commit().await?;
    Ok(after)
}
