//! Collects the facts from the brokers: the messages of the key through the index, then the state of each consumer and
//! producer group. This file decides the order of those searches.

mod delays;
mod failures;
mod groups;
mod inboxes;
mod positions;
mod rejection;
mod search;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::PoisonError;

use mq_client::{ClientError, ReceivedMessage};
use mq_protocol::body::{RelayQuery, TxnState};
use mq_protocol::ids::UnixMillis;
use mq_protocol::topic;

use super::facts::{DelayedMessageFacts, GroupFacts, MessageKeyFacts, TransactionFacts};
use crate::{Admin, concurrently};
use search::FactCollector;

/// If the search fails on brokers with an archive, it begins again on their disks alone. All steps after a local record are
/// local too, so the conclusions from such facts are still right.
pub(super) async fn collect(
    admin: &Admin,
    key: &str,
    wanted: Option<&str>,
    since: UnixMillis,
) -> Result<MessageKeyFacts, ClientError> {
    let mut collector = FactCollector::new(admin, key, wanted).await?;
    collector.start.all_brokers = since;
    // A relay stores its half message before it deletes the row. So in this order, one of the two searches finds the message.
    collector.relays = Box::pin(admin.survey_relays(&collector.masters, &RelayQuery::Key(key.to_owned()))).await?;
    for outbox in &mut collector.relays.outboxes {
        outbox
            .database
            .rows
            .retain(|row| wanted.is_none_or(|topic| topic == row.topic) && row.created_at.max(UnixMillis(0)) >= since);
    }
    let error = match key_facts(&collector).await {
        Err(ClientError::Call(error)) if !collector.local_starts.is_empty() && !error.is_denied() => error,
        facts => return facts,
    };
    let incomplete = |again: ClientError| {
        ClientError::Invalid(format!(
            "the search is incomplete, so nothing is known about the key yet: {again}; `mq tier status` shows the state of the archive"
        ))
    };
    collector.exclude_archives().await.map_err(incomplete)?;
    let facts = key_facts(&collector).await.map_err(incomplete)?;
    Ok(MessageKeyFacts { archive_error: Some(error.to_string()), ..facts })
}

async fn key_facts(collector: &FactCollector<'_>) -> Result<MessageKeyFacts, ClientError> {
    let FactCollector { admin, key, wanted, .. } = *collector;
    let topics = match wanted {
        Some(topic) => vec![topic.to_owned()],
        None => admin.user_topics().await?,
    };
    // What happens during a slow search must not look overdue.
    let now = mq_client::now();
    let (mut waiting, mut found) = published(collector, &topics).await?;
    let transactions = collector.transactions().await?;
    let is_committed =
        |half: &&TransactionFacts| half.shown.as_ref().is_some_and(|shown| shown.half.state == TxnState::Committed);
    let is_found = |half: &TransactionFacts| {
        found.iter().any(|message| *message.message_id == *half.id) || waiting.iter().any(|one| one.id == half.id)
    };
    // A commit between the two searches has published its message after the first one.
    if !transactions.iter().filter(is_committed).all(is_found) {
        (waiting, found) = published(collector, &topics).await?;
    }
    let mut ids: BTreeSet<String> = transactions.iter().map(|one| one.id.clone()).collect();
    ids.extend(found.iter().map(|message| message.message_id.to_string()));
    let traces = collector.traces(ids).await?;
    let messages = Box::pin(collector.messages(&found, &waiting, &traces)).await?;
    Ok(MessageKeyFacts {
        key: key.to_owned(),
        now,
        topics,
        all_topics: wanted.is_none(),
        has_several_brokers: collector.masters.len() > 1,
        brokers_without_master: admin.brokers_without_master().await?,
        archive_error: None,
        truncated_topics: collector.truncated_topics.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        has_start_time: collector.start.all_brokers > UnixMillis(0),
        relays: collector.relays.clone(),
        transactions,
        messages,
        delayed: waiting.into_iter().filter(|one| !topic::is_retry(&one.topic)).collect(),
        traces,
    })
}

/// Finds the delayed messages of the key, and its visible messages in these topics.
async fn published(
    collector: &FactCollector<'_>,
    topics: &[String],
) -> Result<(Vec<DelayedMessageFacts>, Vec<ReceivedMessage>), ClientError> {
    let waiting = collector.waiting().await?;
    let FactCollector { admin, key, masters, start, .. } = collector;
    let topics =
        if topics.len() > 1 { admin.topics_of_key(masters, topics, key, start).await? } else { topics.to_vec() };
    let mut searches = Vec::new();
    for topic in &topics {
        searches.push(collector.search(topic, key, false));
    }
    let visible = concurrently(searches).await?;
    Ok((waiting, visible.into_iter().flatten().collect()))
}

/// Collects the facts about each group that reads the topic of one stored message.
pub(super) async fn groups_of(admin: &Admin, message: &ReceivedMessage) -> Result<Vec<GroupFacts>, ClientError> {
    let mut collector = FactCollector::new(admin, &message.message_id, None).await?;
    // Retries come after the message, so a local message needs no archive.
    if !collector.is_archived(message) {
        collector.exclude_archives().await?;
    }
    let waiting = collector.waiting().await?;
    let no_traces = BTreeMap::new();
    let messages = Box::pin(collector.messages(slice::from_ref(message), &waiting, &no_traces)).await?;
    Ok(messages.into_iter().flat_map(|message| message.groups).collect())
}
