//! Runs the function with which a relay responds to an operator's queries.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use mq_protocol::body::{RelayQuery, RelayReport};
use tokio::sync::Semaphore;

/// Further queries are rejected, so that operators cannot keep the relay's databases busy.
const MAX_CONCURRENT_QUERIES: usize = 16;

type ReportFuture = Pin<Box<dyn Future<Output = RelayReport> + Send>>;

#[derive(Clone)]
pub(crate) struct RelayResponder {
    report: Arc<dyn Fn(RelayQuery) -> ReportFuture + Send + Sync>,
    permits: Arc<Semaphore>,
}

impl RelayResponder {
    pub(super) fn new<F>(report: impl Fn(RelayQuery) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = RelayReport> + Send + 'static,
    {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES));
        Self { report: Arc::new(move |query| Box::pin(report(query))), permits }
    }

    /// The error is the reason for the operator.
    pub(crate) async fn respond(&self, query: RelayQuery) -> Result<RelayReport, &'static str> {
        let _permit = self.permits.try_acquire().or(Err("it is busy with other queries; try again"))?;
        Ok((self.report)(query).await)
    }
}
