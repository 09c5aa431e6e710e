//! The workload in which all orders go through the service's outbox. The service publishes them after their commits,
//! without half messages, and a relay publishes what it leaves behind.

use std::collections::BTreeSet;

use mq_client::{Message as ClientMessage, property};
use mq_protocol::ids::LogOffset;
use mq_protocol::properties::Properties;
use mq_protocol::record::{Message, StoredMessage};
use mq_store::Clock;
use txn_sdk::TRANSACTION_ID_PROPERTY;

use super::broker::QUEUE;
use super::points::{FaultPoint, ProcessRole, WorkloadKind};
use super::process::RequestFailure;
use super::simulator::{ProcessKilledError, Simulator, StepFaultDecision};

/// Returns true if a message was published without a half message.
pub(crate) fn is_plain(record: &StoredMessage) -> bool {
    let has = |name| record.message.property(name).is_some();
    has(property::SDK_OUTBOX_TRANSACTION) && !has(TRANSACTION_ID_PROPERTY)
}

/// The audit needs a unique key for each send. This property keeps the one that the SDK has set, if any.
const SDK_UNIQUE_KEY: &str = "sdk-unique-key";

/// Returns the properties with which a message is stored under the audit's `unique_key`.
pub(crate) fn stored_properties(sent: &ClientMessage, unique_key: &str) -> Properties {
    let mut properties = sent.properties().clone();
    properties.set(SDK_UNIQUE_KEY, properties.get(property::UNIQ_KEY).cloned().unwrap_or_default());
    properties.set(property::UNIQ_KEY, unique_key.to_owned());
    properties
}

/// The id by which an inbox recognises the copies of a message.
pub(crate) fn unique_id(record: &StoredMessage) -> &str {
    let id = |name| record.message.property(name);
    id(SDK_UNIQUE_KEY).or(id(property::UNIQ_KEY)).unwrap_or_default()
}

impl Simulator {
    /// Counts the distinct messages that a consumer sees in these records. Only an outbox that all orders use may cause
    /// copies.
    pub(crate) fn messages_in(&self, records: &[&StoredMessage]) -> usize {
        match self.plan.workload {
            WorkloadKind::Outbox => records.iter().map(|record| unique_id(record)).collect::<BTreeSet<_>>().len(),
            _ => records.len(),
        }
    }

    /// The service publishes what it has committed.
    pub(crate) async fn publish(&mut self) {
        let beside = self.service.as_ref().and_then(|service| service.beside.clone());
        let Some(beside) = beside.filter(|_| self.plan.workload == WorkloadKind::Outbox) else { return };
        let publishes = Box::pin(self.drive(ProcessRole::Service, async move { beside.run_publishers().await }));
        if let Some(Err(error)) = publishes.await {
            self.note(format!("rows stay in the outbox: {error}"));
        }
    }

    /// Carries a batch from the service to the broker, and the response back.
    pub(crate) async fn batch_from(
        &mut self,
        actor: ProcessRole,
        messages: &[ClientMessage],
    ) -> Result<Result<(), RequestFailure>, ProcessKilledError> {
        self.leave_as(actor, FaultPoint::BeforeHalf)?;
        let keys: Vec<_> = messages.iter().map(|_| self.next_unique_key()).collect();
        let receives = async |simulator: &mut Self| simulator.receive_batch(messages, &keys).await;
        self.exchange(actor, [FaultPoint::HalfSent, FaultPoint::HalfAcked], receives).await
    }

    async fn receive_batch(
        &mut self,
        sent: &[ClientMessage],
        keys: &[String],
    ) -> Result<Result<(), RequestFailure>, ProcessKilledError> {
        if self.enter(FaultPoint::HalfParsed).await? == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Rejected));
        }
        self.leave(FaultPoint::HalfParsed)?;
        let batch: Vec<_> = sent.iter().zip(keys).map(|(sent, key)| self.plain(sent, key)).collect();
        if self.enter(FaultPoint::HalfAppended).await? == StepFaultDecision::Fail {
            self.disk_fails(1);
        }
        if let Err(error) = self.broker().store.append(&[batch]) {
            self.note(format!("{keys:?}: {error}"));
            return Ok(Err(RequestFailure::Rejected));
        }
        self.leave(FaultPoint::HalfAppended)?;
        if self.enter(FaultPoint::HalfDurable).await? == StepFaultDecision::Fail {
            self.disk_fails(1);
        }
        self.flush()?;
        self.leave(FaultPoint::HalfDurable)?;
        self.note(format!("{keys:?} are published"));
        self.audit();
        if self.enter(FaultPoint::HalfReplied).await? == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Lost));
        }
        self.leave(FaultPoint::HalfReplied)?;
        Ok(Ok(()))
    }

    fn plain(&self, sent: &ClientMessage, unique_key: &str) -> Message {
        Message {
            topic: sent.topic().into(),
            queue_id: QUEUE,
            flag: 0,
            sys_flag: 0,
            born_timestamp: self.clock.now(),
            born_host: "10.1.1.1:1234".parse().expect("an address"),
            store_host: "127.0.0.1:10911".parse().expect("an address"),
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset::ZERO,
            properties: stored_properties(sent, unique_key).encode(),
            body: sent.body().clone(),
        }
    }
}
