//! The settings of the name servers, and whether they show a broker to producers. Each name server keeps its own.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_client::{CallError, ClientError};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{AddWritePermResponse, WipeWritePermResponse, WritePermOfBroker};
use mq_protocol::java_properties;

use crate::Admin;

impl Admin {
    /// Returns the settings of each name server, by its address.
    pub async fn name_server_settings(&self) -> Result<Vec<(String, BTreeMap<String, String>)>, ClientError> {
        let responses = self.call_name_servers(&Command::request(request::GET_NAMESRV_CONFIG)).await?;
        let settings = |body: &[u8]| java_properties::parse(&String::from_utf8_lossy(body)).into_iter().collect();
        Ok(responses.into_iter().map(|(address, response)| (address.to_string(), settings(&response.body))).collect())
    }

    /// Changes settings of every name server. Returns each one's response as text, by its address.
    pub async fn change_name_server_settings(
        &self,
        settings: &[(String, String)],
    ) -> Result<Vec<(String, String)>, ClientError> {
        let text = java_properties::print(settings.iter().map(|(key, value)| (key, value)));
        let command = Command::request(request::UPDATE_NAMESRV_CONFIG).with_body(Bytes::from(text));
        let responses = self.call_name_servers(&command).await?;
        let remark = |response: Command| response.remark.map_or_else(String::new, |remark| remark.to_string());
        Ok(responses.into_iter().map(|(address, response)| (address.to_string(), remark(response))).collect())
    }

    /// Has the name servers show a broker to producers, or only to consumers. Checkback's name servers set the broker's
    /// `brokerPermission`. At Apache's it lasts until the broker registers a change. Returns the number of affected
    /// topics, by name server.
    pub async fn allow_writes(&self, broker: &str, allow: bool) -> Result<Vec<(String, i32)>, ClientError> {
        let code = if allow { request::ADD_WRITE_PERM_OF_BROKER } else { request::WIPE_WRITE_PERM_OF_BROKER };
        let command = Command::request_with(code, &WritePermOfBroker { broker_name: broker.into() });
        let mut topics = Vec::new();
        for (address, response) in self.call_name_servers(&command).await? {
            let count = if allow {
                response.header().map(|AddWritePermResponse { add_topic_count }| add_topic_count)
            } else {
                response.header().map(|WipeWritePermResponse { wipe_topic_count }| wipe_topic_count)
            };
            let count = count.map_err(|error| CallError::unreadable(&address, code, error))?;
            topics.push((address.to_string(), count));
        }
        Ok(topics)
    }
}
