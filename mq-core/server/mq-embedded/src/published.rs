//! Reads all messages that were published to a topic of a single broker. It joins no group and moves no offset.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result};
use mq_client::{
    Client, ClientOptions, Filter, QueueOffset, RawClient, ReceivedMessage, RouteError, SecurityOptions, property,
};
use mq_protocol::body::{self, KvTable};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::topic::{HALF, SCHEDULE, TIMER};
use tokio::time::{sleep, timeout};

/// How long a read waits for verdicts. It exceeds the minute after which the SDK rolls back an abandoned transaction.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MESSAGES_PER_PULL: u32 = 32;

pub(crate) async fn read(name_servers: &str, topic: &str) -> Result<Vec<ReceivedMessage>> {
    let options = ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(name_servers) };
    let client = RawClient::new(Client::new(options.security(SecurityOptions::default()))?);
    let settled = timeout(TIMEOUT, wait_for_verdicts(&client)).await;
    settled.context("a half message is still open: end its transaction first, and keep its producer running")??;
    let mut messages = read_topic(&client, topic).await?;
    for delay_topic in [TIMER, SCHEDULE] {
        for delayed in read_topic(&client, delay_topic).await? {
            if delayed.property(property::REAL_TOPIC) == Some(topic) {
                messages.push(ReceivedMessage { topic: topic.into(), ..delayed });
            }
        }
    }
    messages.sort_by_key(|message| message.log_offset);
    // A message whose delay has ended was read twice: as a delayed message, and from its own topic.
    let mut seen = HashSet::new();
    messages.retain(|message| seen.insert(message.message_id.to_string()));
    Ok(messages)
}

/// Waits until no half message is open, and then until the committed messages are readable.
async fn wait_for_verdicts(client: &RawClient) -> Result<()> {
    let (_, broker) = client.masters(HALF).await?.pop().context("the test broker is not registered")?;
    for statistic in ["pendingHalfMessages", "dispatchBehindBytes"] {
        loop {
            let response =
                client.call_broker(&broker, Command::request(request::GET_BROKER_RUNTIME_INFO), TIMEOUT).await?;
            let KvTable { table } = body::from_json("runtime info", &response.body)?;
            if table[statistic] == "0" {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn read_topic(client: &RawClient, topic: &str) -> Result<Vec<ReceivedMessage>> {
    let queues = match client.refresh_queues(topic).await {
        Err(RouteError::NoTopic { .. }) => Vec::new(),
        queues => queues?,
    };
    let mut messages = Vec::new();
    for queue in queues {
        let end = client.max_offset(&queue).await?;
        let mut next = QueueOffset(0);
        while next < end {
            let pulled = client.peek(&queue, next, MESSAGES_PER_PULL, &Filter::all()).await?;
            next = pulled.next;
            messages.extend(pulled.messages);
        }
    }
    Ok(messages)
}
