//! Consumer groups: lists them with their members and progress, and resets their offsets.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::ClientError;
use mq_protocol::ByteString;
use mq_protocol::body::{
    BrokerConsumeStats, ConsumeStats, ConsumeTimeSpans, ConsumerConnections, ConsumerRunningInfoBody, LiteGroupInfo,
    MessageQueue, PoppedMessageQuery, PoppedMessageState, ProducerConnections, ProducerTable, RequestModeSetting,
    StuckKey, SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupTable, to_json,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::dead_letter::SkipRequest;
use mq_protocol::header::{
    self, CloneGroupOffset, ConsumerConnectionList, ConsumerRunningInfo, DeleteSubscriptionGroup, GetLiteGroupInfo,
    GroupName, ProducerConnectionList, ResetOffset, ResetOffsetOptions,
};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};

use crate::{Admin, Master, NO_TOPIC, none_if_unsupported};

/// The setting with which a broker resets offsets itself.
const SERVER_SIDE_RESET: &str = "useServerSideResetOffset";

/// The progress of a group in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueProgress {
    pub queue: MessageQueue,
    /// The next offset to be written.
    pub end: QueueOffset,
    /// The offset that the group committed.
    pub committed: QueueOffset,
    /// The oldest message that it has not finished. A scheduler moves `committed` past such messages.
    pub oldest: QueueOffset,
    /// The number of messages that the group got and has not finished yet.
    pub in_flight: u64,
    /// The part of `in_flight` that lies before `committed`, because a pop moves the offset at once.
    pub popped: u64,
    /// The number of retries that enter the topic when they are due.
    pub delayed: u64,
    /// Store time of the last message that it consumed.
    pub consumed_at: Option<UnixMillis>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupProgress {
    pub queues: Vec<QueueProgress>,
    /// Messages a second, over the last minute.
    pub rate: f64,
    /// The parent of the group's lite topics. Each of its rows sums the lite topics of one broker, and is not a queue.
    pub lite_parent: Option<String>,
}

impl QueueProgress {
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.end.0.saturating_sub(self.committed.0) + self.popped + self.delayed
    }

    /// Returns how many messages the group has finished. `committed` also passes those that it has only begun.
    #[must_use]
    pub fn finished(&self) -> u64 {
        self.end.0.saturating_sub(self.lag())
    }
}

/// The effect of a reset on one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOffsetReset {
    pub queue: MessageQueue,
    pub from: Option<QueueOffset>,
    pub to: QueueOffset,
}

impl QueueOffsetReset {
    /// Returns how many messages the group gets once more.
    #[must_use]
    pub fn redelivered(&self) -> u64 {
        self.from.map_or(0, |from| from.0.saturating_sub(self.to.0))
    }
}

impl Admin {
    /// Returns the settings of every group, by name. If brokers differ, the last one's count.
    pub async fn groups(&self) -> Result<BTreeMap<String, SubscriptionGroupConfig>, ClientError> {
        let command = Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        let tables = self.read_all::<SubscriptionGroupTable>(&command, &[]).await?;
        Ok(tables.into_iter().flat_map(|(_, table)| table.subscription_group_table).collect())
    }

    /// Creates the group on every broker, or changes it there.
    pub async fn put_group(&self, settings: &SubscriptionGroupConfig) -> Result<(), ClientError> {
        let command = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
        self.define(&command.with_body(mq_protocol::body::to_json(settings))).await
    }

    /// Creates or changes several groups. Each broker does this for all of them, or for none.
    pub async fn put_groups(&self, groups: Vec<SubscriptionGroupConfig>) -> Result<(), ClientError> {
        let list = SubscriptionGroupList { group_config_list: groups };
        let command = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST);
        self.define(&command.with_body(mq_protocol::body::to_json(&list))).await
    }

    /// Returns the settings of a group on each broker.
    pub async fn group(&self, group: &str) -> Result<Vec<(Master, SubscriptionGroupConfig)>, ClientError> {
        let masters = self.masters().await?;
        self.group_at(&masters, group).await
    }

    pub(crate) async fn group_at(
        &self,
        masters: &[Master],
        group: &str,
    ) -> Result<Vec<(Master, SubscriptionGroupConfig)>, ClientError> {
        let command = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupName { group: group.into() });
        self.read_each(masters.to_vec(), &command, &[response::SUBSCRIPTION_GROUP_NOT_EXIST]).await
    }

    /// Sets whether a group pulls or pops a topic, for clients that leave this to the brokers.
    pub async fn set_request_mode(&self, mode: &RequestModeSetting) -> Result<(), ClientError> {
        let command = Command::request(request::SET_MESSAGE_REQUEST_MODE);
        self.define(&command.with_body(mq_protocol::body::to_json(mode))).await
    }

    /// Deletes the group and its offsets on every broker.
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let header = DeleteSubscriptionGroup { group_name: group.into(), clean_offset: Some(true) };
        self.define(&Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &header)).await
    }

    /// Deletes a group's offsets in one topic on every broker. Only Checkback's brokers support this.
    pub async fn unsubscribe_group(&self, group: &str, topic: &str) -> Result<(), ClientError> {
        let header = header::UnsubscribeGroup { group: group.into(), topic: topic.into() };
        self.send_to(self.masters().await?, &Command::request_with(request::UNSUBSCRIBE_GROUP, &header)).await
    }

    /// Returns the progress of a group, in one topic or in all that it consumes.
    pub async fn progress(&self, group: &str, topic: Option<&str>) -> Result<GroupProgress, ClientError> {
        let masters = self.masters().await?;
        self.progress_at(&masters, group, topic).await
    }

    /// Like [`Admin::progress`], for a caller that asks about many groups and has found the masters once.
    pub async fn progress_at(
        &self,
        masters: &[Master],
        group: &str,
        topic: Option<&str>,
    ) -> Result<GroupProgress, ClientError> {
        let header =
            header::ConsumeStats { consumer_group: group.into(), topic: topic.map(Into::into), topic_list: None };
        let command = Command::request_with(request::GET_CONSUME_STATS, &header);
        let mut progress = GroupProgress::default();
        for (_, stats) in self.read_each::<ConsumeStats>(masters.to_vec(), &command, &[]).await? {
            progress.rate += stats.consume_tps;
            progress.lite_parent = progress.lite_parent.or(stats.lite_parent);
            progress.queues.extend(stats.offset_table.into_iter().map(|(queue, offsets)| QueueProgress {
                queue: queue.0,
                end: QueueOffset(offsets.broker_offset),
                committed: QueueOffset(offsets.consumer_offset),
                oldest: QueueOffset(offsets.oldest.unwrap_or(u64::MAX).min(offsets.consumer_offset)),
                in_flight: offsets.in_flight(),
                popped: offsets.popped,
                delayed: offsets.delayed,
                consumed_at: (offsets.last_timestamp > 0).then_some(UnixMillis(offsets.last_timestamp)),
            }));
        }
        Ok(progress)
    }

    /// Returns the store time of the oldest message that a group has not consumed, for each of its queues with a lag.
    /// Topics on which the user lacks Get are left out.
    pub async fn waiting_since(
        &self,
        group: &str,
        progress: &GroupProgress,
    ) -> Result<BTreeMap<MessageQueue, UnixMillis>, ClientError> {
        let queues = progress.queues.iter().filter(|it| progress.lite_parent.as_ref() != Some(&it.queue.topic));
        let behind: BTreeSet<&MessageQueue> = queues.filter(|it| it.oldest < it.end).map(|it| &it.queue).collect();
        let mut since = BTreeMap::new();
        for topic in behind.iter().map(|queue| queue.topic.as_str()).collect::<BTreeSet<_>>() {
            let header = header::ConsumeTimeSpan { topic: topic.into(), group: group.into() };
            let command = Command::request_with(request::QUERY_CONSUME_TIME_SPAN, &header);
            let responses =
                none_if(response::NO_PERMISSION, self.read_all::<ConsumeTimeSpans>(&command, NO_TOPIC).await)?;
            let now = mq_client::now().0;
            let spans = responses.into_iter().flat_map(|(_, spans)| spans.consume_time_span_set);
            // Apache's broker counts from 1970 if the message is no longer on disk.
            let known = spans.filter(|span| behind.contains(&span.message_queue) && span.delay_time < now / 2);
            since.extend(known.map(|span| (span.message_queue, UnixMillis(now - span.delay_time))));
        }
        Ok(since)
    }

    /// Returns the progress of every group on a broker.
    pub async fn consume_stats(&self, broker: &Master) -> Result<BrokerConsumeStats, ClientError> {
        let header = header::BrokerConsumeStats { is_order: Some(false) };
        self.read(broker, Command::request_with(request::GET_BROKER_CONSUME_STATS, &header)).await
    }

    /// Returns the connected consumers of a group, by broker. The list is empty while the group is offline.
    pub async fn consumers(&self, group: &str) -> Result<Vec<(String, ConsumerConnections)>, ClientError> {
        let responses = self.consumers_by_master(group).await?;
        Ok(responses.into_iter().map(|(master, connections)| (master.name, connections)).collect())
    }

    pub(crate) async fn consumers_by_master(
        &self,
        group: &str,
    ) -> Result<Vec<(Master, ConsumerConnections)>, ClientError> {
        let masters = self.masters().await?;
        self.consumers_at(&masters, group).await
    }

    pub(crate) async fn consumers_at(
        &self,
        masters: &[Master],
        group: &str,
    ) -> Result<Vec<(Master, ConsumerConnections)>, ClientError> {
        let header = ConsumerConnectionList { consumer_group: group.into() };
        let command = Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header);
        let responses = self.read_each(masters.to_vec(), &command, &[response::CONSUMER_NOT_ONLINE]).await;
        none_if(response::CONSUMER_NOT_ONLINE, responses)
    }

    /// Returns each connected consumer of a group, by its client id, with a broker through which it can be asked.
    pub async fn members(&self, group: &str) -> Result<BTreeMap<String, Master>, ClientError> {
        let mut members = BTreeMap::new();
        for (master, consumers) in self.consumers_by_master(group).await? {
            members.extend(consumers.connection_set.into_iter().map(|member| (member.client_id, master.clone())));
        }
        Ok(members)
    }

    /// Returns the connected producers of a group, by broker. The list is empty while the group is offline.
    pub async fn producers(&self, group: &str) -> Result<Vec<(String, ProducerConnections)>, ClientError> {
        let header = ProducerConnectionList { producer_group: group.into() };
        let command = Command::request_with(request::GET_PRODUCER_CONNECTION_LIST, &header);
        // Brokers have no separate code for a group that is offline.
        let responses = none_if(response::SYSTEM_ERROR, self.read_all(&command, &[response::SYSTEM_ERROR]).await)?;
        Ok(responses.into_iter().map(|(master, connections)| (master.name, connections)).collect())
    }

    /// Returns what a connected consumer reports about itself.
    pub async fn running_info(
        &self,
        broker: &Master,
        group: &str,
        client: &str,
    ) -> Result<ConsumerRunningInfoBody, ClientError> {
        self.query_member(broker, group, client, None).await
    }

    pub(crate) async fn query_member(
        &self,
        broker: &Master,
        group: &str,
        client: &str,
        inbox_of: Option<ByteString>,
    ) -> Result<ConsumerRunningInfoBody, ClientError> {
        let header = ConsumerRunningInfo {
            consumer_group: group.into(),
            client_id: client.into(),
            jstack_enable: Some(false),
            inbox_of,
        };
        self.read(broker, Command::request_with(request::GET_CONSUMER_RUNNING_INFO, &header)).await
    }

    /// Says whether a group has popped a message and not acknowledged it. Only Checkback's brokers support this.
    pub async fn popped(
        &self,
        broker: &Master,
        message: &PoppedMessageQuery,
    ) -> Result<PoppedMessageState, ClientError> {
        self.read(broker, Command::request(request::IS_POPPED).with_body(mq_protocol::body::to_json(message))).await
    }

    /// Returns the keys that wait in the brokers' schedulers for a message that has failed.
    pub async fn stuck_keys(&self, group: &str) -> Result<Vec<StuckKey>, ClientError> {
        let header = ConsumerConnectionList { consumer_group: group.into() };
        let mut stuck = Vec::new();
        for master in self.masters().await? {
            let keys = self.read::<Vec<StuckKey>>(&master, Command::request_with(request::LIST_STUCK_KEYS, &header));
            stuck.extend(none_if_unsupported(keys.await)?.into_iter().flatten());
        }
        Ok(stuck)
    }

    /// Returns the messages that orderly pops deliver again and again. Brokers do not know their keys.
    pub async fn stuck_pops(&self, group: &str) -> Result<Vec<StuckKey>, ClientError> {
        let queues = self.progress(group, None).await?.queues;
        let mut stuck = Vec::new();
        for master in self.masters().await? {
            for row in &queues {
                if row.queue.broker_name != master.name || row.committed >= row.end {
                    continue;
                }
                let MessageQueue { topic, queue_id, .. } = row.queue.clone();
                let next = PoppedMessageQuery { group: group.to_owned(), topic, queue_id, offset: row.committed.0 };
                let popped = self.popped(&master, &next).await?;
                let Some(redeliveries) = popped.redeliveries else { continue };
                stuck.push(StuckKey {
                    key: String::new(),
                    queue: row.queue.clone(),
                    offset: row.committed,
                    attempts: redeliveries.count,
                    since: redeliveries.since,
                    error: popped.error.unwrap_or_else(|| "see the logs of the consumers".to_owned()),
                });
            }
        }
        Ok(stuck)
    }

    /// Returns every producer that is connected to a broker, by group.
    pub async fn all_producers(&self, broker: &Master) -> Result<ProducerTable, ClientError> {
        self.read(broker, Command::request(request::GET_ALL_PRODUCER_INFO)).await
    }

    /// Copies the offsets of one group to another, for one topic or for all that the first one consumes.
    pub async fn clone_offsets(&self, from: &str, to: &str, topic: Option<&str>) -> Result<(), ClientError> {
        let header = CloneGroupOffset {
            src_group: from.into(),
            dest_group: to.into(),
            topic: topic.map(Into::into),
            offline: Some(true),
        };
        self.send_to(self.masters().await?, &Command::request_with(request::CLONE_GROUP_OFFSET, &header)).await
    }

    /// Returns the offsets to which a reset would move a group. Changes nothing.
    pub async fn plan_reset(
        &self,
        group: &str,
        topic: &str,
        to: OffsetResetTarget,
    ) -> Result<Vec<QueueOffsetReset>, ClientError> {
        let progress = self.progress(group, None).await?;
        if progress.lite_parent.as_deref() == Some(topic) {
            return self.plan_lite_reset(group, topic, &progress, to).await;
        }
        let mut plan = Vec::new();
        for queue in &self.0.refresh_queues(topic).await? {
            let offset = match to {
                OffsetResetTarget::End => self.0.max_offset(queue).await?,
                OffsetResetTarget::Time(time) => self.0.offset_at(queue, time).await?,
            };
            let from = self.client().committed(group, queue).await?;
            plan.push(QueueOffsetReset { queue: queue.as_ref().clone(), from, to: offset });
        }
        Ok(plan)
    }

    /// Returns one row for each broker, with the sums of the group's offsets in its lite topics.
    async fn plan_lite_reset(
        &self,
        group: &str,
        topic: &str,
        progress: &GroupProgress,
        to: OffsetResetTarget,
    ) -> Result<Vec<QueueOffsetReset>, ClientError> {
        let header = GetLiteGroupInfo {
            group: group.into(),
            lite_topic: None,
            top_k: Some(1),
            reset_to: Some(to.as_timestamp()),
        };
        let command = Command::request_with(request::GET_LITE_GROUP_INFO, &header);
        let mut plan = Vec::new();
        for (master, info) in self.read_all::<LiteGroupInfo>(&command, NO_TOPIC).await? {
            let queue = MessageQueue { topic: topic.to_owned(), broker_name: master.name, queue_id: 0 };
            let from = progress.queues.iter().find(|row| row.queue == queue).map(|row| row.committed);
            plan.extend(info.consumed_after_reset.map(|to| QueueOffsetReset { queue, from, to: QueueOffset(to) }));
        }
        Ok(plan)
    }

    /// Returns how many popped messages and retries of pops a reset drops besides the messages of [`Admin::plan_reset`].
    pub async fn retries_dropped_by_reset(
        &self,
        group: &str,
        topic: &str,
        to: OffsetResetTarget,
    ) -> Result<u64, ClientError> {
        if to != OffsetResetTarget::End {
            return Ok(0);
        }
        let rows = self.progress(group, Some(topic)).await?.queues;
        Ok(rows.iter().map(|row| if row.queue.topic == topic { row.popped } else { row.lag() }).sum())
    }

    /// Returns how many retries a group that pulls still gets after a skip, or 0 for another reset. They stay in its
    /// retry topic, or are not due yet.
    pub async fn retries_left_by_skip(
        &self,
        group: &str,
        topic: &str,
        to: OffsetResetTarget,
    ) -> Result<u64, ClientError> {
        if to != OffsetResetTarget::End {
            return Ok(0);
        }
        let retries = mq_protocol::topic::retry_topic(group);
        let rows = self.progress(group, Some(&retries)).await?.queues;
        Ok(rows.iter().map(|row| if topic == retries { row.delayed } else { row.lag() }).sum())
    }

    /// Resets a group's offsets on every broker of the topic. Connected consumers continue there.
    pub async fn reset(&self, group: &str, topic: &str, to: OffsetResetTarget) -> Result<(), ClientError> {
        let header = ResetOffset {
            topic: topic.into(),
            group: group.into(),
            timestamp: to.as_timestamp(),
            is_force: Some(true),
            queue_id: None,
            offset: None,
        };
        let masters = self.0.masters(topic).await?.into_iter();
        let masters = masters.map(|(name, address)| Master { cluster: String::new(), name, address }).collect();
        self.send_to(masters, &reset_command(&header)).await
    }

    /// Plans the skip of one message, for [`Admin::reset_queue`]. Fails unless it is the oldest message of its queue that
    /// the group has not consumed, because the earlier ones would be skipped too. A scheduler can skip any unfinished one.
    pub async fn plan_skip(
        &self,
        group: &str,
        queue: MessageQueue,
        offset: QueueOffset,
    ) -> Result<QueueOffsetReset, ClientError> {
        let location = format!("queue {} of {} on {}", queue.queue_id, queue.topic, queue.broker_name);
        let progress = self.progress(group, Some(&queue.topic)).await?;
        let Some(found) = progress.queues.iter().find(|row| row.queue == queue) else {
            return Err(ClientError::Invalid(format!("group {group} does not read {location}")));
        };
        // The broker rejects a finished message.
        let is_scheduled = (found.oldest..found.committed).contains(&offset);
        if !is_scheduled && (found.committed != offset || found.committed >= found.end) {
            return Err(ClientError::Invalid(format!(
                "only a group's next message can be skipped: {group} is at offset {} of {location}, and its lag is {}",
                found.oldest,
                found.lag()
            )));
        }
        Ok(QueueOffsetReset { queue, from: Some(offset), to: QueueOffset(offset.0 + 1) })
    }

    /// Makes the group's next message of a queue a dead letter, and moves the group behind it. Apache's broker only moves the
    /// group.
    pub async fn skip_message(
        &self,
        group: &str,
        queue: &MessageQueue,
        offset: QueueOffset,
    ) -> Result<(), ClientError> {
        let topic = queue.topic.clone();
        let body = SkipRequest { group: group.to_owned(), topic, queue: QueueId(queue.queue_id), offset };
        let command = Command::request(request::SKIP_MESSAGE).with_body(to_json(&body));
        for master in self.masters_named(Some(&queue.broker_name)).await? {
            if none_if_unsupported(self.call(&master, command.clone()).await)?.is_none() {
                self.reset_queue(group, queue, offset.plus(1)).await?;
            }
        }
        Ok(())
    }

    /// Resets a group's offset in one queue. Connected consumers continue there. Fails at a broker that leaves resets
    /// to the consumers, as Apache's did before 5.x: such a broker of Apache would ignore the queue, and move all
    /// queues to their ends.
    pub async fn reset_queue(&self, group: &str, queue: &MessageQueue, to: QueueOffset) -> Result<(), ClientError> {
        let header = ResetOffset {
            topic: queue.topic.as_str().into(),
            group: group.into(),
            timestamp: OffsetResetTarget::End.as_timestamp(),
            is_force: Some(true),
            queue_id: Some(queue.queue_id as i32),
            offset: Some(to.0 as i64),
        };
        let masters = self.masters_named(Some(&queue.broker_name)).await?;
        for master in &masters {
            if self.settings(master).await?.get(SERVER_SIDE_RESET).is_none_or(|value| value != "true") {
                return Err(ClientError::Invalid(format!(
                    "no offset was moved: {} needs {SERVER_SIDE_RESET}=true to reset a single queue",
                    master.name
                )));
            }
        }
        self.send_to(masters, &reset_command(&header)).await
    }
}

/// Operators often reset a group because a consumer is stuck. Such a consumer does not pull, so the broker has to ask
/// it.
fn reset_command(header: &ResetOffset) -> Command {
    Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, header)
        .with_header(&ResetOffsetOptions { asks_stuck: Some(true) })
}

/// Turns a rejection with this code into an empty list, because it means that there is nothing to list.
pub(crate) fn none_if<T>(code: i32, responses: Result<Vec<T>, ClientError>) -> Result<Vec<T>, ClientError> {
    match responses {
        Err(ClientError::Call(error)) if error.code() == Some(code) => Ok(Vec::new()),
        responses => responses,
    }
}

/// Where a group continues after a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetResetTarget {
    /// After the last message. The group skips its backlog.
    End,
    /// At the first message that was stored at or after this time.
    Time(UnixMillis),
}

impl OffsetResetTarget {
    /// Returns the timestamp that Apache's tools send: -1 means the end.
    fn as_timestamp(self) -> UnixMillis {
        match self {
            Self::End => UnixMillis(-1),
            Self::Time(time) => time,
        }
    }
}
