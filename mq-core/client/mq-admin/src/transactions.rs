//! Half messages: lists those without a verdict and the parked ones, shows the history of one, and settles it by hand.
//! Only Checkback's brokers support these requests.

use mq_client::ClientError;
use mq_protocol::body::{
    AuditLine, TxnActionRequest, TxnActionResult, TxnDetails, TxnListQuery, TxnPage, TxnResumeAllRequest,
    TxnResumeAllResult, TxnSelector, to_json,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;

use crate::{Admin, Master};

impl Admin {
    pub async fn transactions(&self, broker: &Master, query: &TxnListQuery) -> Result<TxnPage, ClientError> {
        self.read(broker, Command::request(request::TXN_LIST).with_body(to_json(query))).await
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
