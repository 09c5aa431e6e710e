//! What rounds of a soak have done, and what they have lost.

use std::collections::BTreeMap;
use std::fmt;

use super::timeline::{QueueObservation, TimedQueueObservation};
use crate::crash::evidence::CrashRunObservations;

#[derive(Debug, Default)]
pub struct SoakTotals {
    pub(super) rounds: u64,
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) masters: u64,
    pub(super) messages: u64,
    pub(super) half_messages: u64,
    pub(super) committed: u64,
    pub(super) parked: u64,
    pub(super) reads: u64,
    pub(super) ends: u64,
    /// The requests that were rejected, by response code.
    pub(super) rejected: BTreeMap<i32, u64>,
    pub(super) equal_bytes: u64,
    /// Acknowledged messages and half messages that are gone.
    pub(super) lost: u64,
}

impl SoakTotals {
    pub(super) fn count(
        &mut self,
        CrashRunObservations { history, view, log, .. }: &CrashRunObservations,
        events: &[TimedQueueObservation],
    ) {
        let id_at = |position| view.messages.get(position).and_then(|seen| seen.id);
        let messages = history.stored.iter().filter(|(id, position)| id_at(*position) != Some(**id));
        let half_messages =
            history.half_messages.iter().filter(|(id, half)| log.half_messages.get(&half.half_offset.0) != Some(*id));
        self.lost = (messages.count() + half_messages.count()) as u64;
        self.rounds = 1;
        self.messages = history.stored.len() as u64;
        self.half_messages = history.half_messages.len() as u64;
        self.committed = log.committed.len() as u64;
        self.parked = log.parked.len() as u64;
        self.reads = history.read.len() as u64;
        self.ends = events.iter().filter(|event| matches!(event.observation, QueueObservation::Ends(_))).count() as u64;
        self.rejected = history.rejected.clone();
    }

    pub fn add(&mut self, other: Self) {
        self.rounds += other.rounds;
        self.masters += other.masters;
        self.messages += other.messages;
        self.half_messages += other.half_messages;
        self.committed += other.committed;
        self.parked += other.parked;
        self.reads += other.reads;
        self.ends += other.ends;
        self.equal_bytes += other.equal_bytes;
        self.lost += other.lost;
        other.faults.into_iter().for_each(|(fault, count)| *self.faults.entry(fault).or_default() += count);
        other.rejected.into_iter().for_each(|(code, count)| *self.rejected.entry(code).or_default() += count);
    }
}

impl fmt::Display for SoakTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            rounds, masters, messages, half_messages, committed, parked, reads, ends, equal_bytes, lost, ..
        } = self;
        let faults: u64 = self.faults.values().sum();
        writeln!(f, "{rounds} rounds, {faults} faults, {masters} elected masters")?;
        self.faults.iter().try_for_each(|(fault, count)| writeln!(f, "{count:>6}  {fault}"))?;
        writeln!(
            f,
            "acknowledged: {messages} messages and {half_messages} half messages; rejected, by code: {:?}",
            self.rejected
        )?;
        writeln!(f, "transactions: {committed} committed, {parked} parked, the others rolled back")?;
        writeln!(f, "read under faults: {reads} messages and {ends} ends of queues")?;
        write!(f, "equal on all replicas: {equal_bytes} bytes of log; acknowledged and lost: {lost}")
    }
}
