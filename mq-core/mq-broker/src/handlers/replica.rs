//! What requests need in a replica group: some answers wait until the master has made sure that it still leads, or until all
//! replicas have a changed table. It also answers what tools ask a replica about itself.

use std::sync::Arc;

use mq_protocol::body::{EpochEntryCache, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::group::{self, LogChecksum, LogRange};
use tokio::time::timeout;

use super::admission::changes_a_table;
use super::on_lane;
use crate::broker::Broker;
use crate::refusal::Refusal;
use crate::reply::{Handled, Reply};

/// Holds back the reply to a request with this code for as long as a group's master has to.
pub(super) fn guard(broker: &Arc<Broker>, code: i32, handled: Handled) -> Handled {
    if broker.leading_replica().is_none() {
        return handled;
    }
    match code {
        // A deposed master would report that something is missing which its successor has.
        request::QUERY_CONSUMER_OFFSET
        | request::SEARCH_OFFSET_BY_TIMESTAMP
        | request::GET_MAX_OFFSET
        | request::GET_CONSUMER_LIST_BY_GROUP
        | request::QUERY_ASSIGNMENT
        | request::QUERY_MESSAGE
        | request::VIEW_MESSAGE_BY_ID
        | request::TXN_LIST
        | request::TXN_SHOW
        | request::IS_POPPED => Ok(once_confirmed(broker, ready(handled))),
        request::LOCK_BATCH_MQ => Ok(once_confirmed(broker, once_recorded(broker, handled)?)),
        _ if changes_a_table(code) => once_recorded(broker, handled),
        // A tool's reset runs on the lane, and a consumer's commit does not.
        request::UPDATE_CONSUMER_OFFSET if matches!(handled, Ok(Reply::Blocking(_))) => once_recorded(broker, handled),
        _ => handled,
    }
}

/// Replies once this master knows that it had no successor when the request came.
pub(super) fn once_confirmed(broker: &Broker, reply: Reply) -> Reply {
    let Some(leader) = broker.leading_replica().and_then(|replica| replica.leader.get()).cloned() else { return reply };
    let limit = broker.config.replication.slave_timeout;
    Reply::Later(Box::pin(async move {
        timeout(limit, leader.confirm()).await.map_err(|_| Refusal::unconfirmed_master(limit))?;
        Ok(reply)
    }))
}

/// Turns a refusal into a reply that can wait like any other.
fn ready(handled: Handled) -> Reply {
    handled.unwrap_or_else(|refusal| Reply::Later(Box::pin(async { Err(refusal) })))
}

/// Answers once the tables are committed as the request has left them.
fn once_recorded(broker: &Arc<Broker>, handled: Handled) -> Handled {
    let shared = broker.clone();
    Ok(match handled? {
        Reply::Now(answer) => on_lane(broker, |broker| Ok(Reply::WhenSafe { at: broker.record_changes()?, answer })),
        Reply::Blocking(job) => on_lane(broker, |broker| once_recorded(broker, job())),
        Reply::Later(later) => Reply::Later(Box::pin(async move { once_recorded(&shared, later.await) })),
        other => other,
    })
}

/// Code 7111.
pub(super) fn status(broker: &Broker, request: &Command) -> Handled {
    Reply::body(request, to_json(&broker.replica_status().ok_or_else(Refusal::no_replica)?))
}

/// Code 1007.
pub(super) fn epochs(broker: &Broker, request: &Command) -> Handled {
    let status = broker.replica_status().ok_or_else(Refusal::no_replica)?;
    Reply::body(request, to_json(&EpochEntryCache::of(&broker.config.cluster_name, broker.broker_id(), &status)))
}

/// Code 7112. Reads the log, so it runs on the blocking lane.
pub(super) fn log_checksum(broker: &Arc<Broker>, request: &Command) -> Handled {
    let LogRange { from, to } = group::decode(&request.body).map_err(Refusal::no_log_range)?;
    let (min, committed) = (broker.store.min(), broker.store.safe());
    if !(min <= from && from <= to && to <= committed.min(from.plus(LogRange::MAX_BYTES))) {
        let limit = LogRange::MAX_BYTES;
        return Err(Refusal::no_log_range(format_args!(
            "{from}..{to} is not at most {limit} bytes within {min}..{committed}"
        )));
    }
    let request = request.clone();
    Ok(on_lane(broker, move |broker| {
        Reply::body(&request, to_json(&LogChecksum { crc32: broker.store.checksum_of(from..to)? }))
    }))
}
