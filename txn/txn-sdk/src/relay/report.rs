//! Responds to the queries and changes of `mq explain` and the console, from all databases of a producer group.

use std::sync::Arc;

use futures_util::{FutureExt, future::join_all};
use mq_protocol::body::{DatabaseReport, OutboxRowChange, RelayQuery, RelayReport};

use super::publisher::DatabaseReporter;
use super::table::{DatabaseEntry, DatabaseTable};
use crate::inbox::search_inbox;

pub(super) async fn report(table: Arc<DatabaseTable>, group: String, query: RelayQuery) -> RelayReport {
    let start = |entry: &DatabaseEntry| {
        report_database(entry.reported_name.clone(), entry.reporter(), entry.error().map(str::to_owned), &group, &query)
            .boxed()
    };
    let reports = Vec::from_iter(table.read().iter().filter(|entry| entry.groups.contains(&group)).map(start));
    RelayReport { databases: join_all(reports).await }
}

pub(super) async fn change_row(table: Arc<DatabaseTable>, change: OutboxRowChange) -> Result<(), String> {
    let databases: Arc<[DatabaseReporter]> = table
        .read()
        .iter()
        .filter(|entry| entry.groups.contains(&change.group))
        .filter_map(DatabaseEntry::reporter)
        .collect();
    DatabaseReporter::change_row(databases, change).await
}

async fn report_database(
    name: String,
    opened: Option<DatabaseReporter>,
    error: Option<String>,
    group: &str,
    query: &RelayQuery,
) -> DatabaseReport {
    let Some(database) = opened else {
        return DatabaseReport { name, search_error: error.clone(), error, ..DatabaseReport::default() };
    };
    let mut report = DatabaseReport { error, ..database.report(group, query).await };
    if let RelayQuery::Inbox(query) = query {
        match database.run_search(Box::pin(search_inbox(&database.pool, query))).await {
            Ok(status) => report.inbox = status,
            Err(error) => report.search_error = Some(error),
        }
    }
    report
}
