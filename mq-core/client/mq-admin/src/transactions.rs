//! Half messages: lists those without a verdict and the parked ones, shows the history of one, and settles it by hand.
//! Only Checkback's brokers support these requests.

use std::time::{Duration, Instant};

use mq_client::ClientError;
use mq_protocol::body::{
    AuditLine, TxnActionRequest, TxnActionResult, TxnDetails, TxnListQuery, TxnPage, TxnResumeAllRequest,
    TxnResumeAllResult, TxnSelector, to_json,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;

use crate::{Admin, Master};

impl Admin {
    /// Returns what one request finds. The broker scans only a part of its list, so an empty page may have a next one.
    pub async fn transactions(&self, broker: &Master, query: &TxnListQuery) -> Result<TxnPage, ClientError> {
        self.read(broker, Command::request(request::TXN_LIST).with_body(to_json(query))).await
    }

    /// Asks for further pages until the query's limit is reached, the list ends, or `max_time` has passed.
    pub async fn search_transactions(
        &self,
        broker: &Master,
        query: &TxnListQuery,
        max_time: Duration,
    ) -> Result<TxnPage, ClientError> {
        let started = Instant::now();
        let mut page = self.transactions(broker, query).await?;
        while let Some(from) = page.next
            && page.rows.len() < query.limit
            && started.elapsed() < max_time
        {
            // A broker reads only `limit` parked copies before it filters them.
            let rest = TxnListQuery { from, limit: TxnListQuery::MAX_ROWS, ..query.clone() };
            let more = self.transactions(broker, &rest).await?;
            page.rows.extend(more.rows);
            page.next = more.next;
        }
        if let Some(surplus) = page.rows.get(query.limit) {
            page.next = if query.parked { surplus.parked } else { surplus.half };
            page.rows.truncate(query.limit);
        }
        Ok(page)
    }

    /// Returns a half and its history. `None`: the broker does not know the half, or not any more.
    pub async fn transaction(&self, broker: &Master, name: &TxnSelector) -> Result<Option<TxnDetails>, ClientError> {
        match self.read(broker, Command::request(request::TXN_SHOW).with_body(to_json(name))).await {
            Ok(shown) => Ok(Some(shown)),
            Err(ClientError::Call(error)) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Has the broker ask the producer about a half now. Returns the broker's response as text.
    pub async fn check_transaction(&self, broker: &Master, action: &TxnActionRequest) -> Result<String, ClientError> {
        self.settle(broker, request::TXN_CHECK, action).await
    }

    /// Commits or rolls back a half. Returns the broker's response as text.
    pub async fn resolve_transaction(&self, broker: &Master, action: &TxnActionRequest) -> Result<String, ClientError> {
        self.settle(broker, request::TXN_RESOLVE, action).await
    }

    /// Has the broker ask about a parked half again. Returns the broker's response as text.
    pub async fn resume_transaction(&self, broker: &Master, action: &TxnActionRequest) -> Result<String, ClientError> {
        self.settle(broker, request::TXN_RESUME, action).await
    }

    /// Has the broker ask again about all parked half messages on a page.
    pub async fn resume_transactions(
        &self,
        broker: &Master,
        action: &TxnResumeAllRequest,
    ) -> Result<TxnResumeAllResult, ClientError> {
        self.read(broker, Command::request(request::TXN_RESUME_ALL).with_body(to_json(action))).await
    }

    /// Returns the newest lines of a broker's audit, newest first.
    pub async fn audit(&self, broker: &Master) -> Result<Vec<AuditLine>, ClientError> {
        self.read(broker, Command::request(request::LIST_AUDIT)).await
    }

    async fn settle(&self, broker: &Master, code: i32, action: &TxnActionRequest) -> Result<String, ClientError> {
        Ok(self.read::<TxnActionResult>(broker, Command::request(code).with_body(to_json(action))).await?.done)
    }
}
