//! Reports the state and the rows of one database, for `mq explain` and the console, and changes a rejected row for them.

use std::{sync::Arc, time::Duration};

use mq_protocol::body::{BacklogReport, DatabaseReport, OutboxRowChange, RelayQuery};
use tokio::time::timeout;

use super::RelayHandle;
use crate::database::{DatabaseError, SdkPool};
use crate::id::DatabaseId;
use crate::outbox::{OutboxSearch, OutboxTable};

/// A broker waits four seconds for the report.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// It waits as long for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// An opened database of a relay.
#[derive(Clone)]
pub(crate) struct DatabaseReporter {
    pub(crate) name: String,
    pub(crate) id: DatabaseId,
    pub(crate) pool: SdkPool,
    pub(crate) relay: Arc<RelayHandle>,
}

impl DatabaseReporter {
    /// Leaves the inbox to the caller, because only a relay for other languages searches it.
    pub(crate) async fn report(&self, group: &str, query: &RelayQuery) -> DatabaseReport {
        let mut search = OutboxSearch::default();
        let searched = match query {
            RelayQuery::OldestRows => self.run_search(Box::pin(search.find_oldest(&self.pool))).await,
            RelayQuery::Key(key) => self.run_search(Box::pin(search.find_key(&self.pool, key))).await,
            RelayQuery::Inbox(_) => Ok(()),
        };
        let status = self.relay.status();
        let backlogs = status.backlogs(&[group.to_owned()]).into_iter().map(|(group, backlog)| {
            let report = BacklogReport {
                rows: backlog.rows,
                rejected_rows: backlog.rejected_rows,
                oldest_row_age_ms: backlog.oldest_row_age.as_millis() as u64,
                has_relay: backlog.has_relay,
            };
            (group, report)
        });
        let mut report = DatabaseReport {
            name: self.name.clone(),
            id: Some(self.id.to_string()),
            error: status.error(),
            is_steady_leader: status.is_steady_leader(group),
            backlogs: backlogs.collect(),
            rows: search.found,
            inbox: None,
            search_error: searched.err().or(search.limit_reached),
        };
        // A row may be newer than the last count.
        for row in &report.rows {
            let has_relay = status.of_group(&row.group).has_relay;
            report.backlogs.entry(row.group.clone()).or_insert(BacklogReport { has_relay, ..BacklogReport::default() });
        }
        report
    }

    /// Retries or discards a rejected row in the one of `databases` that the change names. The error is the reason for the operator.
    pub(crate) async fn change_row(databases: Arc<[Self]>, change: OutboxRowChange) -> Result<(), String> {
        let named = Vec::from_iter(databases.iter().filter(|database| database.id.to_string() == change.database));
        let [database] = named[..] else {
            return Err(format!(
                "it has opened {} databases with the id {}, and needs one",
                named.len(),
                change.database
            ));
        };
        database.check_usable()?;
        let table = OutboxTable::on(database.pool.clone());
        match timeout(CHANGE_TIMEOUT, Box::pin(table.change_rejected(&change))).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Ok(false)) => Err(format!("the outbox has no rejected row {} with this message", change.seq)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => {
                Err(format!("its database has not responded within {CHANGE_TIMEOUT:?}, and may still change the row"))
            }
        }
    }

    /// Fails for a database that is known to be down, or to be another one.
    fn check_usable(&self) -> Result<(), String> {
        let renewal_error = self.relay.status().renewal_error.clone();
        if let Some(error) = renewal_error
            && (error.is_outage() || matches!(*error, DatabaseError::DatabaseChanged))
        {
            return Err(error.to_string());
        }
        Ok(())
    }

    /// Runs a search within its time limit.
    pub(crate) async fn run_search<T>(
        &self,
        search: impl Future<Output = Result<T, DatabaseError>>,
    ) -> Result<T, String> {
        self.check_usable()?;
        match timeout(SEARCH_TIMEOUT, search).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the search has not ended within {SEARCH_TIMEOUT:?}")),
        }
    }
}
