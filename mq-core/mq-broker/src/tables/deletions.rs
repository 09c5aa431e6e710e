//! The deleted topics of a replica group, each with the log offset below which its messages are gone. The log itself keeps them, so
//! every replica has to remove them from its queues, also one that joins later.

use std::collections::BTreeMap;

use mq_protocol::ids::LogOffset;
use mq_store::{DiskError, Store};
use parking_lot::Mutex;

pub(crate) type DeletedBelow = BTreeMap<String, LogOffset>;

#[derive(Default)]
pub(crate) struct Deletions(Mutex<State>);

#[derive(Default)]
struct State {
    all: DeletedBelow,
    /// The deletions that this replica has yet to carry out, each with the offset that has to be committed before.
    open: BTreeMap<String, LogOffset>,
}

impl Deletions {
    /// Deletes a topic's messages below an offset, and has the table `record`ed. Deletions whose messages have expired are dropped.
    pub(crate) fn add(&self, topic: &str, below: LogOffset, store: &Store, record: impl FnOnce(&DeletedBelow)) {
        let mut state = self.0.lock();
        state.all.insert(topic.to_owned(), below);
        state.all.retain(|_, below| *below > store.min());
        record(&state.all);
        state.open.insert(topic.to_owned(), store.end());
    }

    pub(crate) fn all(&self) -> DeletedBelow {
        self.0.lock().all.clone()
    }

    /// Takes a master's committed table on its slave.
    pub(crate) fn copy(&self, master: DeletedBelow) {
        let State { all, open } = &mut *self.0.lock();
        let new = master.iter().filter(|(topic, below)| all.get(*topic) != Some(below));
        open.extend(new.map(|(topic, _)| (topic.clone(), LogOffset::ZERO)));
        *all = master;
    }

    /// Removes the messages of committed deletions. Another master could undo the others, and this replica would lack the messages.
    pub(crate) fn carry_out(&self, store: &Store) -> Result<(), DiskError> {
        let State { all, open } = &mut *self.0.lock();
        let due: Vec<String> =
            open.iter().filter(|(_, at)| **at <= store.safe()).map(|(topic, _)| topic.clone()).collect();
        for topic in due {
            all.get(&topic).map_or(Ok(()), |below| store.forget_topic_below(&topic, *below))?;
            open.remove(&topic);
        }
        Ok(())
    }
}
