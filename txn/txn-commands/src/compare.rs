//! `mq outbox compare`: finds the transactions about which a database and the brokers disagree after one of them was
//! restored, or after a wrong rollback. Changes neither.
//!
//! It compares markers with half messages, because a published message may lack the marker's id or still wait for its delay.
//! A transaction commits only after its half message is stored, so the markers are read first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use mq_admin::{Admin, Master};
use mq_client::{Filter, MessageQueue, QueueOffset, ReceivedMessage, UnixMillis, property};
use mq_protocol::body::{TxnSelector, TxnState};
use mq_protocol::cluster::BrokerState;
use mq_protocol::topic;
use txn_sdk::{CommittedMarker, MarkerList, TransactionId};

use crate::config::ConfiguredDatabase;
use crate::pool::with_pool;

/// The transactions of one comparison. All of them are in memory, with about 200 bytes each.
const MAX_TRANSACTIONS: usize = 5_000_000;
/// How far the store time of a half message may be from the time in its id, which another clock has set.
const CLOCK_MARGIN: Duration = Duration::from_secs(600);
/// The half messages whose outcomes a broker is asked for at the same time.
const CONCURRENT_LOOKUPS: usize = 16;
/// [`timer_transactions`] misses a timer without its transaction's id, and no consumer has that message yet.
const MOVED_TIMER_WARNING: &str = "A delayed message that a drain has moved will still be delivered. If it is listed as \
                                   moved, check only the other messages of its call. It may also be listed as possibly lost, so \
                                   run `mq explain KEY` first, and do not publish a message that it finds";

/// What [`compare`] compares.
pub struct ComparisonRequest {
    /// The producer group. Its service may use half messages or the outbox.
    pub group: String,
    /// All databases of the group.
    pub databases: Vec<ConfiguredDatabase>,
    /// The transactions that began at this time or later are compared.
    pub since: UnixMillis,
    /// `None`: now.
    pub until: Option<UnixMillis>,
    /// The removed brokers that may be left out.
    pub ignore_removed: Vec<String>,
}

/// The result of [`compare`].
pub struct Comparison {
    pub differences: Vec<Difference>,
    /// Sentences about what was compared.
    pub notes: Vec<String>,
    /// The error says why differences may be missing or wrong.
    pub reliability: Result<()>,
}

pub struct Difference {
    pub kind: DifferenceKind,
    pub transaction: CommittedMarker,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// The transaction has committed, and its message will never be published.
    Lost,
    /// It is lost, unless a removed broker has delivered it.
    PossiblyLost,
    /// A drain has moved its delayed message, which proves nothing about the other messages of its set.
    Moved,
    /// Its message is published, and no database has the transaction.
    Phantom,
}

impl DifferenceKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::PossiblyLost => "possibly lost",
            Self::Moved => "moved",
            Self::Phantom => "phantom",
        }
    }
}

/// What the databases have of the transactions in the time span.
struct DatabaseTransactions {
    /// Sorted by their ids. The rows of a relay's set have the same one.
    markers: Vec<CommittedMarker>,
    /// Markers from before this time may have been deleted.
    horizon: UnixMillis,
    database_ids: BTreeSet<String>,
}

/// What the brokers have of the transactions in the time span.
#[derive(Default)]
struct BrokerTransactions {
    /// A bit for each message that is missing in the transaction's set. A single message is a set of one.
    missing_parts: BTreeMap<TransactionId, u64>,
    /// The transactions with a marker that have a half message which was not rolled back.
    not_rolled_back: BTreeSet<TransactionId>,
    /// The number of those half messages whose outcome the broker no longer knows.
    unknown_outcomes: usize,
    /// The half messages whose transactions had no marker.
    unmarked: Vec<UnmarkedHalf>,
    /// The brokers that may have deleted half messages of the time span.
    expired: Vec<String>,
    /// The number of half messages whose databases are not compared, such as other shards.
    of_other_databases: usize,
}

struct UnmarkedHalf {
    /// The marker that the transaction would have.
    marker: CommittedMarker,
    /// Its number in its set.
    part: u32,
    master: Master,
    offset: QueueOffset,
}

/// Compares the markers of a producer group with its half messages. `admin` needs a Super user or a node's certificate.
///
/// # Errors
///
/// Fails if a database or a broker cannot be read, or if the time span is invalid or has more than five million transactions.
pub async fn compare(admin: &Admin, request: &ComparisonRequest) -> Result<Comparison> {
    let ComparisonRequest { group, since, until, ignore_removed, databases } = request;
    // Without an end, the margin covers the ids from a clock that is ahead.
    let end = until.unwrap_or_else(|| mq_client::now().plus(CLOCK_MARGIN));
    let born = *since..end;
    ensure!(born.start < end.min(mq_client::now()), "--since must be in the past, and before --until");

    let committed = read_markers(databases, group, &born).await?;
    let markers = &committed.markers;
    let mut horizon = committed.horizon;
    let clusters = Box::pin(admin.clusters()).await;
    clusters.context("nothing was compared, because no name server can be asked: check --namesrv or NAMESRV_ADDR")?;
    let masters = Box::pin(admin.require_all_masters()).await;
    let masters = masters.context("nothing was compared, because a broker cannot be asked")?;
    let mut removed = Box::pin(admin.cluster_view()).await?.brokers;
    removed.retain(|name, record| record.state == BrokerState::Removed && !ignore_removed.contains(name));
    let removed: Vec<String> = removed.into_keys().collect();
    let mut found = BrokerTransactions::default();
    for master in &masters {
        let read = found.read(admin, master, group, &born, &committed).await;
        read.with_context(|| format!("nothing was compared, because {} cannot be read", master.name))?;
    }
    let lost: Vec<_> = markers.iter().filter(|marker| found.is_lost(marker.id)).collect();
    let mut timers = BTreeSet::new();
    let has_removed_brokers = !removed.is_empty() || !ignore_removed.is_empty();
    if has_removed_brokers && !lost.is_empty() {
        let read = Box::pin(timer_transactions(admin, markers, born.start)).await;
        timers = read.context("nothing was compared, because the delayed messages cannot be read")?;
    }
    let (moved, lost): (Vec<_>, Vec<_>) = lost.into_iter().partition(|marker| timers.contains(&marker.id));
    let mut phantoms = published(admin, &found.unmarked).await?;
    if !phantoms.is_empty() {
        // A running service may have committed since the first read.
        let newer = read_markers(databases, group, &born).await?;
        phantoms.retain(|phantom| !contains(&newer.markers, phantom.id));
        horizon = newer.horizon;
    }

    let lost_kind = if has_removed_brokers { DifferenceKind::PossiblyLost } else { DifferenceKind::Lost };
    let mut differences = Vec::new();
    for (kind, markers) in [(lost_kind, &lost), (DifferenceKind::Moved, &moved), (DifferenceKind::Phantom, &phantoms)] {
        differences.extend(markers.iter().map(|marker| Difference { kind, transaction: (*marker).clone() }));
    }
    if let Err(error) = ensure_complete(born.start, horizon, &found.expired, &removed) {
        return Ok(Comparison { differences, notes: Vec::new(), reliability: Err(error) });
    }
    let mut notes = Vec::new();
    if !ignore_removed.is_empty() {
        notes.push(format!(
            "Removed brokers ({}) were not compared. If they were still in use after --since, their phantoms are \
             missing and messages that they delivered are listed as possibly lost. If in doubt, publish again only what the \
             consumers' tables lack. {MOVED_TIMER_WARNING}.",
            ignore_removed.join(", ")
        ));
    }
    if found.unknown_outcomes > 0 {
        notes.push(format!(
            "{} half messages are archived, so a wrong rollback of theirs is not listed.",
            found.unknown_outcomes
        ));
    }
    let brokers: Vec<&str> = masters.iter().map(|master| master.name.as_str()).collect();
    notes.push(format!(
        "Compared {} committed transactions of {group} with {}: {} {}, {} phantom.",
        markers.len(),
        brokers.join(", "),
        lost.len(),
        lost_kind.name(),
        phantoms.len(),
    ));
    notes.push("Plain messages have no half message, and were not compared.".to_owned());
    let reliability = match found.of_other_databases {
        0 => Ok(()),
        count => Err(anyhow!(
            "{count} half messages name other databases, and were not compared: check --database, or pass --config with all shards"
        )),
    };
    Ok(Comparison { differences, notes, reliability })
}

async fn read_markers(
    databases: &[ConfiguredDatabase],
    group: &str,
    born: &Range<UnixMillis>,
) -> Result<DatabaseTransactions> {
    let mut all = DatabaseTransactions { markers: Vec::new(), horizon: UnixMillis(0), database_ids: BTreeSet::new() };
    for ConfiguredDatabase { hosts, options, .. } in databases {
        let name = &options.name;
        let limit = MAX_TRANSACTIONS - all.markers.len();
        hosts.find_primary().await.with_context(|| name.clone())?;
        let list = with_pool!(&hosts.pool, pool => Box::pin(MarkerList::read(pool, group, born.clone(), limit)).await);
        let list = list.with_context(|| format!("the markers of the database {name:?} cannot be read"))?;
        ensure_within_limit(all.markers.len() + list.markers.len())?;
        let horizon = list
            .horizon
            .with_context(|| format!("the database {name:?} has no producer group {group}: check --group"))?;
        all.horizon = all.horizon.max(horizon);
        all.database_ids.extend(list.database);
        // A shard that began as a copy has the original's older markers.
        let new_markers = Vec::from_iter(list.markers.into_iter().filter(|marker| !contains(&all.markers, marker.id)));
        all.markers.extend(new_markers);
        all.markers.sort_by_key(|marker| marker.id);
    }
    Ok(all)
}

fn ensure_within_limit(transactions: usize) -> Result<()> {
    ensure!(
        transactions <= MAX_TRANSACTIONS,
        "the time span has more than {MAX_TRANSACTIONS} transactions: split it with --since and --until"
    );
    Ok(())
}

impl BrokerTransactions {
    fn len(&self) -> usize {
        self.missing_parts.len().max(self.unmarked.len())
    }

    /// Says whether the messages of a committed transaction will never be published.
    fn is_lost(&self, id: TransactionId) -> bool {
        self.missing_parts.get(&id) != Some(&0) || !self.not_rolled_back.contains(&id)
    }

    /// Adds a broker's half messages of this group and time span.
    async fn read(
        &mut self,
        admin: &Admin,
        master: &Master,
        group: &str,
        born: &Range<UnixMillis>,
        committed: &DatabaseTransactions,
    ) -> Result<()> {
        let queue = MessageQueue { topic: topic::HALF.to_owned(), broker_name: master.name.clone(), queue_id: 0 };
        let stats = admin.topic_stats(topic::HALF).await?.offset_table;
        let (_, offsets) = stats.iter().find(|(key, _)| key.0 == queue).context("it has no queue of half messages")?;
        let start = scan_start(admin, &queue, born.start, QueueOffset(offsets.min_offset)).await?;
        if offsets.min_offset > 0 && start.0 == offsets.min_offset {
            self.expired.push(master.name.clone());
        }
        let latest = born.end.plus(CLOCK_MARGIN);
        let mut marked = Vec::new();
        let each = |half: ReceivedMessage| {
            if half.store_timestamp > latest || self.len() > MAX_TRANSACTIONS {
                return ControlFlow::Break(());
            }
            let id = half.property(property::SDK_TRANSACTION).and_then(|id| id.parse::<TransactionId>().ok());
            if let Some(id) = id
                && born.contains(&id.born())
                && half.property(property::PRODUCER_GROUP) == Some(group)
            {
                let is_marked = contains(&committed.markers, id);
                let database = half.property(property::SDK_DATABASE);
                if is_marked || database.is_none_or(|database| committed.database_ids.contains(database)) {
                    // The messages of a set share their outcome.
                    let part = self.add(id, &half);
                    if is_marked && part == 1 {
                        marked.push((id, half.queue_offset));
                    }
                    // Each message of a relay's set comes from a transaction of its own.
                    if !is_marked && (part == 1 || half.property(property::SDK_OUTBOX_TRANSACTION).is_some()) {
                        self.unmarked.push(UnmarkedHalf::new(id, part, &half, master));
                    }
                } else {
                    self.of_other_databases += 1;
                }
            }
            ControlFlow::Continue(())
        };
        admin.scan(&queue, start, &Filter::all(), u32::MAX, each).await?;
        ensure_within_limit(self.len())?;
        let look_up = async |(id, offset)| Ok::<_, anyhow::Error>((id, state_of(admin, master, offset).await?));
        let mut states = stream::iter(marked).map(|half| Box::pin(look_up(half))).buffer_unordered(CONCURRENT_LOOKUPS);
        while let Some((id, state)) = states.try_next().await? {
            self.unknown_outcomes += usize::from(state.is_none());
            if state != Some(TxnState::RolledBack) {
                self.not_rolled_back.insert(id);
            }
        }
        Ok(())
    }

    /// Returns the half message's number in its set, which begins at 1.
    fn add(&mut self, id: TransactionId, half: &ReceivedMessage) -> u32 {
        // A restore may end between the half messages of a set, and a broker never publishes a part of one.
        let (number, count) = half.property(property::PART).and_then(parse_part).unwrap_or((1, 1));
        *self.missing_parts.entry(id).or_insert((1 << count) - 1) &= !(1_u64 << (number - 1));
        number
    }
}

impl UnmarkedHalf {
    fn new(id: TransactionId, part: u32, half: &ReceivedMessage, master: &Master) -> Self {
        let text = |name: &str| half.property(name).unwrap_or_default().to_owned();
        let marker = CommittedMarker { id, topic: text(property::REAL_TOPIC), keys: text(property::KEYS) };
        Self { marker, part, master: master.clone(), offset: half.queue_offset }
    }
}

/// Returns the state of a half message, or of the one that it was resumed as. `None`: it is archived.
async fn state_of(admin: &Admin, master: &Master, QueueOffset(mut offset): QueueOffset) -> Result<Option<TxnState>> {
    loop {
        let details = admin.transaction(master, &TxnSelector { half: Some(offset), ..TxnSelector::default() }).await;
        let details = details.with_context(|| format!("{} does not show the half message {offset}", master.name))?;
        match details.as_ref().and_then(|details| details.half.resumed_as) {
            Some(resumed) if resumed > offset => offset = resumed,
            _ => return Ok(details.map(|details| details.half.state)),
        }
    }
}

/// Returns those transactions of `markers` for which a broker stores a timer. A drain moves a timer without its half
/// message.
async fn timer_transactions(
    admin: &Admin,
    markers: &[CommittedMarker],
    since: UnixMillis,
) -> Result<BTreeSet<TransactionId>> {
    let mut ids = BTreeSet::new();
    for (key, offsets) in admin.topic_stats(topic::TIMER).await?.offset_table {
        let start = scan_start(admin, &key.0, since, QueueOffset(offsets.min_offset)).await?;
        let each = |timer: ReceivedMessage| {
            if timer.queue_offset.0 >= offsets.max_offset {
                return ControlFlow::Break(());
            }
            // A consumer may have copied the id into a timer for another topic.
            if let Some(Ok(id)) = timer.property(property::SDK_TRANSACTION).map(str::parse)
                && let Ok(index) = markers.binary_search_by_key(&id, |marker| marker.id)
                && timer.property(property::REAL_TOPIC) == Some(markers[index].topic.as_str())
            {
                ids.insert(id);
            }
            ControlFlow::Continue(())
        };
        admin.scan(&key.0, start, &Filter::all(), u32::MAX, each).await?;
    }
    Ok(ids)
}

/// Returns the first offset at which a transaction that began at `since` or later may be stored.
async fn scan_start(admin: &Admin, queue: &MessageQueue, since: UnixMillis, first: QueueOffset) -> Result<QueueOffset> {
    let earliest = UnixMillis(since.0 - CLOCK_MARGIN.as_millis() as i64);
    Ok(admin.offset_at(queue, earliest).await?.max(first))
}

/// Parses `number/count`.
fn parse_part(text: &str) -> Option<(u32, u32)> {
    let (number, count) = text.split_once('/')?;
    let number: u32 = number.parse().ok()?;
    let count: u32 = count.parse().ok()?;
    ((1..=count).contains(&number) && count < u64::BITS).then_some((number, count))
}

fn contains(markers: &[CommittedMarker], id: TransactionId) -> bool {
    markers.binary_search_by_key(&id, |marker| marker.id).is_ok()
}

/// Returns the transactions of those half messages that a broker has published. The others were rolled back, or will be.
async fn published<'h>(admin: &Admin, halves: &'h [UnmarkedHalf]) -> Result<Vec<&'h CommittedMarker>> {
    let mut published = BTreeMap::new();
    for UnmarkedHalf { marker, part, master, offset } in halves {
        let is_published = match state_of(admin, master, *offset).await? {
            // The broker knows no outcome of an archived half message, and shows a moved one as parked.
            None | Some(TxnState::Parked) => Box::pin(has_message(admin, master, *offset, &marker.topic)).await?,
            Some(state) => matches!(state, TxnState::Committed),
        };
        if is_published {
            published.insert((marker.id, *part), marker);
        }
    }
    Ok(published.into_values().collect())
}

/// Returns true if the message of a half message is in its topic, or waits for its delay.
async fn has_message(admin: &Admin, master: &Master, offset: QueueOffset, real_topic: &str) -> Result<bool> {
    let queue = MessageQueue { topic: topic::HALF.to_owned(), broker_name: master.name.clone(), queue_id: 0 };
    let Some(half) = admin.message_in(&queue, offset).await? else {
        bail!("{} has deleted the half message {offset} during the comparison: run it again", master.name);
    };
    for topic in [real_topic, topic::TIMER] {
        for message in admin.messages_by_key(topic, &half.message_id, true).await? {
            // The copies of an outbox row share their id, and differ in their markers.
            let is_other_copy = message.property(property::SDK_OUTBOX_TRANSACTION).is_some()
                && message.property(property::SDK_TRANSACTION) != half.property(property::SDK_TRANSACTION);
            if message.queue.broker_name == master.name && message.log_offset > half.log_offset && !is_other_copy {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Fails if either side may have deleted something of the time span.
fn ensure_complete(since: UnixMillis, horizon: UnixMillis, expired: &[String], removed: &[String]) -> Result<()> {
    if since < horizon {
        bail!(
            "THE LIST IS NOT RELIABLE: markers from before {} may have been deleted. Lost transactions of that time are \
             missing from it, and its phantoms may be wrong. Inboxes may have forgotten that time too, so publish again \
             only what the consumers' tables lack",
            format_time(horizon)
        );
    }
    ensure!(
        expired.is_empty(),
        "THE LIST IS NOT RELIABLE: {} may have deleted half messages of the time span. A message that is listed as lost may \
         have been published and have expired since, and phantoms may be missing. Publish again only what the \
         consumers' tables lack",
        expired.join(", ")
    );
    ensure!(
        removed.is_empty(),
        "THE LIST IS NOT RELIABLE: the transactions of removed brokers ({}) are listed as possibly lost, and their phantoms are \
         missing. Pass --ignore-removed for each, and publish again only what the consumers' tables lack. Keep \
         --since, because a later time could hide a lost message. {MOVED_TIMER_WARNING}",
        removed.join(", ")
    );
    Ok(())
}

fn format_time(time: UnixMillis) -> String {
    Timestamp::from_millisecond(time.0).map_or_else(|_| time.0.to_string(), |time| format!("{time:.3}"))
}
