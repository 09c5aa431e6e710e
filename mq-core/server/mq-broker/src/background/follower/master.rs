//! A slave's requests to its master's port for clients. Apache's broker supports all but the one for users.

use std::ops::Range;

use bytes::Bytes;
use mq_net::{Connector, RpcClient, RpcError};
use mq_protocol::body::{self, KvTable};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{ViewMessage, ViewMessageOptions};
use mq_protocol::ids::LogOffset;
use mq_protocol::java_properties;
use serde::de::DeserializeOwned;

use super::FollowError;
use crate::peers::rpc;

pub(super) struct MasterClient {
    address: String,
    client: RpcClient,
}

impl MasterClient {
    pub(super) async fn connect(connector: &Connector, address: String) -> Result<Self, FollowError> {
        match rpc::connect(connector, &address).await {
            Ok(client) => Ok(Self { address, client }),
            Err(error) => Err(FollowError::Call { address, error }),
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the response whatever its code is.
    pub(super) async fn exchange(&mut self, request: Command) -> Result<Command, FollowError> {
        self.client.exchange(request).await.map_err(|error| FollowError::Call { address: self.address.clone(), error })
    }

    pub(super) fn is_private(&self) -> bool {
        self.client.is_private()
    }

    pub(super) async fn call(&mut self, request: Command) -> Result<Command, FollowError> {
        self.client.call(request).await.map_err(|error| FollowError::Call { address: self.address.clone(), error })
    }

    /// Returns `None` if the master rejects the request because it has no such thing.
    pub(super) async fn find(&mut self, request: Command) -> Result<Option<Command>, FollowError> {
        match self.call(request).await {
            Err(FollowError::Call { error: RpcError::Rejected { code, .. }, .. }) if code != response::SYSTEM_BUSY => {
                Ok(None)
            }
            response => response.map(Some),
        }
    }

    pub(super) async fn table<T: DeserializeOwned>(&mut self, code: i32) -> Result<T, FollowError> {
        Ok(body::from_json("table", &self.call(Command::request(code)).await?.body)?)
    }

    /// Returns the offsets that the master's log has.
    pub(super) async fn log(&mut self) -> Result<Range<LogOffset>, FollowError> {
        let runtime_info: KvTable = self.table(request::GET_BROKER_RUNTIME_INFO).await?;
        let offset = |name| {
            let offset = runtime_info.table.get(name).and_then(|text| text.parse::<i64>().ok());
            // Apache's empty log begins at -1.
            offset.map(|offset| LogOffset(offset.max(0).cast_unsigned())).ok_or(FollowError::MissingStat(name))
        };
        Ok(offset("commitLogMinOffset")?..offset("commitLogMaxOffset")?)
    }

    /// Returns the value of one of the master's settings, if the master reports it.
    pub(super) async fn setting(&mut self, name: &str) -> Result<Option<String>, FollowError> {
        let Some(response) = self.find(Command::request(request::GET_BROKER_CONFIG)).await? else { return Ok(None) };
        let mut settings = java_properties::parse(&String::from_utf8_lossy(&response.body)).into_iter();
        Ok(settings.find(|(key, _)| key == name).map(|(_, value)| value))
    }

    /// Returns the length of the files of the master's log, if the master reports it.
    pub(super) async fn segment_bytes(&mut self) -> Result<Option<u64>, FollowError> {
        Ok(self.setting("mappedFileSizeCommitLog").await?.and_then(|bytes| bytes.parse().ok()))
    }

    pub(super) async fn record(&mut self, offset: LogOffset) -> Result<Option<Bytes>, FollowError> {
        let view = Command::request_with(request::VIEW_MESSAGE_BY_ID, &ViewMessage { offset, topic: None });
        match self.call(view.with_header(&ViewMessageOptions { as_slave: Some(true) })).await {
            // A denial says nothing about the log, and must not count as divergence.
            Err(FollowError::Call { error: RpcError::Rejected { code, .. }, .. })
                if ![response::SYSTEM_BUSY, response::NO_PERMISSION].contains(&code) =>
            {
                Ok(None)
            }
            response => response.map(|response| Some(response.body)),
        }
    }
}
