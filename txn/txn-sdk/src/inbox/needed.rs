//! Asks all masters for the born times of the old messages that a group has not finished.

use std::{collections::BTreeSet, time::Duration};

use mq_client::{CallError, Client, ClientError, ClientOptions, RawClient};
use mq_protocol::ByteString;
use mq_protocol::body::{BodyError, ClusterInfo, MASTER_ID, from_json, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::ids::UnixMillis;
use mq_protocol::retention::{NeededTimesPage, NeededTimesRequest};

use crate::tables::inbox::SubscriptionId;

/// Limits the reads of a broker and the exemptions of a subscription. With a larger backlog, the horizon waits.
const MAX_NEEDED_MESSAGES: usize = 200_000;
/// A broker may have to read a page from its archive.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum ListingError {
    #[error(transparent)]
    Client(Box<ClientError>),
    #[error(transparent)]
    Call(Box<CallError>),
    #[error(transparent)]
    Unreadable(#[from] BodyError),
    #[error("no broker is registered")]
    NoBroker,
    #[error("broker {0} has no master")]
    NoMaster(String),
    #[error("the group has more than {MAX_NEEDED_MESSAGES} old messages to finish")]
    TooMany,
}

/// Returns the times in ascending order. A broker that does not know the request keeps no message for a group.
pub(super) async fn list_needed_times(
    options: &ClientOptions,
    subscription: SubscriptionId,
    before: UnixMillis,
) -> Result<Vec<UnixMillis>, ListingError> {
    let client = match Client::new(options.clone()) {
        Ok(client) => RawClient::new(client),
        // A consumer without a name server's address gets its messages only from `Consumer::deliver`.
        Err(ClientError::Invalid(_)) => return Ok(Vec::new()),
        Err(error) => return Err(ListingError::Client(Box::new(error))),
    };
    let mut times = Vec::new();
    for master in masters(&client).await? {
        let mut query = NeededTimesRequest { subscription_id: subscription.0, before, cursor: None };
        loop {
            let page = read_page(&client, &master, query).await?;
            times.extend(page.times);
            if times.len() > MAX_NEEDED_MESSAGES {
                return Err(ListingError::TooMany);
            }
            query.cursor = page.rest;
            if query.cursor.is_none() {
                break;
            }
        }
    }
    Ok(Vec::from_iter(BTreeSet::from_iter(times)))
}

async fn masters(client: &RawClient) -> Result<Vec<ByteString>, ListingError> {
    let command = Command::request(request::GET_BROKER_CLUSTER_INFO);
    let answer = client.call_any_name_server(&command).await.map_err(|error| ListingError::Call(Box::new(error)))?;
    let cluster: ClusterInfo = from_json("list of brokers", &answer.body)?;
    if cluster.broker_addr_table.is_empty() {
        return Err(ListingError::NoBroker);
    }
    let mut masters = Vec::new();
    for (name, broker) in cluster.broker_addr_table {
        let Some(address) = broker.broker_addrs.get(&MASTER_ID) else { return Err(ListingError::NoMaster(name)) };
        masters.push(ByteString::from(address.as_str()));
    }
    Ok(masters)
}

async fn read_page(
    client: &RawClient,
    master: &ByteString,
    query: NeededTimesRequest,
) -> Result<NeededTimesPage, ListingError> {
    let command = Command::request(request::LIST_NEEDED_TIMES).with_body(to_json(&query));
    match client.call_broker(master, command, PAGE_TIMEOUT).await {
        Ok(answer) => Ok(from_json("page of needed messages", &answer.body)?),
        Err(error) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => Ok(NeededTimesPage::default()),
        Err(error) => Err(ListingError::Call(Box::new(error))),
    }
}
