//! Finds the outboxes in other schemas whose rows wait for no relay, such as that of a tenant with tables of its own.
//!
//! Their leases tell whether any relay serves them, so relays need not know each other. One task visits one schema at a time, so the
//! load does not grow with the number of schemas or databases.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::sleep;

use super::table::DatabaseTable;
use crate::database::{
    DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlFuture, SqlOutput, SqlRow, SqlTransactionPurpose, Statement,
};
use crate::tables::lease::{self, LEASE_DURATION};

/// The pause before each round. It lets relays that have started together take their leases.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before each database and each schema. A round over 5,000 schemas takes over four minutes.
const VISIT_INTERVAL: Duration = Duration::from_millis(50);
/// A tenant's migration must not hold a connection that publishes rows.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn search_repeatedly(table: Arc<DatabaseTable>) {
    let databases = table.read().len();
    loop {
        sleep(ROUND_INTERVAL).await;
        let mut catalogs = BTreeSet::new();
        for index in 0..databases {
            sleep(VISIT_INTERVAL).await;
            if let Err(error) = Box::pin(search(&table, index, &mut catalogs)).await {
                tracing::debug!(%error, "the other schemas of a database cannot be listed");
            }
        }
    }
}

/// Returns the name and the pool of a database. `None`: it is not usable.
fn usable_database(table: &DatabaseTable, index: usize) -> Option<(String, SdkPool)> {
    let entries = table.read();
    let entry = &entries[index];
    if entry.error().is_some() {
        return None;
    }
    let reporter = entry.reporter()?;
    Some((entry.name.clone(), reporter.pool.with_lock_timeout(LOCK_TIMEOUT)))
}

async fn search(table: &DatabaseTable, index: usize, catalogs: &mut BTreeSet<String>) -> Result<(), DatabaseError> {
    let Some((database, pool)) = usable_database(table, index) else { return Ok(()) };
    let schemas = list_schemas(&pool, catalogs).await?;
    table.update_unserved(index, |unserved| unserved.retain(|name| schemas.contains_key(name)));
    for (name, quoted) in schemas {
        sleep(VISIT_INTERVAL).await;
        match is_unserved(&pool, quoted).await {
            Ok(true) => table.update_unserved(index, |unserved| {
                if unserved.insert(name.clone()) {
                    tracing::warn!(
                        %database,
                        schema = name.as_str(),
                        "rows wait in the checkback_outbox of another schema, because no relay serves it: start one with \
                         --schema, or add the schema to the relay's file"
                    );
                }
            }),
            Ok(false) => table.update_unserved(index, |unserved| {
                unserved.remove(&name);
            }),
            Err(error) if error.is_outage() => return Err(error),
            Err(error) => tracing::debug!(%database, schema = name.as_str(), %error, "an outbox cannot be read"),
        }
    }
    Ok(())
}

/// The quoted name of each schema, by its name.
type Schemas = BTreeMap<String, Arc<str>>;

/// Returns the other schemas whose outbox and leases this user may read. `catalogs` has the databases and users of this round, so
/// that a relay of many tenants visits their schemas only once.
async fn list_schemas(pool: &SdkPool, catalogs: &mut BTreeSet<String>) -> Result<Schemas, DatabaseError> {
    let mut reader = pool.reader();
    let Some(catalog) = Query::new(Statement::SelectCatalog).run(&mut reader).await?.rows.pop() else {
        return Ok(Schemas::new());
    };
    if !catalogs.insert(catalog.text("name")?) {
        return Ok(Schemas::new());
    }
    let rows = Query::new(Statement::ListOtherSchemas).run(&mut reader).await?.rows;
    let read = |row: &SqlRow| Ok((row.text("name")?, Arc::<str>::from(row.text("quoted")?)));
    rows.iter().map(read).collect()
}

/// Says whether the first row has waited for longer than a takeover takes, while no relay holds a lease. A relay that leads any group
/// of the outbox reports the other groups itself.
async fn is_unserved(pool: &SdkPool, schema: Arc<str>) -> Result<bool, DatabaseError> {
    let mut tx = pool.begin(SqlTransactionPurpose::Read).await?;
    let mut other = SchemaExecutor { tx: &mut tx, schema };
    let first_row = Query::new(Statement::SelectBacklogs).bind("after", i64::MIN).bind("limit", 1_i64);
    let age_ms = first_row.run(&mut other).await?.number("age_ms")?;
    let is_waiting = age_ms.is_some_and(|age_ms| age_ms > LEASE_DURATION.as_millis() as i64);
    let is_unserved = is_waiting && lease::select_holders(&mut other).await?.is_empty();
    tx.commit().await?;
    Ok(is_unserved)
}

/// Runs queries on the tables of another schema.
struct SchemaExecutor<'t> {
    tx: &'t mut dyn SqlExecutor,
    schema: Arc<str>,
}

impl SqlExecutor for SchemaExecutor<'_> {
    fn engine(&self) -> Engine {
        self.tx.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        self.tx.run(query.in_schema(self.schema.clone()))
    }
}
