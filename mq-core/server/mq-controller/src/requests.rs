//! Translates the requests of replicas and peers into calls of the controller. `tools.rs` has those of Apache's
//! mqadmin.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::body::to_json;
use mq_protocol::catalog::{CatalogAccess, CatalogQuery, Definition, MAX_CATALOG_COMMAND_BYTES};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{self, GroupCommand, GroupProposal};

use crate::controller::Controller;
use crate::error::ControllerError;
use crate::liveness::ConnectionId;
use crate::tools;

/// Limits what enters the Raft log, which also stores rejected commands. A valid group command takes about 1.5 KiB at
/// most.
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
            | request::GET_CATALOG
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
    /// Returns a user as every broker of the cluster should have it, as far as this name server knows.
    #[must_use]
    pub fn catalog_user(&self, cluster: &str, name: &str) -> Option<Definition> {
        self.node.state().catalog(cluster)?.written_user(name).cloned()
    }

    pub fn handle(
        self: &Arc<Self>,
        connection: ConnectionId,
        command: &Command,
        access: CatalogAccess,
    ) -> ReadyOrDeferredResponse {
        if command.code == request::REPLICA_HEARTBEAT {
            let heartbeat_response =
                group::decode(&command.body).map(|heartbeat| self.heartbeat(&heartbeat, connection));
            let response = heartbeat_response.map(|heartbeat_response| ok(command, to_json(&heartbeat_response)));
            return ReadyOrDeferredResponse::Now(response.unwrap_or_else(|error| reject(command, &error.into())));
        }
        let controller = Arc::clone(self);
        let command = command.clone();
        ReadyOrDeferredResponse::Later(Box::pin(async move {
            dispatch(&controller, &command, access).await.unwrap_or_else(|rejection| reject(&command, &rejection))
        }))
    }
}

async fn dispatch(
    controller: &Controller,
    command: &Command,
    access: CatalogAccess,
) -> Result<Command, ControllerError> {
    let is_trusted = access != CatalogAccess::Denied;
    match command.code {
        request::GROUP_COMMAND => {
            Ok(ok(command, to_json(&controller.decide(proposal(&command.body, is_trusted)?).await?)))
        }
        request::GET_CATALOG => {
            let query: CatalogQuery = group::decode(&command.body)?;
            let mut changes = controller.node.confirmed_state().await?.catalog_changes(&query);
            changes.is_public = access == CatalogAccess::Public;
            if !is_trusted && changes.entries.iter().any(|entry| entry.definition.is_user()) {
                return Err(ControllerError::UsersNeedNode);
            }
            Ok(ok(command, to_json(&changes)))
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
        // Permissive mode admits unauthenticated peers, who could add a user by forging Raft messages.
        _ if !is_trusted && controller.node.state().has_users() => Err(ControllerError::UsersNeedNode),
        _ => Ok(ok(command, controller.node.serve_peer(command).await?)),
    }
}

fn proposal(body: &[u8], is_trusted: bool) -> Result<GroupProposal, ControllerError> {
    let proposal = group::decode::<GroupProposal>(body);
    let mut limit = MAX_COMMAND_BYTES;
    if let Ok(GroupProposal { command: GroupCommand::ChangeCatalog(change), .. }) = &proposal {
        if !is_trusted && change.definitions().iter().any(Definition::is_user) {
            return Err(ControllerError::UsersNeedNode);
        }
        limit = MAX_CATALOG_COMMAND_BYTES;
    }
    if body.len() > limit {
        return Err(ControllerError::TooLarge { bytes: body.len(), limit });
    }
    Ok(proposal?)
}

fn ok(command: &Command, body: Bytes) -> Command {
    command.response(response::SUCCESS).with_body(body)
}

fn reject(command: &Command, rejection: &ControllerError) -> Command {
    command.error(rejection.code(), rejection.to_string())
}
