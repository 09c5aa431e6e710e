//! One parent topic: keeps its index up to date, and runs the requests of its groups.
//!
//! Advancing, subscribing and taking may wait for the disk. Sending and settling a message run on the runtime's
//! threads, so they take only locks that nobody holds during IO.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::TopicConfig;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::lite::{self, LiteGroupSettings};
use mq_store::ReadError;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock};
use tokio::sync::Notify;
use tracing::warn;

use super::batch::{InFlightMessage, LiteDeliveryId};
use super::group::LiteGroup;
use super::index::LiteIndex;
use super::position::{next_batch, start_position};
use super::scan::{ParentQueues, ParentScan};
use super::{LiteContext, LiteName, LitePopRequest, LiteSubscriptionChange, LiteSubscriptionRequest};
use crate::error::BrokerError;
use crate::limits::{MAX_LITE_SUBSCRIPTIONS, MAX_LITE_TOPICS};
use crate::peers::connection::Connection;

/// How often all lite topics are checked for their expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The locks are taken in the order of their fields.
pub(crate) struct LiteParent {
    directory: PathBuf,
    /// Held while a step reads the log.
    scan: Mutex<ParentScan>,
    /// Held while pages are read or written. Only its holder begins a batch or moves a group to another position.
    pub(super) index: Mutex<LiteIndex>,
    /// Never held during IO.
    pub(super) groups: Mutex<HashMap<String, LiteGroup>>,
    /// The names in the index, for sends, which must not wait for its lock. It shares their text with the index, and
    /// changes only when a lite topic begins or ends. Never held during IO.
    names: RwLock<HashSet<LiteName>>,
}

/// What a pop has taken.
pub(crate) struct TakenMessages {
    pub(crate) messages: Vec<(LiteName, InFlightMessage)>,
    /// True if another pop may find a message now.
    pub(crate) has_more: bool,
    /// Notified when another pop may find a message.
    pub(crate) offered: Arc<Notify>,
}

impl LiteParent {
    pub(super) fn new(directory: PathBuf) -> Self {
        let scan = Mutex::new(ParentScan::new(0));
        let index = Mutex::new(LiteIndex::new(directory.clone()));
        Self { directory, scan, index, groups: Mutex::default(), names: RwLock::default() }
    }

    pub(crate) fn count(&self) -> usize {
        self.names.read().len()
    }

    pub(super) fn has_room_for(&self, name: &str) -> bool {
        let names = self.names.read();
        names.len() < MAX_LITE_TOPICS || names.contains(name)
    }

    /// Indexes the next messages and offers them to the groups. Returns true if that has reached the end of the log.
    /// Expiry goes by no time after `latest_trusted`, which is read after the messages.
    pub(crate) fn advance(
        &self,
        context: LiteContext<'_>,
        config: &TopicConfig,
        mut reader: impl ParentQueues,
        latest_trusted: impl FnOnce() -> UnixMillis,
    ) -> Result<bool, ReadError> {
        let mut scan = self.scan.lock();
        let queues = config.read_queue_nums.max(config.write_queue_nums) as usize;
        if scan.is_stale(&reader, queues) {
            *scan = ParentScan::new(queues);
            *self.index.lock() = LiteIndex::new(self.directory.clone());
            self.names.write().clear();
        }
        // A slave's log may lack messages that keep a lite topic alive. So its time is that of its log.
        let now = if context.leads { context.now } else { context.store.visible_until() };
        let step = scan.step(&mut reader, context.store.visible())?;
        let latest_trusted = latest_trusted();

        let mut index = self.index.lock();
        let expiration = lite::expiration(config);
        if let Some(floor) = step.floor {
            index.trim(floor, context.leads.then_some(context.offsets));
        }
        for name in index.add(&step.messages, expiration, latest_trusted) {
            self.names.write().insert(name);
        }
        index.end = step.end;
        for group in self.groups.lock().values_mut() {
            step.messages.iter().for_each(|message| group.offer(&message.name));
        }
        // The time of an index that is behind its log is that of its last message.
        let last_stored = step.messages.last().map_or(index.expired_at, |message| message.stored);
        let now = latest_trusted.min(if step.is_complete { now } else { last_stored });
        let is_due = now.0.abs_diff(index.expired_at.0) >= EXPIRY_INTERVAL.as_millis() as u64;
        if is_due || step.floor.is_some() || step.is_complete && !index.is_loaded {
            for name in index.expire(expiration, now) {
                self.names.write().remove(&name);
            }
            index.is_loaded |= step.is_complete;
            if index.is_loaded {
                self.groups.lock().values_mut().for_each(|group| group.retain_indexed(&index));
            }
        }
        Ok(step.is_complete)
    }

    /// Does the periodic work of the groups, and forgets those that are idle or no longer `is_bound` to this parent.
    pub(crate) fn tick(&self, now: UnixMillis, is_bound: impl Fn(&str) -> bool) {
        self.groups.lock().retain(|name, group| is_bound(name) && group.tick(now));
    }

    /// Returns true if the lite topic is known to have no message, so that a position in it says nothing.
    pub(crate) fn is_obsolete(&self, name: &str, position: LogOffset) -> bool {
        let index = self.index.lock();
        index.is_loaded && position <= index.end && !index.contains(name)
    }

    pub(crate) fn subscribe(
        &self,
        context: LiteContext<'_>,
        from: &Connection,
        settings: LiteGroupSettings,
        request: &LiteSubscriptionRequest,
    ) -> Result<(), BrokerError> {
        let names: HashSet<LiteName> = request.names.iter().map(|name| name.as_str().into()).collect();
        let index = self.index.lock();
        let mut starts = Vec::new();
        if let LiteSubscriptionChange::Add(Some(start)) = request.change {
            for name in names.iter().filter(|name| index.contains(name)) {
                starts.push((name, start_position(context, &index, name, start)?));
            }
        }
        let total: usize = self.groups.lock().values().map(|group| group.subscriptions.count()).sum();
        let mut group = self.open_group(&index, &request.group, settings);
        let subscriber = group.subscriptions.join(from, context.now);
        subscriber.client_id.clone_from(&request.client_id);
        let held = &subscriber.names;
        let before = held.len();
        let after = match request.change {
            LiteSubscriptionChange::Add(_) => before + names.difference(held).count(),
            LiteSubscriptionChange::Replace => names.union(&subscriber.unlisted).count(),
            LiteSubscriptionChange::Remove | LiteSubscriptionChange::RemoveAll => 0,
        };
        if after > before && after > group.settings.quota {
            return Err(BrokerError::lite_quota(&request.group, group.settings.quota));
        }
        if total + after.saturating_sub(before) > MAX_LITE_SUBSCRIPTIONS {
            return Err(BrokerError::too_many_lite_subscriptions(MAX_LITE_SUBSCRIPTIONS));
        }
        for name in &group.change_subscriptions(from.id(), request.change, &names) {
            group.seek(context, name, LogOffset::ZERO)?;
        }
        for (name, start) in starts {
            group.seek(context, name, start)?;
        }
        names.iter().filter(|name| index.contains(name)).for_each(|name| group.offer(name));
        Ok(())
    }

    /// Takes messages of the client's lite topics, each of which gets its turn.
    pub(crate) fn take(
        &self,
        context: LiteContext<'_>,
        from: &Connection,
        settings: LiteGroupSettings,
        request: &LitePopRequest,
    ) -> TakenMessages {
        let index = self.index.lock();
        self.open_group(&index, &request.group, settings.clone()).begin_pop(from, request, context.now);
        let mut messages: Vec<(LiteName, InFlightMessage)> = Vec::new();
        while index.is_loaded && messages.len() < request.max_messages {
            let Some(name) = self.group(&request.group).and_then(|mut group| group.next_ready(from.id())) else {
                break;
            };
            match self.deliver(context, &index, request, &name, request.max_messages - messages.len()) {
                Ok(taken) => messages.extend(taken.into_iter().map(|message| (name.clone(), message))),
                Err(error) => {
                    warn!(lite_topic = &*name, %error, "the messages cannot be taken; this will be retried");
                    if let Some(mut group) = self.group(&request.group) {
                        group.postpone(name, context.now);
                    }
                }
            }
        }
        let mut group = self.open_group(&index, &request.group, settings);
        if !messages.is_empty()
            && let Some(id) = request.attempt_id.as_ref()
            && let Some(subscriber) = group.subscriptions.get_mut(from.id())
        {
            let deliveries = messages.iter().map(|(name, message)| (name.clone(), message.id));
            subscriber.last_attempt = Some((id.clone(), deliveries.collect()));
        }
        let ready = group.ready_queue(from.id());
        if index.is_loaded {
            ready.wake();
        }
        TakenMessages { messages, has_more: index.is_loaded && !ready.is_empty(), offered: ready.notify.clone() }
    }

    /// Delivers the next messages of one lite topic, unless it is blocked.
    fn deliver(
        &self,
        context: LiteContext<'_>,
        index: &LiteIndex,
        request: &LitePopRequest,
        name: &LiteName,
        limit: usize,
    ) -> Result<Vec<InFlightMessage>, BrokerError> {
        // An acknowledgement that ends the batch after this check offers the lite topic again.
        let has_batch = self.group(&request.group).is_some_and(|group| group.batches.contains_key(name));
        let next = if has_batch { None } else { next_batch(context, index, &request.group, name, limit)? };
        let Some(mut group) = self.group(&request.group) else { return Ok(Vec::new()) };
        group.batches.extend(next.map(|batch| (name.clone(), batch)));
        let batch = group.batches.get_mut(name).filter(|batch| !batch.blocks(context.now));
        let visible_at = context.now.plus(request.invisible_time);
        Ok(batch.map_or_else(Vec::new, |batch| batch.deliver(limit, context.now, visible_at).to_vec()))
    }

    /// Returns false if the delivery is not in flight.
    pub(crate) fn ack(
        &self,
        context: LiteContext<'_>,
        group: &str,
        name: &LiteName,
        id: LiteDeliveryId,
    ) -> Result<bool, BrokerError> {
        self.group(group).map_or(Ok(false), |mut group| group.ack(context, name, id))
    }

    /// Changes when a message is delivered again. Returns false if the delivery is not in flight.
    pub(crate) fn change(
        &self,
        group: &str,
        name: &LiteName,
        id: LiteDeliveryId,
        at: UnixMillis,
        suspends: bool,
    ) -> bool {
        self.group(group).is_some_and(|mut group| group.change(name, id, at, suspends))
    }

    pub(crate) fn is_in_flight(&self, group: &str, name: &str, id: LiteDeliveryId) -> bool {
        self.group(group).is_some_and(|group| group.batches.get(name).is_some_and(|batch| batch.contains(id)))
    }

    /// Locks the groups and returns one.
    pub(super) fn group(&self, name: &str) -> Option<MappedMutexGuard<'_, LiteGroup>> {
        MutexGuard::try_map(self.groups.lock(), |groups| groups.get_mut(name)).ok()
    }

    /// Like [`Self::group`], but gives the group its present settings. One that is missing, or that gains or loses its
    /// wildcard, begins anew.
    fn open_group(
        &self,
        index: &LiteIndex,
        name: &str,
        settings: LiteGroupSettings,
    ) -> MappedMutexGuard<'_, LiteGroup> {
        MutexGuard::map(self.groups.lock(), |groups| {
            if groups.get(name).is_none_or(|group| group.settings.is_wildcard != settings.is_wildcard) {
                groups.insert(name.to_owned(), LiteGroup::new(name, settings.clone(), index));
            }
            let group = groups.get_mut(name).expect("the group was just added");
            group.settings = settings;
            group
        })
    }
}
