//! Reports the state and the rows of one database, for `mq explain` and the console.

use std::{sync::Arc, time::Duration};

use mq_protocol::body::{BacklogReport, DatabaseReport, RelayQuery};
use tokio::time::timeout;

use super::RelayHandle;
use crate::database::{DatabaseError, SdkPool};
use crate::id::DatabaseId;
use crate::outbox::OutboxSearch;

/// A broker waits four seconds for the report.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Runs a search within its time limit. It does not wait for a database that is known to be down, or to be another one.
    pub(crate) async fn run_search<T>(
        &self,
        search: impl Future<Output = Result<T, DatabaseError>>,
    ) -> Result<T, String> {
        let renewal_error = self.relay.status().renewal_error.clone();
        if let Some(error) = renewal_error
            && (error.is_outage() || matches!(*error, DatabaseError::DatabaseChanged))
        {
            return Err(error.to_string());
        }
        match timeout(SEARCH_TIMEOUT, search).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the search has not ended within {SEARCH_TIMEOUT:?}")),
        }
    }
}
