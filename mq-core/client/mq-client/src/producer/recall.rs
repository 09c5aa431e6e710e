//! Recalls a delayed message before it is delivered.

use mq_protocol::ByteString;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{RecallMessage, RecallMessageResponse};
use mq_protocol::recall::RecallHandle;

use super::Producer;
use crate::client::{FailoverRetryPolicy, RequestOptions};
use crate::error::{CallError, ClientError, RouteError};

impl Producer {
    /// Recalls the message whose receipt has this handle, and returns its id. The broker rejects this after the
    /// delivery time, and always unless `recallMessageEnable=true`. Repeating it is safe.
    ///
    /// # Errors
    ///
    /// [`ClientError::Invalid`] if the handle cannot be decoded. [`ClientError::Route`] if the route lacks the handle's
    /// broker. [`ClientError::Call`] if the broker rejects the recall, or does not respond within the send timeout.
    pub async fn recall(&self, handle: &str) -> Result<ByteString, ClientError> {
        let decoded = RecallHandle::decode(handle).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let known = self.inner().routes.for_sending(&decoded.topic).await?;
        if known.writable.iter().all(|queue| queue.broker_name != *decoded.broker_name) {
            Box::pin(self.inner().refresh_cluster(&decoded.topic)).await;
        }
        let view = self.inner().cluster.view.load_full();
        // A drained broker takes recalls until it is removed.
        let is_removed = view.is_removed(&decoded.broker_name);
        let broker = if is_removed { view.resolve(&decoded.broker_name) } else { &*decoded.broker_name };
        let route = self.inner().routes.for_sending(&decoded.topic).await?;
        let no_broker = || RouteError::NoBroker { topic: decoded.topic.clone(), broker: decoded.broker_name.clone() };
        let address = route.master(broker).ok_or_else(no_broker)?;
        let header = RecallMessage {
            producer_group: Some(self.0.group.clone()),
            topic: decoded.topic.clone(),
            recall_handle: handle.into(),
            bname: Some(broker.into()),
        };
        let command = Command::request_with(request::RECALL_MESSAGE, &header);
        let options = RequestOptions::with_timeout(self.0.options.send_timeout, FailoverRetryPolicy::IfNotApplied);
        let response = self.inner().call_master_with(address, &command, options).await?;
        let recalled: Result<RecallMessageResponse, _> = response.header();
        let recalled = recalled.map_err(|error| CallError::unreadable(address, request::RECALL_MESSAGE, error))?;
        Ok(recalled.msg_id)
    }
}
