//! Copies the master's users, and passes changes of them on to it. A slave of Apache's broker keeps its own, because that
//! master has no request for the copy.

use std::sync::Arc;

use mq_auth::{AuthenticationMode, UserTable};
use mq_net::{Connector, RpcError};
use mq_protocol::body::MASTER_ID;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::UserTableVersion;
use tracing::warn;

use super::addresses::MasterAddressCandidates;
use super::master::MasterClient;
use super::{FollowError, change_tables};
use crate::broker::Broker;

/// The state of the copies over one connection.
#[derive(Default)]
pub(super) struct SlaveUserSync {
    is_unsupported: bool,
    has_warned: bool,
}

impl SlaveUserSync {
    pub(super) async fn copy(&mut self, broker: &Arc<Broker>, master: &mut MasterClient) -> Result<(), FollowError> {
        if self.is_unsupported {
            return Ok(());
        }
        // Anybody on the network could read or replace a table in plain text.
        if !master.is_private() {
            self.warn_once(broker, "the connection is in plain text; set tlsMode=preferred or enforcing");
            return Ok(());
        }
        let known = UserTableVersion { version: broker.metadata.users.saved_version() };
        match master.call(Command::request_with(request::GET_USER_TABLE, &known)).await {
            Ok(response) if response.body.is_empty() => {}
            Ok(Command { body, .. }) => {
                change_tables(broker, move |broker| Ok(broker.metadata.users.copy(UserTable::from_json(&body)?)?))
                    .await;
            }
            Err(FollowError::Call { error: RpcError::Rejected { code, remark }, .. }) => {
                self.is_unsupported = code == response::REQUEST_CODE_NOT_SUPPORTED;
                self.warn_once(broker, &remark);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn warn_once(&mut self, broker: &Broker, reason: &str) {
        let uses_users = broker.settings.config.security.authentication != AuthenticationMode::Disabled;
        if uses_users && !std::mem::replace(&mut self.has_warned, true) {
            warn!("the slave keeps its own users, because it cannot copy those of its master: {reason}");
        }
    }
}

/// Sends a client's request to the master, and returns the response. Unless the client is a node, the connection has no
/// certificate, so the master decides by the client's signature and its own users, which may be newer.
pub(crate) async fn forward_user_change(
    broker: &Broker,
    request: Command,
    is_node: bool,
) -> Result<Command, FollowError> {
    let config = &broker.settings.config;
    let addresses = MasterAddressCandidates::new(config, broker.peers.name_servers.registrations.master());
    let mut master = addresses.ok_or(FollowError::NoMaster)?.connect().await?;
    // Slaves that name each other as their master would pass the request on forever.
    if master.setting("brokerId").await?.is_some_and(|id| id != MASTER_ID.to_string()) {
        return Err(FollowError::OtherBroker(master.address().to_owned()));
    }
    if !is_node && let Some(tls) = config.security.tls.as_ref().filter(|tls| tls.mode().connects_with_tls()) {
        let address = master.address().to_owned();
        master = MasterClient::connect(&Connector::with_tls(tls.anonymous_connector()), address).await?;
    }
    // The request may have a password.
    if !master.is_private() {
        return Err(FollowError::PlainText);
    }
    master.exchange(request).await
}
