//! Reads half messages without a verdict after a start, a few at a time, while the broker serves already. If a request
//! needs one that is not read yet, it reads it first. Waiting copies are read last, because they may be predecessors.

use std::collections::HashMap;

use mq_protocol::ids::UnixMillis;
use mq_protocol::record::StoredMessage;
use mq_store::ReadError;
use parking_lot::MutexGuard;

use crate::driver::{CoordinatorInner, CoordinatorState};
use crate::engine::CheckCount;
use crate::predecessors::index_copy;
use crate::recovery::{copy_at, half_at};
use crate::types::HalfOffset;

/// Number of half messages that are added under one lock.
const BATCH: usize = 512;

/// The half messages below `end` that the verdict file covers, and that have no verdict in it.
#[derive(Debug)]
pub(crate) struct PendingHalfLoadProgress {
    /// All half messages below this one are read.
    pub(crate) next: HalfOffset,
    pub(crate) end: HalfOffset,
    /// Half messages that are not read yet.
    pub(crate) left: usize,
    /// How often the broker checked them.
    pub(crate) counts: HashMap<HalfOffset, CheckCount>,
}

impl PendingHalfLoadProgress {
    /// Returns some half messages without a verdict, and where to continue.
    fn batch(&self, state: &CoordinatorState) -> (Vec<HalfOffset>, HalfOffset) {
        let (mut half_messages, mut next) = (Vec::with_capacity(BATCH), self.next);
        while half_messages.len() < BATCH && next < self.end {
            next = state.engine.verdicts().next_without(next, self.end);
            if next < self.end {
                half_messages.push(next);
                next.0 += 1;
            }
        }
        (half_messages, next)
    }
}

impl CoordinatorInner {
    /// Reads some more half messages or parked copies. False: all are read.
    pub(crate) fn load_batch(&self) -> Result<bool, ReadError> {
        Ok(self.load_half_messages()? || self.load_copies()?)
    }

    fn load_copies(&self) -> Result<bool, ReadError> {
        for _ in 0..BATCH {
            let mut state = self.state.lock();
            let next = state.engine.copies().next_without(state.unread_copies.start, state.unread_copies.end);
            state.unread_copies.start = next;
            if state.unread_copies.is_empty() {
                return Ok(false);
            }
            match MutexGuard::unlocked(&mut state, || copy_at(&self.store, next)) {
                Ok(Some(copy)) => index_copy(&mut state.engine, next, &copy.message),
                Ok(None) => {}
                Err(error @ ReadError::Disk(_)) => return Err(error),
                Err(error) => tracing::warn!(copy = next.0, %error, "a parked copy is damaged"),
            }
            state.unread_copies.start = state.unread_copies.start.max(next.plus(1));
        }
        Ok(true)
    }

    fn load_half_messages(&self) -> Result<bool, ReadError> {
        let Some((half_messages, next)) = ({
            let state = self.state.lock();
            state.loading.as_ref().map(|loading| loading.batch(&state))
        }) else {
            return Ok(false);
        };
        let mut read = Vec::with_capacity(half_messages.len());
        for half in half_messages {
            match half_at(&self.store, half) {
                Err(error @ ReadError::Disk(_)) => return Err(error),
                found => read.push((half, found)),
            }
        }
        let (now, mut state) = (self.clock.now(), self.state.lock());
        for (half, found) in read {
            state.load(half, found, now);
        }
        let Some(loading) = &mut state.loading else { return Ok(false) };
        loading.next = loading.next.max(next);
        if loading.next < loading.end {
            return Ok(true);
        }
        state.finish_loading();
        Ok(false)
    }
}

impl CoordinatorState {
    fn load(&mut self, half: HalfOffset, found: Result<Option<StoredMessage>, ReadError>, now: UnixMillis) {
        if self.engine.is_open(half) || self.engine.outcome(half).is_some() {
            return;
        }
        match found {
            Ok(Some(record)) => _ = self.track_half(&record, now),
            Ok(None) => self.mark_read(half),
            Err(error) => {
                self.mark_read(half);
                self.quarantine_half(half, error.damaged_at(), error.to_string(), now);
            }
        }
    }

    /// Notes that a half message is read, if it is one of these.
    pub(crate) fn mark_read(&mut self, half: HalfOffset) {
        if let Some(loading) = self.loading.as_mut().filter(|loading| (loading.next..loading.end).contains(&half)) {
            loading.left = loading.left.saturating_sub(1);
        }
    }

    /// Says whether the start has read all open half messages and waiting copies.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loading.is_none() && self.unread_copies.is_empty()
    }

    pub(crate) fn finish_loading(&mut self) {
        self.loading = None;
        let max_ended_keys = self.engine.rules().max_ended_keys;
        self.engine.remember(max_ended_keys);
    }

    /// Counts the half messages without a verdict, including those that are not read yet.
    pub(crate) fn pending(&self) -> usize {
        self.engine.pending() + self.unread()
    }

    pub(crate) fn unread(&self) -> usize {
        self.loading.as_ref().map_or(0, |loading| loading.left)
    }
}
