//! Finds messages: one by its id, several by key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use mq_client::{CallError, ClientError, ReceivedMessage, RouteError, TraceRecord};
use mq_protocol::body::{KeyTopicsQuery, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::QueryMessage;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::message_id;
use mq_protocol::topic::is_retry;

use crate::{Admin, Master, none_if_unsupported};

/// How many messages of each broker a search by key returns.
pub(crate) const MAX_RESULTS: usize = 32;
/// Limit of messages in one response of a broker.
const PAGE_SIZE: usize = 64;

/// The store time at which a search by key begins. By default it covers everything, including the archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct SearchStart {
    pub(crate) all_brokers: UnixMillis,
    /// A later time for some brokers.
    pub(crate) by_broker: BTreeMap<String, UnixMillis>,
}

impl SearchStart {
    fn on(&self, broker: &str) -> UnixMillis {
        self.by_broker.get(broker).map_or(self.all_brokers, |later| self.all_brokers.max(*later))
    }
}

impl Admin {
    /// Like [`Admin::find_message`], but a missing message is an error.
    pub async fn message_by_offset_id(&self, id: &str) -> Result<ReceivedMessage, ClientError> {
        let none = || {
            ClientError::Invalid(format!("no master that the name servers know has a message with the offset id {id}"))
        };
        self.find_message(id).await?.ok_or_else(none)
    }

    /// Looks for the stored copy with this offset id at the masters that the name servers know. It never connects to
    /// the address in the id, which may be that of a former master, or of an untrusted host.
    pub async fn find_message(&self, id: &str) -> Result<Option<ReceivedMessage>, ClientError> {
        let (address, offset) = parse_offset_id(id)?;
        let mut masters = self.masters().await?;
        masters.sort_by_key(|master| *master.address != *address.to_string());
        let mut unreachable = None;
        for master in masters {
            match self.0.message_at(&master.address, &master.name, offset).await {
                Ok(Some(message)) if message.offset_message_id.eq_ignore_ascii_case(id) => return Ok(Some(message)),
                // Another master may have the message.
                Err(error @ CallError::Request(_)) => unreachable = Some(error),
                Err(error) if error.is_denied() && *master.address == *address.to_string() => return Err(error.into()),
                // Another message is at this offset of the broker's log, or none.
                _ => {}
            }
        }
        unreachable.map_or(Ok(None), |error| Err(error.into()))
    }

    /// Returns messages with this key or unique key: the newest 32 of every broker, newest last.
    pub async fn messages_by_key(
        &self,
        topic: &str,
        key: &str,
        unique: bool,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let masters = self.masters().await?;
        self.messages_by_key_since(&masters, topic, key, unique, &SearchStart::default()).await
    }

    /// Returns those of these topics in which a search may find the key. Apache's broker and 0.1.0 rule out none.
    pub(crate) async fn topics_of_key(
        &self,
        masters: &[Master],
        topics: &[String],
        key: &str,
        start: &SearchStart,
    ) -> Result<Vec<String>, ClientError> {
        let mut found = BTreeSet::new();
        for master in masters {
            for part in topics.chunks(KeyTopicsQuery::MAX_TOPICS) {
                let query =
                    KeyTopicsQuery { key: key.to_owned(), topics: part.to_vec(), since: start.on(&master.name) };
                let command = Command::request(request::FIND_TOPICS_OF_KEY).with_body(to_json(&query));
                match none_if_unsupported(self.read::<Vec<String>>(master, command).await)? {
                    Some(more) => found.extend(more),
                    None => return Ok(topics.to_vec()),
                }
            }
        }
        Ok(found.into_iter().collect())
    }

    pub(crate) async fn messages_by_key_since(
        &self,
        masters: &[Master],
        topic: &str,
        key: &str,
        unique: bool,
        start: &SearchStart,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let mut header = QueryMessage { unique_key_query: unique.then_some(true), ..newest(topic, key, MAX_RESULTS) };
        let mut found = Vec::new();
        for master in masters {
            header.begin_timestamp = start.on(&master.name);
            match self.query(master, &header).await {
                // Callers try every possible name of a retry topic. A broker reads `%RETRY%G_T` as the topic of group
                // `G_T`, and may deny it to a user of group `G`. So a denial counts only if the topic exists.
                Err(error) if error.is_denied() && is_retry(topic) => {
                    let route = Box::pin(self.route(topic)).await;
                    if !matches!(route, Err(ClientError::Route(RouteError::NoTopic { .. }))) {
                        return Err(error);
                    }
                }
                messages => found.extend(messages?),
            }
        }
        found.sort_by_key(|message| (message.store_timestamp, message.log_offset));
        Ok(found)
    }

    /// Returns all messages of every broker with this key (of KEYS, or a unique key), newest last. Fails if there are
    /// more than `limit`.
    pub async fn all_messages_by_key(
        &self,
        topic: &str,
        key: &str,
        limit: usize,
    ) -> Result<Vec<ReceivedMessage>, ClientError> {
        let invalid = |why: String| ClientError::Invalid(format!("{why}: name them by their unique keys, one by one"));
        let mut found = BTreeMap::new();
        for master in self.masters().await? {
            let mut header = newest(topic, key, PAGE_SIZE);
            loop {
                let page = self.query(&master, &header).await?;
                let known = found.len();
                let is_last = page.len() < PAGE_SIZE;
                for message in page {
                    // Others may have been stored at the same time as the oldest, so the next page begins with it.
                    header.end_timestamp = header.end_timestamp.min(message.store_timestamp);
                    found.insert((message.store_timestamp, master.name.clone(), message.log_offset), message);
                }
                if found.len() > limit {
                    return Err(invalid(format!("more than {limit} messages of {topic} have the key {key}")));
                }
                if is_last {
                    break;
                }
                if found.len() == known {
                    let why = format!(
                        "{PAGE_SIZE} or more messages of {topic} with the key {key} were stored at the same time"
                    );
                    return Err(invalid(why));
                }
            }
        }
        Ok(found.into_values().collect())
    }

    async fn query(&self, master: &Master, header: &QueryMessage) -> Result<Vec<ReceivedMessage>, ClientError> {
        let command = Command::request_with(request::QUERY_MESSAGE, header);
        match self.0.fetch_messages(&master.address, &master.name, command).await {
            Err(error) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(Vec::new()),
            found => Ok(found?),
        }
    }

    /// Returns the trace records in this topic of the messages with this key (of KEYS, or a unique key), in the order
    /// of their times.
    pub async fn traces(&self, trace_topic: &str, key: &str) -> Result<Vec<TraceRecord>, ClientError> {
        let masters = self.masters().await?;
        self.traces_since(&masters, trace_topic, key, &SearchStart::default()).await
    }

    pub(crate) async fn traces_since(
        &self,
        masters: &[Master],
        trace_topic: &str,
        key: &str,
        start: &SearchStart,
    ) -> Result<Vec<TraceRecord>, ClientError> {
        let mut records = Vec::new();
        for message in self.messages_by_key_since(masters, trace_topic, key, false, start).await? {
            let all = TraceRecord::decode_all(&String::from_utf8_lossy(&message.body));
            records.extend(all.into_iter().filter(|record| record.index_keys().any(|its| its == key)));
        }
        records.sort_by_key(TraceRecord::at);
        Ok(records)
    }
}

fn parse_offset_id(id: &str) -> Result<(SocketAddr, LogOffset), ClientError> {
    let invalid = || ClientError::Invalid(format!("{id} is no offset id: 32 hex digits of address and offset"));
    message_id::parse_offset_id(id).ok_or_else(invalid)
}

fn newest(topic: &str, key: &str, count: usize) -> QueryMessage {
    QueryMessage {
        topic: topic.into(),
        key: key.into(),
        max_num: count as i32,
        begin_timestamp: UnixMillis(0),
        end_timestamp: UnixMillis(i64::MAX),
        unique_key_query: None,
        index_type: None,
    }
}
