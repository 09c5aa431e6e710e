//! Key-value configuration of the name servers. Each keeps its own, so a change goes to all of them.

use std::collections::BTreeMap;

use mq_client::ClientError;
use mq_protocol::body::KvTable;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{KvConfigKey, KvNamespace, PutKvConfig};

use crate::Admin;

impl Admin {
    /// Returns every key of a namespace.
    pub async fn kv(&self, namespace: &str) -> Result<BTreeMap<String, String>, ClientError> {
        let header = KvNamespace { namespace: namespace.into() };
        let command = Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &header);
        match self.read_from_name_server::<KvTable>(&command).await {
            Ok(found) => Ok(found.table),
            Err(ClientError::Call(error)) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        }
    }

    pub async fn put_kv(&self, namespace: &str, key: &str, value: &str) -> Result<(), ClientError> {
        let header = PutKvConfig { namespace: namespace.into(), key: key.into(), value: value.into() };
        self.call_name_servers(&Command::request_with(request::PUT_KV_CONFIG, &header)).await.map(drop)
    }

    pub async fn delete_kv(&self, namespace: &str, key: &str) -> Result<(), ClientError> {
        let header = KvConfigKey { namespace: namespace.into(), key: key.into() };
        self.call_name_servers(&Command::request_with(request::DELETE_KV_CONFIG, &header)).await.map(drop)
    }
}
