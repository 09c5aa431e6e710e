//! Finds where the load goes: the broker's address and the topic's queues.

use anyhow::{Context, Result, bail, ensure};
use mq_client::SecurityOptions;
use mq_protocol::body::{self, TopicRoute, perm};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{DeleteSubscriptionGroup, GetMaxOffset, GetMinOffset, GetRouteInfo};
use mq_protocol::ids::QueueId;
use mq_protocol::topic::AUTO_CREATE;

use crate::connection::Connection;
use crate::frames::{RequestTemplate, ResponseFrame};
use crate::options::TargetOptions;
use crate::run::DRAIN_TIMEOUT;

#[derive(Clone, Debug)]
pub(crate) struct TargetTopic {
    pub(crate) address: String,
    pub(crate) topic: String,
    pub(crate) queues: u32,
    pub(crate) security: SecurityOptions,
}

impl TargetOptions {
    pub(crate) async fn resolve(&self) -> Result<TargetTopic> {
        ensure!(self.queues > 0, "a topic has at least one queue");
        let topic = self.topic.clone();
        let security = self.security.clone();
        let Some(name_server) = &self.namesrv else {
            return Ok(TargetTopic { address: self.addr.clone(), topic, queues: self.queues, security });
        };
        let mut connection = Connection::open(name_server, &security).await?;
        for candidate in [&*self.topic, AUTO_CREATE] {
            let Some(route) = route(&mut connection, candidate).await? else { continue };
            let writable = route.queue_datas.iter().find(|queue| perm::writable(queue.perm));
            let queue = writable.with_context(|| format!("no broker takes sends to {candidate}"))?;
            let mut brokers = route.broker_datas.iter().filter(|broker| broker.broker_name == queue.broker_name);
            let master = brokers.find_map(|broker| broker.broker_addrs.get(&0));
            let address = master.with_context(|| format!("{} has no master", queue.broker_name))?.clone();
            let queues =
                if candidate == topic { queue.write_queue_nums } else { self.queues.min(queue.write_queue_nums) };
            return Ok(TargetTopic { address, topic, queues, security });
        }
        bail!("{name_server} knows neither topic {topic} nor a broker that creates topics")
    }
}

async fn route(connection: &mut Connection, topic: &str) -> Result<Option<TopicRoute>> {
    let header = GetRouteInfo { topic: topic.into(), accept_standard_json_only: Some(true) };
    let command = Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header);
    let mut route = None;
    call(connection, command, |frame| {
        match frame.code {
            response::SUCCESS => route = Some(body::from_json("route", frame.body)?),
            response::TOPIC_NOT_EXIST => {}
            _ => bail!("the name server returns no route of {topic}: {}", frame.error_text()),
        }
        Ok(())
    })
    .await?;
    Ok(route)
}

impl TargetTopic {
    /// Opens a connection to the broker.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.address, &self.security).await
    }

    /// Makes a template that signs if there are credentials.
    pub(crate) fn template(&self, command: Command) -> RequestTemplate {
        RequestTemplate::signed(command, self.security.signer())
    }

    /// Deletes groups whose lag would block a drain. A failure only warns, because the measurement is still valid.
    pub(crate) async fn delete_groups(&self, groups: Vec<String>) {
        if !groups.is_empty()
            && let Err(error) = self.try_delete_groups(groups).await
        {
            eprintln!("cannot delete the groups of this run: {error:#}; see `mq admin group list`");
        }
    }

    async fn try_delete_groups(&self, groups: Vec<String>) -> Result<()> {
        let mut connection = self.connect().await?;
        for group in groups {
            let header = DeleteSubscriptionGroup { group_name: group.into(), clean_offset: Some(true) };
            let command = Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &header);
            tokio::time::timeout(DRAIN_TIMEOUT, execute(&mut connection, command)).await??;
        }
        Ok(())
    }

    /// A queue's first offset, and the offset behind its last message.
    pub(crate) async fn bounds(&self, connection: &mut Connection, queue: u32) -> Result<(u64, u64)> {
        let (topic, queue_id) = (self.topic.as_str().into(), QueueId(queue));
        let min = GetMinOffset { topic, queue_id, bname: None };
        let min = offset(connection, Command::request_with(request::GET_MIN_OFFSET, &min)).await?;
        let max = GetMaxOffset { topic: self.topic.as_str().into(), queue_id, committed: Some(true), bname: None };
        let max = offset(connection, Command::request_with(request::GET_MAX_OFFSET, &max)).await?;
        Ok((min, max))
    }
}

async fn offset(connection: &mut Connection, command: Command) -> Result<u64> {
    let mut offset = 0;
    call(connection, command, |response| {
        ensure!(response.code == 0, "the broker does not know the queue: {}", response.error_text());
        offset = response.number("offset")?;
        Ok(())
    })
    .await?;
    Ok(offset)
}

pub(crate) async fn execute(connection: &mut Connection, command: Command) -> Result<()> {
    call(connection, command, |frame| {
        ensure!(frame.code == response::SUCCESS, "{}", frame.error_text());
        Ok(())
    })
    .await
}

pub(crate) async fn call(
    connection: &mut Connection,
    command: Command,
    read: impl FnMut(ResponseFrame<'_>) -> Result<()>,
) -> Result<()> {
    let mut out = Vec::new();
    RequestTemplate::signed(command, connection.credentials()).put(&mut out, 0, 0, 0);
    connection.write(&out).await?;
    connection.read_frames(read).await
}
