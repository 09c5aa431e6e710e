//! Follows an entry through its deliveries, until it is finished or a dead letter.
//!
//! The entries of a key that are in flight are always its first ones, and one member has them all: its *run*. When one
//! of them leaves flight unfinished, the later ones go back, too.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_store::CLOCK_TOLERANCE;

use super::entry::{Change, Entry, EntryId, OriginHash, Span, State};
use super::{ReadyClass, Scheduler};
use crate::limits::MAX_POP_BYTES;

/// The memory for the errors of scheduled retries. An error that does not fit is dropped, and its message stays.
const MAX_ERROR_BYTES: usize = 16 << 20;
/// Limit of the waits that one call of [`Scheduler::advance`] ends, because the group's receives wait for it.
const MAX_ENDED_WAITS: usize = 4096;

/// What a member asks for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'w> {
    pub(crate) messages: usize,
    /// False if it would run the messages of one key at the same time, or may let a message expire on purpose.
    pub(crate) takes_runs: bool,
    /// False while another broker may have earlier messages of the keys.
    pub(crate) takes_keys: bool,
    pub(crate) takes_tag: &'w dyn Fn(i64) -> bool,
}

/// What a member reports of a message that it has not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The message stays in flight for this time.
    Hidden {
        time: Duration,
        is_suspended: bool,
    },
    /// It uses an attempt.
    Failed {
        retry_after: Duration,
    },
    /// It uses no attempt.
    Postponed {
        retry_after: Duration,
    },
    Permanent,
}

impl Scheduler {
    pub(crate) fn has_ready(&self, wanted: Wanted<'_>) -> bool {
        self.index.ready.keys().any(|class| self.offers(*class, wanted))
    }

    /// Only one suspect is in flight at a time, so that a message that kills its process takes no others along.
    fn offers(&self, class: ReadyClass, wanted: Wanted<'_>) -> bool {
        (wanted.takes_keys || !class.has_key)
            && !(wanted.takes_runs && class.is_suspect && self.index.suspects_in_flight > 0)
            && (wanted.takes_tag)(class.tags_code)
    }

    /// Counts the runs that a member could get, without visiting them.
    pub(crate) fn count_ready(&self, wanted: Wanted<'_>) -> usize {
        self.offered(wanted).map(|firsts| firsts.len()).sum()
    }

    /// Returns the first entries of the runs, for each class that the member takes.
    fn offered(&self, wanted: Wanted<'_>) -> impl Iterator<Item = impl ExactSizeIterator<Item = &EntryId>> {
        let mut has_suspect = false;
        let classes = self.index.ready.iter().filter(move |(class, _)| self.offers(**class, wanted));
        classes.take(wanted.messages).map(move |(class, ids)| {
            let is_limited = wanted.takes_runs && class.is_suspect;
            let limit =
                if is_limited { usize::from(!std::mem::replace(&mut has_suspect, true)) } else { wanted.messages };
            ids.iter().take(limit)
        })
    }

    /// Returns the entries for a member, oldest first. Those of one key follow each other.
    pub(crate) fn choose(&self, wanted: Wanted<'_>) -> Vec<EntryId> {
        let mut firsts: Vec<EntryId> = self.offered(wanted).flatten().copied().collect();
        firsts.sort_unstable();
        let mut bytes = 0;
        let fits = |id: &EntryId| {
            let has_room = bytes < MAX_POP_BYTES;
            bytes += self.entries[id].bytes as usize;
            has_room
        };
        firsts.into_iter().flat_map(|first| self.run(first, wanted)).take_while(fits).take(wanted.messages).collect()
    }

    /// A message that has failed comes alone, so that it cannot take others along if it kills its process.
    fn run(&self, first: EntryId, wanted: Wanted<'_>) -> impl Iterator<Item = EntryId> {
        let is_fresh = move |id: &EntryId| {
            let entry = &self.entries[id];
            entry.state == State::Queued && entry.failed_attempts == 0 && (wanted.takes_tag)(entry.tags_code)
        };
        let later = if wanted.takes_runs { self.later_of_key(first) } else { &[] };
        let later = if !later.is_empty() && is_fresh(&first) { later } else { &[] };
        std::iter::once(first).chain(later.iter().copied().take_while(is_fresh))
    }

    fn later_of_key(&self, id: EntryId) -> &[EntryId] {
        let ids = self.entries[&id].key.map_or(&[][..], |key| self.of_key(key));
        &ids[ids.partition_point(|other| *other <= id)..]
    }

    /// Returns a chosen entry as it is in flight. No two of its deliveries have the same time.
    pub(crate) fn deliver(&self, id: EntryId, now: UnixMillis, invisible_time: Duration) -> Entry {
        let entry = &self.entries[&id];
        let delivered_at = if entry.delivered_at == Some(now) { UnixMillis(now.0 + 1) } else { now };
        let state = State::InFlight { time: Span::new(now, invisible_time), is_suspended: false };
        Entry { delivered_at: Some(delivered_at), ..entry.with_state(state) }
    }

    /// Decides about an entry. `error` replaces the last one, and `max_retries` is the group's limit.
    pub(crate) fn report(
        &self,
        id: EntryId,
        outcome: Outcome,
        error: Option<Arc<str>>,
        now: UnixMillis,
        max_retries: u32,
    ) -> Vec<Change> {
        let mut entry = self.entries[&id].clone();
        let has_retry = entry.failed_attempts < entry.max_retries.unwrap_or(max_retries);
        let after = |time: Duration| if time.is_zero() { State::Queued } else { State::Retrying(Span::new(now, time)) };
        match outcome {
            Outcome::Hidden { time, is_suspended } if time.is_zero() => {
                return self.expire(id, is_suspended, max_retries);
            }
            Outcome::Hidden { time, is_suspended } => {
                let state = State::InFlight { time: Span::new(now, time), is_suspended };
                return vec![Change::Put(id, Entry { state, ..entry })];
            }
            Outcome::Postponed { retry_after } => entry.state = after(retry_after),
            Outcome::Failed { retry_after } if has_retry => entry.state = after(retry_after),
            Outcome::Failed { .. } | Outcome::Permanent => entry.state = State::Exhausted,
        }
        entry.expiries = 0;
        if !matches!(outcome, Outcome::Postponed { .. }) {
            entry.failed_attempts = entry.failed_attempts.saturating_add(1);
            entry.error = None;
        }
        if error.is_some() && (entry.state == State::Exhausted || self.index.error_bytes < MAX_ERROR_BYTES) {
            entry.error = error;
        }
        self.leave_flight(id, entry)
    }

    /// Only the first entry of a key uses an attempt, because the member may not have begun the others. A member's lower
    /// limit does not apply, because its handler has not failed.
    fn expire(&self, id: EntryId, is_suspended: bool, max_retries: u32) -> Vec<Change> {
        let mut entry = self.entries[&id].with_state(State::Queued);
        let is_first = entry.key.is_none_or(|key| self.of_key(key).first() == Some(&id));
        if is_first && !is_suspended {
            entry.expiries = entry.expiries.saturating_add(1);
            match entry.max_retries.unwrap_or(0).max(max_retries).saturating_sub(entry.failed_attempts) {
                0 => entry.state = State::Exhausted,
                1 => entry.expiries = entry.expiries.max(Entry::SUSPECT_EXPIRIES),
                _ => {}
            }
            entry.failed_attempts = entry.failed_attempts.saturating_add(1);
            entry.error = None;
        }
        self.leave_flight(id, entry)
    }

    /// Finishes an entry whose member has not.
    pub(crate) fn skip(&self, id: EntryId) -> Vec<Change> {
        self.take_back_later(id).chain([Change::Remove(id)]).collect()
    }

    /// The later entries go first, so that a crash between two changes leaves none in flight behind a queued one.
    fn leave_flight(&self, id: EntryId, entry: Entry) -> Vec<Change> {
        self.take_back_later(id).chain([Change::Put(id, entry)]).collect()
    }

    fn take_back_later(&self, id: EntryId) -> impl Iterator<Item = Change> {
        let later = self.later_of_key(id).iter().rev().map(|id| (*id, &self.entries[id]));
        later
            .filter(|(_, entry)| entry.state.is_in_flight())
            .map(|(id, entry)| Change::Put(id, entry.with_state(State::Queued)))
    }

    /// Ends the waits that are over. A wait that begins in the future comes from a clock that was ahead, and begins now.
    pub(crate) fn advance(&mut self, now: UnixMillis, max_retries: u32) -> Vec<Change> {
        if self.index.latest_start > now.plus(CLOCK_TOLERANCE) {
            let changes: Vec<_> = self.entries(None).filter_map(|(id, entry)| restarted(id, entry, now)).collect();
            if !changes.is_empty() {
                return changes;
            }
            self.index.latest_start = now;
        }
        let over = self.index.ends.range(..=(now, EntryId(u64::MAX))).take(MAX_ENDED_WAITS);
        let end = |&(_, id): &(UnixMillis, EntryId)| match self.entries[&id].state {
            State::InFlight { is_suspended, .. } => self.expire(id, is_suspended, max_retries),
            _ => vec![Change::Put(id, self.entries[&id].with_state(State::Queued))],
        };
        let mut changed = std::collections::BTreeSet::new();
        // Each entry of a run would take back all later ones.
        over.flat_map(end).filter(|change| !matches!(change, Change::Put(id, _) if !changed.insert(*id))).collect()
    }

    /// Notes that an exhausted entry has its dead letter. Only one with a key stays.
    pub(crate) fn bury(&self, id: EntryId, letter: QueueOffset, origin: OriginHash) -> Change {
        let entry = &self.entries[&id];
        match entry.key {
            Some(_) => Change::Put(id, Entry { error: None, ..entry.with_state(State::Dead { letter, origin }) }),
            None => Change::Remove(id),
        }
    }
}

fn restarted(id: EntryId, entry: &Entry, now: UnixMillis) -> Option<Change> {
    let former = entry.state.span().filter(|span| span.start > now)?;
    let time = Span::new(now, former.end.since(former.start));
    let state = match entry.state {
        State::InFlight { is_suspended, .. } => State::InFlight { time, is_suspended },
        _ => State::Retrying(time),
    };
    Some(Change::Put(id, entry.with_state(state)))
}
