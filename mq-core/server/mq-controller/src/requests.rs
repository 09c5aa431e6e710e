//! Translates the requests of replicas and peers into calls of the controller. `tools.rs` has those of Apache's
//! mqadmin.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group;

use crate::controller::Controller;
use crate::error::ControllerError;
use crate::liveness::ConnectionId;
use crate::tools;

/// A command enters the log even if it is rejected there. The largest valid one has about 1.5 KiB.
const MAX_COMMAND_BYTES: usize = 8 << 10;

pub enum ReadyOrDeferredResponse {
    Now(Command),
    /// The response waits for openraft, for a few seconds at most. Later requests of the connection must not wait for
    /// it.
    Later(Pin<Box<dyn Future<Output = Command> + Send>>),
}

/// Returns true if the request is one for [`Controller::handle`].
#[must_use]
pub fn is_for_controller(code: i32) -> bool {
    matches!(
        code,
        request::REPLICA_HEARTBEAT
            | request::GROUP_COMMAND
            | request::GET_GROUPS
            | request::CHANGE_CONTROLLER_MEMBERS
            | request::RAFT_APPEND
            | request::RAFT_VOTE
            | request::RAFT_SNAPSHOT
            | request::RAFT_IDENTIFY
            | request::CONTROLLER_ELECT_MASTER
            | request::CONTROLLER_GET_REPLICA_INFO
            | request::CONTROLLER_GET_METADATA_INFO
            | request::CONTROLLER_GET_SYNC_STATE_DATA
            | request::UPDATE_CONTROLLER_CONFIG
            | request::GET_CONTROLLER_CONFIG
            | request::CLEAN_BROKER_DATA
    )
}

impl Controller {
    pub fn handle(self: &Arc<Self>, connection: ConnectionId, command: &Command) -> ReadyOrDeferredResponse {
        if command.code == request::REPLICA_HEARTBEAT {
            let heartbeat_response =
                group::decode(&command.body).map(|heartbeat| self.heartbeat(&heartbeat, connection));
            let response = heartbeat_response.map(|heartbeat_response| ok(command, to_json(&heartbeat_response)));
            return ReadyOrDeferredResponse::Now(response.unwrap_or_else(|error| reject(command, &error.into())));
        }
        let controller = Arc::clone(self);
        let command = command.clone();
        ReadyOrDeferredResponse::Later(Box::pin(async move {
            dispatch(&controller, &command).await.unwrap_or_else(|rejection| reject(&command, &rejection))
        }))
    }
}

async fn dispatch(controller: &Controller, command: &Command) -> Result<Command, ControllerError> {
    match command.code {
        request::GROUP_COMMAND => {
            if command.body.len() > MAX_COMMAND_BYTES {
                return Err(ControllerError::TooLarge { bytes: command.body.len(), limit: MAX_COMMAND_BYTES });
            }
            Ok(ok(command, to_json(&controller.decide(group::decode(&command.body)?).await?)))
        }
        request::GET_GROUPS => Ok(ok(command, to_json(&controller.groups().await?))),
        request::CHANGE_CONTROLLER_MEMBERS => {
            let change = group::decode(&command.body)?;
            Ok(ok(command, to_json(&controller.node.change_members(change).await?)))
        }
        request::CONTROLLER_ELECT_MASTER => tools::elect_master(controller, command).await,
        request::CONTROLLER_GET_REPLICA_INFO => tools::replica_info(controller, command).await,
        request::CONTROLLER_GET_METADATA_INFO => tools::metadata(controller, command),
        request::CONTROLLER_GET_SYNC_STATE_DATA => tools::in_sync_sets(controller, command).await,
        request::GET_CONTROLLER_CONFIG => Ok(tools::settings(controller, command)),
        request::UPDATE_CONTROLLER_CONFIG => Err(ControllerError::FixedSettings),
        request::CLEAN_BROKER_DATA => tools::forget(controller, command).await,
        _ => Ok(ok(command, controller.node.serve_peer(command).await?)),
    }
}

fn ok(command: &Command, body: Bytes) -> Command {
    command.response(response::SUCCESS).with_body(body)
}

fn reject(command: &Command, rejection: &ControllerError) -> Command {
    command.error(rejection.code(), rejection.to_string())
}
