//! The requests that a replica serves although it does not lead: those about itself, and pulls while it has no master.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::AuthenticationRequest;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_store::Backend;
use tokio::time::{sleep, timeout};

use crate::error::BrokerError;
use crate::handle::NodeHandle;
use crate::peers::connection::Connection;
use crate::remoting::handlers::{consume, replica};
use crate::remoting::reply::{HandlerResult, RequestHead, ResponseResult};
use crate::remoting::request_table::{self, RequestHandlerKind};
use crate::service::{Operation, Service};

/// A consumer pulls again at once after a response without messages, so such a response is delayed.
const EMPTY_PULL_DELAY: Duration = Duration::from_millis(500);

pub(super) fn is_pull(code: i32) -> bool {
    request_table::operation(code) == Some(Operation::Pull)
}

/// Returns the response, or `None` for a one-way request. It waits for `master_timeout` if it needs the store and that
/// is closed.
pub(super) async fn respond(
    node: NodeHandle,
    files: Arc<dyn Backend>,
    from: Connection,
    request: Command,
    master_timeout: Duration,
) -> Option<Command> {
    let result = if request.code == request::GET_LOG_BYTES && node.broker().is_none() {
        replica::log_bytes_of_closed_store(files, node.config().security.authentication, &from, &request).await
    } else {
        match timeout(master_timeout, node.opened()).await {
            Ok(broker) => run(&Service::new(broker), &from, &request).await,
            _ => Err(BrokerError::store_closed()),
        }
    };
    let head = RequestHead::new(&request);
    let response = result.map_or_else(|error| head.error(&error), |response| head.address(response.into_command()));
    if is_pull(request.code) && response.code != response::SUCCESS {
        sleep(EMPTY_PULL_DELAY).await;
    }
    (!head.oneway).then_some(response)
}

async fn run(service: &Service, from: &Connection, request: &Command) -> ResponseResult {
    let reply = mq_process::catch(|| start(service, from, request)).unwrap_or_else(|_| Err(BrokerError::internal()));
    service.complete(reply).await
}

fn start(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.authenticate(from, || AuthenticationRequest::remoting(request))?;
    let row = request_table::row(request.code)?;
    let reply = match row.handler {
        _ if row.operation == Operation::Pull => consume::pull_without_master(service, from, request),
        RequestHandlerKind::Single(handler) => handler(service, from, request),
        // These are always forwarded.
        RequestHandlerKind::Send | RequestHandlerKind::Ack | RequestHandlerKind::Verdict => {
            Err(BrokerError::internal())
        }
    };
    reply.map_err(|error| row.error_for(service, from, error))
}
