//! Runs the functions with which a relay responds to an operator's queries and changes.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use mq_protocol::body::{OutboxRowChange, RelayQuery, RelayReport};
use tokio::sync::Semaphore;

/// Further queries are rejected, so that operators cannot keep the relay's databases busy.
const MAX_CONCURRENT_QUERIES: usize = 16;
const BUSY: &str = "it is busy with other queries; try again";

type ReportFuture = Pin<Box<dyn Future<Output = RelayReport> + Send>>;
type ChangeFuture = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

#[derive(Clone)]
pub(crate) struct RelayResponder {
    report: Arc<dyn Fn(RelayQuery) -> ReportFuture + Send + Sync>,
    change: Arc<dyn Fn(OutboxRowChange) -> ChangeFuture + Send + Sync>,
    permits: Arc<Semaphore>,
}

impl RelayResponder {
    pub(super) fn new<F, C>(
        report: impl Fn(RelayQuery) -> F + Send + Sync + 'static,
        change: impl Fn(OutboxRowChange) -> C + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = RelayReport> + Send + 'static,
        C: Future<Output = Result<(), String>> + Send + 'static,
    {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES));
        Self {
            report: Arc::new(move |query| Box::pin(report(query))),
            change: Arc::new(move |row| Box::pin(change(row))),
            permits,
        }
    }

    /// The error is the reason for the operator.
    pub(crate) async fn respond(&self, query: RelayQuery) -> Result<RelayReport, &'static str> {
        let _permit = self.permits.try_acquire().or(Err(BUSY))?;
        Ok((self.report)(query).await)
    }

    /// The error is the reason for the operator.
    pub(crate) async fn change_row(&self, change: OutboxRowChange) -> Result<(), String> {
        let _permit = self.permits.try_acquire().map_err(|_| BUSY.to_owned())?;
        (self.change)(change).await
    }
}
