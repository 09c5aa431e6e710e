//! Says what the queues of one broker have to hold, what each group has to receive, and when. It does no IO.
//!
//! A needed message is readable, however old it is: one that the pulling or the popping group has not finished, a retry, or a
//! dead letter. Only a topic's own retention, its deletion, and the removal of a queue end that.
//!
//! All times are true times since the start of the test. A time that a broker measures may be wrong by the difference between
//! the clocks that its machines had meanwhile, and by no more.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::plan::{MAX_QUEUES, MAX_SKEW, ORDERS, PARCELS, TOPICS};

/// The default of `fileReservedTime`.
pub(super) const RETENTION: Duration = Duration::from_hours(72);
/// The test's `tieredStoreFileReservedTime`.
pub(super) const ARCHIVE_RETENTION: Duration = Duration::from_hours(10 * 24);
/// The `reserve.time` of two topics while the tier is on. One is longer than the archive's default, and one is shorter.
const RESERVE_TIMES: [(&str, Duration); 2] =
    [(ORDERS, Duration::from_hours(35 * 24)), (PARCELS, Duration::from_hours(5 * 24))];
/// The default of `timerPrecisionMs`.
const PRECISION: Duration = Duration::from_secs(1);

/// A topic and the id of one of its queues.
pub(super) type QueueName = (&'static str, u32);
/// Changes with every restart or change of master. Consumer offsets of its last moments may be lost.
pub(super) type MasterIncarnation = u64;

/// What a broker returns for a queue. Finished messages may be missing between needed ones.
#[derive(Debug)]
pub(super) struct QueueContents {
    pub(super) end: u64,
    /// By their offsets.
    pub(super) bodies: BTreeMap<u64, String>,
    /// Where each of these messages is in the log.
    pub(super) log_offsets: Vec<u64>,
}

/// A message that has to appear in a queue, or that the popping group has to receive.
#[derive(Clone, Debug)]
pub(super) struct ExpectedDelivery {
    body: String,
    topic: &'static str,
    /// `None`: any readable queue is right.
    queue: Option<u32>,
    /// `None`: it has not appeared in a queue yet.
    offset: Option<u64>,
    /// `None`: it is due now, whatever the clocks say.
    window: Option<ExpectedDueTime>,
    /// False if it may be missing: its topic was deleted, its send was in doubt, or its retention is over.
    is_required: bool,
    /// True if no retention excuses its loss.
    is_kept: bool,
    /// The first time at which it may have arrived in its queue without being seen yet.
    ready_since: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct ExpectedDueTime {
    due: Duration,
    /// The lowest and the highest skew in seconds that a clock has had since the delay began.
    skews: (i64, i64),
}

impl ExpectedDueTime {
    fn tolerance(self) -> Duration {
        Duration::from_secs(self.skews.0.abs_diff(self.skews.1))
    }
}

impl ExpectedDelivery {
    fn may_come(&self, now: Duration) -> bool {
        self.window.is_none_or(|window| now + window.tolerance() >= window.due)
    }

    fn is_overdue(&self, now: Duration) -> bool {
        self.is_required && self.window.is_none_or(|window| now >= window.due + window.tolerance() + PRECISION)
    }
}

/// Removes the delivery that explains a message, and prefers the one that is most urgent.
fn take(
    deliveries: &mut Vec<ExpectedDelivery>,
    now: Duration,
    fits: impl Fn(&ExpectedDelivery) -> bool,
) -> Option<ExpectedDelivery> {
    let candidates = deliveries.iter().enumerate().filter(|(_, delivery)| fits(delivery) && delivery.may_come(now));
    let urgency = |delivery: &ExpectedDelivery| (!delivery.is_required, delivery.window.map(|window| window.due));
    let (position, _) = candidates.min_by_key(|(_, delivery)| urgency(delivery))?;
    Some(deliveries.remove(position))
}

/// How long a stored message has to stay readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    /// For its retention, and until both groups have finished it. Nobody finishes a retry or a dead letter.
    UntilFinished,
    Retention,
    /// It is a retry or a dead letter that was in doubt, or whose topic was deleted.
    Over,
}

#[derive(Clone, Debug)]
struct MessageModel {
    body: String,
    stored_at: Duration,
    lifetime: Lifetime,
}

#[derive(Clone, Debug, Default)]
struct QueueModel {
    /// By their offsets.
    messages: BTreeMap<u64, MessageModel>,
    end: u64,
    /// The pulling group has read everything before this offset.
    read_until: u64,
    /// The pulling group's last commit, and the term in which it was made.
    committed: Option<(u64, MasterIncarnation)>,
}

#[derive(Clone, Debug)]
pub(super) struct ShardModel {
    pub(super) now: Duration,
    pub(super) has_tier: bool,
    /// The skew of each machine's clock in seconds.
    skews: Vec<i64>,
    queue_counts: BTreeMap<&'static str, u32>,
    queues: BTreeMap<QueueName, QueueModel>,
    /// The messages that have not appeared in a queue yet.
    pending: Vec<ExpectedDelivery>,
    /// The messages that the popping group has not acknowledged yet.
    unacknowledged: Vec<ExpectedDelivery>,
    /// The topic of a body, and when it first appeared there.
    first_stored: BTreeMap<String, (&'static str, Duration)>,
    /// The term in which a body was first popped.
    first_popped: BTreeMap<String, MasterIncarnation>,
}

impl ShardModel {
    /// `system_topics` have one queue each, and only the brokers write to them.
    pub(super) fn new(now: Duration, machines: usize, has_tier: bool, system_topics: [&'static str; 2]) -> Self {
        let counts = TOPICS.map(|topic| (topic, MAX_QUEUES)).into_iter().chain(system_topics.map(|topic| (topic, 1)));
        Self {
            now,
            has_tier,
            skews: vec![0; machines],
            queue_counts: counts.collect(),
            queues: BTreeMap::new(),
            pending: Vec::new(),
            unacknowledged: Vec::new(),
            first_stored: BTreeMap::new(),
            first_popped: BTreeMap::new(),
        }
    }

    pub(super) fn queue_count(&self, topic: &str) -> u32 {
        self.queue_counts[topic]
    }

    pub(super) fn readable_queues(&self) -> Vec<QueueName> {
        self.queue_counts.iter().flat_map(|(topic, count)| (0..*count).map(|queue| (*topic, queue))).collect()
    }

    fn window(&self, delay: Duration) -> ExpectedDueTime {
        let skews = (*self.skews.iter().min().unwrap(), *self.skews.iter().max().unwrap());
        ExpectedDueTime { due: self.now + delay, skews }
    }

    /// Expects a message in a queue, after `delay` or at once. Any readable queue is right if that queue was removed.
    pub(super) fn expect(&mut self, (topic, queue): QueueName, body: &str, delay: Option<Duration>, is_required: bool) {
        let queue = Some(queue).filter(|queue| *queue < self.queue_count(topic));
        let window = delay.map(|delay| self.window(delay));
        let is_kept = self.reserve_time(topic).is_none();
        self.pending.push(ExpectedDelivery {
            body: body.to_owned(),
            topic,
            queue,
            offset: None,
            window,
            is_required,
            is_kept,
            ready_since: None,
        });
    }

    pub(super) fn advance(&mut self, time: Duration) {
        for delivery in self.pending.iter_mut().filter(|delivery| delivery.may_come(self.now)) {
            delivery.ready_since.get_or_insert(self.now);
        }
        self.now += time;
    }

    pub(super) fn set_skew(&mut self, machine: usize, seconds: i64) {
        self.skews[machine] = seconds;
        let deliveries = self.pending.iter_mut().chain(&mut self.unacknowledged);
        for window in deliveries.filter_map(|delivery| delivery.window.as_mut()) {
            window.skews = (window.skews.0.min(seconds), window.skews.1.max(seconds));
        }
    }

    /// Messages in a removed queue are out of reach. Those that still wait for it have to go to another one.
    pub(super) fn resize(&mut self, topic: &'static str, queues: u32) {
        self.queue_counts.insert(topic, queues);
        for (_, removed) in self.queues.range_mut((topic, queues)..=(topic, u32::MAX)) {
            removed.messages.values_mut().for_each(|message| message.lifetime = Lifetime::Retention);
        }
        let is_affected = |delivery: &&mut ExpectedDelivery| {
            delivery.topic == topic && delivery.queue.is_none_or(|queue| queue >= queues)
        };
        for delivery in self.pending.iter_mut().filter(is_affected) {
            delivery.queue = None;
            // It may have arrived just before the change.
            delivery.is_required &= !delivery.may_come(self.now);
        }
        for delivery in self.unacknowledged.iter_mut().filter(is_affected) {
            delivery.is_required &= delivery.window.is_some();
        }
    }

    /// No stored message of a deleted topic may be seen again. Those that were on their way may still arrive. Its
    /// retries and dead letters go with it.
    pub(super) fn delete(&mut self, topic: &'static str) {
        self.queues.retain(|name, _| name.0 != topic);
        let first_stored = &self.first_stored;
        let is_of_topic = |body: &str| first_stored.get(body).is_some_and(|(origin, _)| *origin == topic);
        let messages = self.queues.values_mut().flat_map(|queue| queue.messages.values_mut());
        messages.filter(|message| is_of_topic(&message.body)).for_each(|message| message.lifetime = Lifetime::Over);
        self.pending.iter_mut().for_each(|delivery| delivery.is_required &= !is_of_topic(&delivery.body));
        self.unacknowledged.retain(|delivery| delivery.topic != topic || delivery.window.is_some());
        for delivery in
            self.pending.iter_mut().chain(&mut self.unacknowledged).filter(|delivery| delivery.topic == topic)
        {
            delivery.is_required = false;
            delivery.queue = None;
        }
    }

    pub(super) fn reserve_time(&self, topic: &str) -> Option<Duration> {
        RESERVE_TIMES.into_iter().find(|(name, _)| self.has_tier && *name == topic).map(|(_, time)| time)
    }

    fn default_retention(&self) -> Duration {
        if self.has_tier { ARCHIVE_RETENTION } else { RETENTION }
    }

    fn may_have_passed(&self, time: Duration) -> bool {
        time <= self.now + 2 * MAX_SKEW
    }

    pub(super) fn may_have_expired(&self, topic: &str, stored_at: Duration) -> bool {
        self.may_have_passed(stored_at + self.reserve_time(topic).unwrap_or(self.default_retention()))
    }

    /// Returns how many messages the queues have had, except those of deleted topics.
    pub(super) fn stored_messages(&self) -> u64 {
        self.queues.values().map(|queue| queue.messages.len() as u64).sum()
    }

    /// Returns true if a group has not finished this message, so that it may not expire.
    pub(super) fn is_needed(&self, name: QueueName, offset: u64) -> bool {
        let queue = &self.queues[&name];
        // An abandoned message comes again from a retry topic, which `not_popped` checks.
        let is_unpopped = |delivery: &ExpectedDelivery| {
            (delivery.topic, delivery.queue, delivery.offset) == (name.0, Some(name.1), Some(offset))
                && delivery.window.is_none()
        };
        queue.messages.get(&offset).is_some_and(|message| message.lifetime == Lifetime::UntilFinished)
            && (offset >= queue.read_until || self.unacknowledged.iter().any(is_unpopped))
    }

    /// Fails if a reader has not `found` one of these offsets, although its message has to be readable.
    fn check_found(&self, name: QueueName, offsets: Range<u64>, found: impl Fn(u64) -> bool) -> Result<(), String> {
        if offsets.is_empty() {
            return Ok(());
        }
        let Some(queue) = self.queues.get(&name) else { return Ok(()) };
        for (offset, message) in queue.messages.range(offsets).filter(|(offset, _)| !found(**offset)) {
            if self.is_needed(name, *offset) {
                return Err(format!("{name:?} lacks {message:?} at {offset}, although it is needed"));
            }
            if message.lifetime != Lifetime::Over && !self.may_have_expired(name.0, message.stored_at) {
                return Err(format!("{name:?} lacks {message:?} at {offset} before its retention is over"));
            }
        }
        Ok(())
    }

    /// Compares a queue with what it held before, and explains each new message by a pending delivery.
    pub(super) fn observe(&mut self, name: QueueName, contents: &QueueContents) -> Result<(), String> {
        self.check_found(name, 0..contents.end, |offset| contents.bodies.contains_key(&offset))?;
        let mut queue = self.queues.remove(&name).unwrap_or_default();
        if contents.end < queue.end {
            return Err(format!("{name:?} ends at {}, and it ended at {} before", contents.end, queue.end));
        }
        for (offset, body) in &contents.bodies {
            match queue.messages.get(offset) {
                Some(known) if known.body == *body => {}
                Some(known) => return Err(format!("{name:?} has {body} at {offset}, where it had {known:?}")),
                None => {
                    let message = self.explain(name, *offset, body)?;
                    queue.messages.insert(*offset, message);
                }
            }
        }
        queue.end = contents.end;
        self.queues.insert(name, queue);
        Ok(())
    }

    /// Returns the message with the first time at which it may have been stored.
    fn explain(&mut self, (topic, queue): QueueName, offset: u64, body: &str) -> Result<MessageModel, String> {
        let is_it = |delivery: &ExpectedDelivery| delivery.topic == topic && delivery.body == body;
        let fits =
            |delivery: &ExpectedDelivery| is_it(delivery) && delivery.queue.is_none_or(|expected| expected == queue);
        let Some(delivery) = take(&mut self.pending, self.now, fits) else {
            return Err(match self.pending.iter().find(|delivery| is_it(delivery)) {
                Some(delivery) => {
                    format!("{topic}/{queue} has {body} too early, or it is the wrong queue: {delivery:?}")
                }
                None => format!("{topic}/{queue} has {body}, which is doubled, rolled back or deleted"),
            });
        };
        let stored_at = delivery.ready_since.unwrap_or(self.now);
        // One that need not have come may have lain in a removed queue.
        let is_kept = delivery.is_kept && delivery.is_required;
        if TOPICS.contains(&topic) {
            self.first_stored.entry(body.to_owned()).or_insert((topic, stored_at));
            self.unacknowledged.push(ExpectedDelivery {
                queue: Some(queue),
                offset: Some(offset),
                window: None,
                is_required: true,
                is_kept,
                ..delivery
            });
        }
        let lifetime = match (is_kept, TOPICS.contains(&topic)) {
            (true, _) => Lifetime::UntilFinished,
            (false, true) => Lifetime::Retention,
            (false, false) => Lifetime::Over,
        };
        Ok(MessageModel { body: body.to_owned(), stored_at, lifetime })
    }

    /// Returns a message that has to be in a queue by now, and has not been seen there.
    pub(super) fn missing(&self) -> Option<&ExpectedDelivery> {
        let mut overdue = self.pending.iter().filter(|delivery| delivery.is_overdue(self.now));
        overdue.find(|delivery| {
            delivery.is_kept || !delivery.ready_since.is_some_and(|since| self.may_have_expired(delivery.topic, since))
        })
    }

    /// Checks the offset at which the broker lets the pulling group continue.
    pub(super) fn check_offset(&self, name: QueueName, offset: u64, term: MasterIncarnation) -> Result<(), String> {
        let queue = &self.queues[&name];
        self.check_skip(name, queue.read_until..offset, &[])?;
        match queue.committed {
            Some((committed, of_term)) if of_term == term && committed != offset => {
                Err(format!("the group continues {name:?} at {offset}, although it has committed {committed}"))
            }
            _ if offset > queue.end => Err(format!("the group continues {name:?} at {offset}, behind its end")),
            _ => Ok(()),
        }
    }

    /// Checks that the pulling group misses only expired messages if it passes `offsets`, and has `received` these.
    pub(super) fn check_skip(&self, name: QueueName, offsets: Range<u64>, received: &[u64]) -> Result<(), String> {
        self.check_found(name, offsets, |offset| received.contains(&offset))
            .map_err(|error| format!("the group skips a message: {error}"))
    }

    pub(super) fn commit(&mut self, name: QueueName, offset: u64, term: MasterIncarnation) {
        let queue = self.queues.entry(name).or_default();
        queue.read_until = queue.read_until.max(offset);
        queue.committed = Some((offset, term));
    }

    /// Explains a popped message. One that the consumer `abandons` has to come again after that time.
    pub(super) fn pop(
        &mut self,
        body: &str,
        term: MasterIncarnation,
        abandons: Option<Duration>,
    ) -> Result<(), String> {
        let first_term = *self.first_popped.entry(body.to_owned()).or_insert(term);
        let window = abandons.map(|invisible| self.window(invisible));
        let delivery = match take(&mut self.unacknowledged, self.now, |delivery| delivery.body == body) {
            Some(delivery) => delivery,
            None if first_term != term => return Ok(()),
            None => return Err(format!("{body} is popped although it is acknowledged, invisible or deleted")),
        };
        if window.is_some() {
            self.unacknowledged.push(ExpectedDelivery { window, ..delivery });
        }
        Ok(())
    }

    /// Returns a message that the popping group has to receive by now.
    pub(super) fn not_popped(&self, topic: &str) -> Option<&ExpectedDelivery> {
        let of_topic = self.unacknowledged.iter().filter(|delivery| delivery.topic == topic);
        of_topic
            .filter(|delivery| delivery.is_overdue(self.now))
            .find(|delivery| delivery.is_kept || !self.may_be_gone(&delivery.body))
    }

    /// Returns true if the broker may delete a message at any moment, unless it is needed.
    pub(super) fn may_be_gone(&self, body: &str) -> bool {
        self.first_stored.get(body).is_some_and(|(topic, stored_at)| self.may_have_expired(topic, *stored_at))
    }
}
