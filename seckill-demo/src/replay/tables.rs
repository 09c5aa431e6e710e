//! Reads the tables that the processes of a replay leave.

use std::collections::BTreeMap;

use anyhow::Result;
use sea_orm::{ConnectOptions, ConnectionTrait, Database, DbBackend, FromQueryResult, QueryResult, Statement};
use shop_simulators::gateway::tables::intent;

use super::outcome::RedPacketAudit;
use crate::stack::programs::ProcessSpecFactory;
use crate::stack::shop::retry;

/// Compares the money in each order's packets with the charges that the gateway has kept.
pub(super) async fn audit(programs: &ProcessSpecFactory) -> Result<RedPacketAudit> {
    let charges = charges(programs).await?;
    let paid: Vec<_> = charges.into_iter().filter(|it| it.kept_minor() > 0).map(|it| it.order_id).collect();
    let mut issued = BTreeMap::<String, i64>::new();
    for row in query(programs, "red-packets", "SELECT order_id, amount_minor FROM red_packets").await? {
        *issued.entry(row.try_get_by_index(0)?).or_default() += row.try_get_by_index::<i64>(1)?;
    }
    Ok(RedPacketAudit::new(&paid, &issued))
}

/// Returns the gateway's charges, oldest first.
pub(super) async fn charges(programs: &ProcessSpecFactory) -> Result<Vec<intent::Model>> {
    let rows =
        query(programs, "gateway", "SELECT * FROM payment_intents WHERE charged_ms IS NOT NULL ORDER BY rowid").await?;
    rows.iter().map(|row| Ok(intent::Model::from_query_result(row, "")?)).collect()
}

pub(super) async fn numbers(programs: &ProcessSpecFactory, service: &str, sql: &str) -> Result<Vec<i64>> {
    query(programs, service, sql).await?.iter().map(|row| Ok(row.try_get_by_index::<i64>(0)?)).collect()
}

/// Retries, because a service that restarts locks its file for a moment.
async fn query(programs: &ProcessSpecFactory, service: &str, sql: &str) -> Result<Vec<QueryResult>> {
    let read = || async {
        let mut options = ConnectOptions::new(format!("sqlite://{}?mode=ro", programs.database(service).display()));
        options.sqlx_logging(false);
        let db = Database::connect(options).await?;
        anyhow::Ok(db.query_all_raw(Statement::from_string(DbBackend::Sqlite, sql)).await?)
    };
    retry(&format!("the database of {service}"), read).await
}
