//! Measures a consumer on a full inbox whose rows expire, in turn with a consumer on an empty inbox.

use anyhow::Result;
use mq_bench::measurement::Measurement;
use mq_bench::statistics::alternating_order;

use super::database::InboxDatabase;
use super::{ExpiryBench, RETENTION_MS};
use crate::inbox::run_and_read_metric;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::DeployedDatabase;

/// The cleaner stops with the load, so it is always a round behind. With 100, even the fastest one would leave more rows.
const DUE_ROWS_PER_100_MESSAGES: i64 = 110;

pub(super) async fn measure(bench: &ExpiryBench<'_>, engine: DatabaseEngine) -> Result<[Measurement; 2]> {
    let options = bench.options;
    let label = engine.label();
    let rows = options.full_rows;
    let server = Box::pin(DeployedDatabase::start(engine, bench.directory)).await?;
    let mut full = InboxDatabase::create(&server).await?;
    // A short run creates the tables, and rows with the subscription's id.
    run_and_read_metric(&mut bench.consumer(&full, 0, 0.0)?).await?;
    let handled_before = full.count_effects().await?;
    let start_ms = full.fill(rows).await?;
    let step_ms = RETENTION_MS / rows * DUE_ROWS_PER_100_MESSAGES / 100;

    let mut rates = [Vec::new(), Vec::new()];
    for turn in alternating_order(options.runs, rates.len()) {
        let mut consumer = if turn == 0 {
            let handled = full.count_effects().await?;
            let mut consumer = bench.consumer(&full, handled_before + handled, options.seconds)?;
            consumer.args(["--expiry-start-ms", &(start_ms + handled * step_ms).to_string()]);
            consumer.args(["--expiry-step-ms", &step_ms.to_string()]);
            consumer
        } else {
            // The purge of the last run must not slow the reference down. Autovacuum starts only after far more deletions.
            if engine == DatabaseEngine::MariaDb {
                full.reclaim().await?;
            }
            bench.consumer(&InboxDatabase::create(&server).await?, 0, options.seconds)?
        };
        let rate = run_and_read_metric(&mut consumer).await?;
        eprintln!("{label}, {} inbox: {rate:.0}/s", ["full", "empty"][turn]);
        rates[turn].push(rate);
    }
    let rows_after = full.count_rows().await?;
    let handled = full.count_effects().await?;
    let deleted = rows + handled - rows_after;
    let case = format!("{label}, `on_batch` on {rows} rows that expire");
    Ok([
        Measurement::paired(format!("{case}: messages/s; beside an empty inbox"), &rates[0], &rates[1]),
        Measurement::new(format!("{case}: rows deleted for each new one"), deleted as f64 / handled as f64),
    ])
}
