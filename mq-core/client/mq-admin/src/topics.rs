//! Lists, creates and deletes topics, and reads their routes and offsets.

use std::collections::BTreeSet;

use mq_client::ClientError;
use mq_protocol::ByteString;
use mq_protocol::body::{
    MessageQueue, TopicConfig, TopicConfigList, TopicKind, TopicList, TopicRoute, TopicStats, perm, to_json,
};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{CreateTopic, DeleteTopicInNamesrv, GetTopicConfig, TopicName};
use mq_protocol::topic;

use crate::{Admin, Master, NO_TOPIC};

/// Names of a cluster's system topics begin or end with this.
const SYSTEM_PREFIX: &str = "rmq_sys_";
const REPLY_SUFFIX: &str = "_REPLY_TOPIC";

/// How a topic is created on every broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    pub read_queues: u32,
    pub write_queues: u32,
    /// Bits of [`perm`].
    pub perm: u32,
    pub order: bool,
    /// `+key=value` sets and `-key` removes, comma separated; for instance `+message.type=TRANSACTION`.
    pub attributes: Option<String>,
}

impl TopicSettings {
    /// The attribute with the number of hours for which the archive keeps a topic's messages.
    pub const RETENTION_ATTRIBUTE: &str = "reserve.time";

    /// Returns a topic's own retention. `None`: the broker's setting applies.
    #[must_use]
    pub fn retention_hours(config: &TopicConfig) -> Option<u64> {
        config.attributes.get(Self::RETENTION_ATTRIBUTE)?.parse::<u64>().ok().filter(|hours| *hours > 0)
    }

    /// Adds a change of the retention to the attributes. With 0 the broker's setting applies again.
    pub fn set_retention_hours(&mut self, hours: u64) {
        // RocketMQ writes -1 for the default.
        let value = if hours == 0 { "-1".to_owned() } else { hours.to_string() };
        let change = format!("+{}={value}", Self::RETENTION_ATTRIBUTE);
        let others = self.attributes.take().filter(|others| !others.is_empty());
        self.attributes = Some(others.into_iter().chain([change]).collect::<Vec<_>>().join(","));
    }

    #[must_use]
    pub fn with_queues(queues: u32) -> Self {
        Self { read_queues: queues, write_queues: queues, perm: perm::READ_WRITE, order: false, attributes: None }
    }

    /// Returns the settings that a broker has for the topic. Attributes are left out, because this field only has
    /// changes.
    #[must_use]
    pub fn from_config(config: &TopicConfig) -> Self {
        let TopicConfig { read_queue_nums, write_queue_nums, perm, order, .. } = *config;
        Self { read_queues: read_queue_nums, write_queues: write_queue_nums, perm, order, attributes: None }
    }

    fn command(self, name: &str) -> Command {
        let header = CreateTopic {
            topic: name.into(),
            default_topic: Some(ByteString::from_static(topic::AUTO_CREATE)),
            read_queue_nums: self.read_queues as i32,
            write_queue_nums: self.write_queues as i32,
            perm: self.perm as i32,
            topic_filter_type: Some(ByteString::from_static("SINGLE_TAG")),
            topic_sys_flag: Some(0),
            order: Some(self.order),
            attributes: self.attributes.map(Into::into),
            force: None,
        };
        Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
    }
}

/// Returns true if the topic's type promises an order for each message group or lite topic.
pub(crate) fn has_ordered_keys(config: &TopicConfig) -> bool {
    config.attributes.get(TopicKind::ATTRIBUTE).is_some_and(|kind| kind == "FIFO" || kind == "LITE")
}

impl Admin {
    /// Returns every topic that a name server knows.
    pub async fn topics(&self) -> Result<Vec<String>, ClientError> {
        self.listed(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER).await
    }

    /// Returns the topics of users, without those of the system, of retries and of dead letters.
    pub async fn user_topics(&self) -> Result<Vec<String>, ClientError> {
        let mut system: BTreeSet<String> =
            self.listed(request::GET_SYSTEM_TOPIC_LIST_FROM_NS).await?.into_iter().collect();
        let replies: Vec<String> = system.iter().map(|cluster| format!("{cluster}{REPLY_SUFFIX}")).collect();
        system.extend(replies);
        let is_system = |name: &String| {
            topic::is_retry(name)
                || topic::is_dead_letter(name)
                || name.starts_with(SYSTEM_PREFIX)
                || !topic::is_writable_by_clients(name)
        };
        let mut topics = self.topics().await?;
        topics.retain(|name| !system.contains(name) && !is_system(name));
        Ok(topics)
    }

    async fn listed(&self, request: i32) -> Result<Vec<String>, ClientError> {
        let mut list: TopicList = self.read_from_name_server(&Command::request(request)).await?;
        list.topic_list.sort();
        Ok(list.topic_list)
    }

    pub async fn route(&self, topic: &str) -> Result<TopicRoute, ClientError> {
        Ok(self.0.fetch_route(topic).await?)
    }

    /// Returns the readable queues of a topic, as the name servers know them now.
    pub async fn readable_queues(&self, topic: &str) -> Result<Vec<MessageQueue>, ClientError> {
        let route = self.route(topic).await?;
        let readable = route.queue_datas.iter().filter(|data| perm::readable(data.perm));
        let queues = readable.flat_map(|data| {
            (0..data.read_queue_nums).map(|queue_id| MessageQueue {
                topic: topic.to_owned(),
                broker_name: data.broker_name.clone(),
                queue_id,
            })
        });
        Ok(queues.collect())
    }

    /// Returns the first and next offset of each queue on every broker.
    pub async fn topic_stats(&self, topic: &str) -> Result<TopicStats, ClientError> {
        let command = Command::request_with(request::GET_TOPIC_STATS_INFO, &TopicName { topic: topic.into() });
        let mut all = TopicStats::default();
        for (_, stats) in self.read_all::<TopicStats>(&command, NO_TOPIC).await? {
            all.topic_put_tps += stats.topic_put_tps;
            all.offset_table.extend(stats.offset_table);
        }
        Ok(all)
    }

    /// Creates the topic on the master of every broker, or changes it there.
    pub async fn create_topic(&self, name: &str, settings: TopicSettings) -> Result<(), ClientError> {
        topic::check_topic(name).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let plan = self.plan_change().await?;
        self.extend_topic(name, &settings).await?;
        let command = settings.command(name);
        self.define_with(plan, |_| command.clone()).await?;
        // Assign the placement now. The first send with a key would do so too, but only if every broker is up then.
        if self.masters().await?.len() > 1 {
            let configs = self.topic_configs(name).await?;
            if configs.iter().any(|(_, config)| has_ordered_keys(config)) {
                self.pin_topic(name).await?;
            }
        }
        Ok(())
    }

    /// Gives a topic's attributes to the brokers that lack the topic, because [`TopicSettings`] only has their changes.
    async fn extend_topic(&self, name: &str, settings: &TopicSettings) -> Result<(), ClientError> {
        let masters = self.masters_named(None).await?;
        if masters.len() < 2 {
            return Ok(());
        }
        let configs = match self.topic_configs(name).await {
            Err(ClientError::Call(error)) if error.code().is_some_and(|code| NO_TOPIC.contains(&code)) => return Ok(()),
            configs => configs?,
        };
        let Some((_, known)) = configs.iter().find(|(_, config)| !config.attributes.is_empty()) else { return Ok(()) };
        let attributes: Vec<_> = known.attributes.iter().map(|(key, value)| format!("+{key}={value}")).collect();
        let settings = TopicSettings { attributes: Some(attributes.join(",")), ..settings.clone() };
        for master in masters.iter().filter(|master| configs.iter().all(|(has, _)| has.name != master.name)) {
            self.call(master, settings.clone().command(name)).await?;
        }
        Ok(())
    }

    /// Creates or changes several topics. Each broker does this for all of them, or for none.
    pub async fn put_topics(&self, topics: Vec<TopicConfig>) -> Result<(), ClientError> {
        let list = TopicConfigList { topic_config_list: topics };
        self.define(&Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(to_json(&list))).await
    }

    /// Returns the settings of a topic on each broker that has it. Fails if none has.
    pub async fn topic_configs(&self, name: &str) -> Result<Vec<(Master, TopicConfig)>, ClientError> {
        let header = GetTopicConfig { topic: name.into(), lo: None };
        self.read_all(&Command::request_with(request::GET_TOPIC_CONFIG, &header), NO_TOPIC).await
    }

    /// Returns a topic's settings on the broker where it has the most queues. `None`: no broker has the topic.
    pub async fn topic_settings(&self, name: &str) -> Result<Option<TopicSettings>, ClientError> {
        let configs = match self.topic_configs(name).await {
            Err(ClientError::Call(error)) if error.code().is_some_and(|code| NO_TOPIC.contains(&code)) => {
                return Ok(None);
            }
            configs => configs?,
        };
        let largest = configs.iter().map(|(_, config)| config).max_by_key(|config| config.read_queue_nums);
        Ok(largest.map(TopicSettings::from_config))
    }

    /// Changes what clients may do with a topic, on every broker that has it. Its other settings stay.
    pub async fn set_topic_perm(&self, name: &str, perm: u32) -> Result<(), ClientError> {
        let configs = self.topic_configs(name).await?;
        let command = |config: &TopicConfig| TopicSettings { perm, ..TopicSettings::from_config(config) }.command(name);
        let first = &configs[0].1;
        if configs.len() == self.masters().await?.len() && configs.iter().all(|(_, config)| config == first) {
            return self.define(&command(first)).await;
        }
        // The topic differs between brokers, and a cluster-wide change would overwrite the differences.
        self.require_all_masters().await?;
        for (master, config) in &configs {
            self.call(master, command(config)).await?;
        }
        Ok(())
    }

    /// Deletes a topic on every broker, then at every name server. Its messages are lost for every group.
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        self.define(&Command::request_with(request::DELETE_TOPIC_IN_BROKER, &TopicName { topic: name.into() })).await?;
        let header = DeleteTopicInNamesrv { topic: name.into(), cluster_name: None };
        let command = Command::request_with(request::DELETE_TOPIC_IN_NAMESRV, &header);
        self.call_name_servers(&command).await.map(drop)
    }
}
