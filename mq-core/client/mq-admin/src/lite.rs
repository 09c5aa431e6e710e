//! Lite topics: their parents, the offsets and subscribers of one, and the lag of a group in them.

use mq_client::ClientError;
use mq_protocol::body::{BrokerLiteInfo, LiteGroupInfo, LiteTopicInfo, ParentTopicInfo};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{GetLiteGroupInfo, GetLiteTopicInfo, TopicName};

use crate::{Admin, Master, NO_TOPIC};

impl Admin {
    /// Returns the topics of each broker that have lite topics.
    pub async fn parent_topics(&self) -> Result<Vec<(Master, ParentTopicInfo)>, ClientError> {
        let mut parents = Vec::new();
        let brokers = self.read_all::<BrokerLiteInfo>(&Command::request(request::GET_BROKER_LITE_INFO), &[]).await?;
        for (master, info) in brokers {
            for topic in info.topic_meta.into_keys() {
                let command = Command::request_with(request::GET_PARENT_TOPIC_INFO, &TopicName { topic: topic.into() });
                parents.push((master.clone(), self.read(&master, command).await?));
            }
        }
        Ok(parents)
    }

    /// Returns what each broker of the parent knows of a lite topic.
    pub async fn lite_topic(&self, parent: &str, name: &str) -> Result<Vec<(Master, LiteTopicInfo)>, ClientError> {
        let header = GetLiteTopicInfo { parent_topic: parent.into(), lite_topic: name.into() };
        self.read_all(&Command::request_with(request::GET_LITE_TOPIC_INFO, &header), NO_TOPIC).await
    }

    /// Returns a group's lag on each broker, with the `top` lite topics in which it is largest.
    pub async fn lite_lag(&self, group: &str, top: i32) -> Result<Vec<(Master, LiteGroupInfo)>, ClientError> {
        let header = GetLiteGroupInfo { group: group.into(), lite_topic: None, top_k: Some(top), reset_to: None };
        self.read_all(&Command::request_with(request::GET_LITE_GROUP_INFO, &header), NO_TOPIC).await
    }
}
