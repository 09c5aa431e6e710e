//! The requests that start, cancel and end a drain, and those that its successor gets. `background/drain/` does the work.

use mq_protocol::cluster::{BrokerRecord, BrokerState};
use mq_protocol::drain::{DrainCommand, DrainOptions, DrainReport};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::Store;

use crate::background::drain::successor::{self, SuccessorRequest};
use crate::background::drain::{commit, refresh_readers, rejection, report, timers};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;

/// Limit of the ignored groups and topics together, because every snapshot of the tables has them.
const MAX_IGNORED_NAMES: usize = 1024;

impl Service {
    /// Starts or cancels the drain of this broker, or removes the broker from its cluster.
    ///
    /// # Errors
    /// `FailedPrecondition` if the state forbids it, the successor is not ready, or a removal would lose something.
    pub fn change_drain(&self, from: &Connection, command: DrainCommand) -> PendingResult<'_, ()> {
        let by = from.audit_name();
        self.run(from, Operation::ChangeDrain, move |broker| {
            let own = broker.metadata.cluster.own();
            next_state(&own, &command).map_err(rejection)?;
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                if own.state == BrokerState::Active
                    && let DrainCommand::Start(options) = &command
                    && let Some(name) = &options.successor
                {
                    successor::prepare(&broker, name, options.clone()).await?;
                }
                if own.state == BrokerState::Moved && matches!(command, DrainCommand::Remove) {
                    refresh_readers(&broker).await?;
                }
                Ok(Completion::blocking(&broker, move |broker| apply(broker, &by, command).and_then(ready)))
            }))
        })
    }

    /// Returns what the removal of this broker would lose.
    pub fn drain_report(&self, from: &Connection) -> PendingResult<'_, DrainReport> {
        self.run_blocking(from, Operation::DescribeDrain, |broker| ready(report::build(broker)?))
    }

    pub(crate) fn prepare_successor(&self, from: &Connection, request: SuccessorRequest) -> PendingResult<'_, ()> {
        self.run_blocking(from, Operation::Inherit, move |broker| match request {
            SuccessorRequest::Requirements(required) => successor::accept(broker, &required).and_then(ready),
            SuccessorRequest::Progress(progress) => {
                *broker.leader_state.drain.predecessor.lock() = progress;
                ready(())
            }
        })
    }

    pub(crate) fn import_timers(
        &self,
        from: &Connection,
        source: String,
        records: Vec<StoredMessage>,
    ) -> PendingResult<'_, ()> {
        self.run_blocking(from, Operation::Inherit, move |broker| {
            timers::import(broker, source, records).and_then(ready)
        })
    }
}

/// Returns the state after a command, or the reason for its rejection.
fn next_state(own: &BrokerRecord, command: &DrainCommand) -> Result<BrokerState, String> {
    use BrokerState::{Active, Draining, Moved, Removed};
    let name = &own.name;
    let successor = own.successor.as_deref().unwrap_or_default();
    match (command, own.state) {
        (DrainCommand::Start(options), state) => {
            if options.successor.as_ref().is_none_or(|successor| successor == name) {
                return Err(format!("{name} needs another broker as its successor"));
            }
            if state != Active && options.successor != own.successor {
                return Err(format!("{name} has the successor {successor}; cancel the drain to choose another"));
            }
            if options.ignored_groups.len() + options.ignored_topics.len() > MAX_IGNORED_NAMES {
                return Err(format!(
                    "a drain ignores at most {MAX_IGNORED_NAMES} groups and topics; delete unused ones"
                ));
            }
            Ok(state.max(Draining))
        }
        (DrainCommand::Cancel, Active | Draining) => Ok(Active),
        (DrainCommand::Cancel, Moved | Removed) => Err(format!(
            "the keys of {name} have moved to {successor} for good; finish the drain, and add a new broker"
        )),
        (DrainCommand::Remove, Active | Draining) => Err(format!(
            "{name} still owns its keys; run `mq admin broker drain {name}`, or add --status to see what remains"
        )),
        (DrainCommand::Remove, Moved | Removed) => Ok(Removed),
    }
}

fn apply(broker: &Broker, by: &str, command: DrainCommand) -> Result<(), BrokerError> {
    let drain = &broker.leader_state.drain;
    let _transition = drain.transition.lock();
    let outcome = change_state(broker, by, command);
    drain.fence.set_removing(false);
    outcome
}

fn change_state(broker: &Broker, by: &str, command: DrainCommand) -> Result<(), BrokerError> {
    let own = broker.metadata.cluster.own();
    let state = next_state(&own, &command).map_err(rejection)?;
    if (own.state, state) == (BrokerState::Moved, BrokerState::Removed) {
        check_drained(broker)?;
    }
    let (action, options) = match command {
        DrainCommand::Start(options) => ("drain broker", options),
        DrainCommand::Cancel => ("cancel drain of broker", DrainOptions::default()),
        DrainCommand::Remove => ("remove broker", broker.drain_options()),
    };
    let entry = AuditEntry::new(action, &own.name).with_change(serde_json::json!(options).to_string());
    broker.audit(by, &entry).map_err(|error| BrokerError::not_audited(&error))?;
    broker.save_drain_options(&options)?;
    if state != own.state {
        broker.metadata.cluster.set_own(state, options.successor)?;
    }
    broker.leader_state.drain.changed.notify_one();
    Ok(())
}

/// Fails if a removal would lose something. The report can miss a message that changes queues while it is built, such
/// as a retry that becomes due. Every such change is an append, so any append during the check fails it too.
fn check_drained(broker: &Broker) -> Result<(), BrokerError> {
    let name = &broker.settings.config.broker_name;
    let appended = appended_messages(&broker.log.store);
    commit(broker)?;
    let report = report::build(broker)?;
    if !report.is_drained() {
        let advice = report.advice().unwrap_or_else(|| format!("wait with `mq admin broker drain {name}`"));
        let summary = format!("{}; waiting for {}", report.summary(), report.waiting_for.unwrap_or_default());
        return Err(rejection(format!("{name} is not drained ({summary}); {advice}")));
    }
    let fence = &broker.leader_state.drain.fence;
    fence.set_removing(true);
    if fence.has_permits() || appended_messages(&broker.log.store) != appended {
        return Err(rejection(format!("{name} stored a message during the check; try again")));
    }
    Ok(())
}

fn appended_messages(store: &Store) -> u64 {
    let mut topics = store.topics();
    topics.retain(|name| *name != topic::CONTROL);
    topics.iter().flat_map(|name| store.queue_ends(name)).map(|(_, _, end)| end.0).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_never_undo_a_move() {
        use BrokerState::{Active, Draining, Moved, Removed};
        let start = |to: &str| DrainCommand::Start(DrainOptions { successor: Some(to.into()), ..Default::default() });
        for (command, expected) in [
            (start("b"), [Some(Draining), Some(Draining), Some(Moved), Some(Removed)]),
            (start("c"), [Some(Draining), None, None, None]),
            (start("a"), [None; 4]),
            (DrainCommand::Cancel, [Some(Active), Some(Active), None, None]),
            (DrainCommand::Remove, [None, None, Some(Removed), Some(Removed)]),
        ] {
            let states = [Active, Draining, Moved, Removed].map(|state| {
                let successor = (state != Active).then(|| "b".to_owned());
                next_state(&BrokerRecord { name: "a".into(), version: 1, state, successor }, &command).ok()
            });
            assert_eq!(states, expected, "{command:?}");
        }
    }
}
