//! The consumer of a run: the real inbox, whose effect is one red packet for each order that was paid.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use mq_client::{Message, ReceivedMessage};
use mq_protocol::record::StoredMessage;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, Transaction};

use super::audit::order_of;
use super::broker::{QUEUE, TOPIC};
use super::database::{Database, insert};
use super::features::{PACKETS, PACKETS_GROUP};
use super::mutants::is_active;
use super::points::{FaultPoint, ProcessRole, WorkloadKind};
use super::process::SimulatedProcess;
use super::service::received;
use super::simulator::{ProcessKilledError, ServiceInstance, Simulator, StepFaultDecision};

/// A batch of three has a message before and after a poisoned one, and its inbox rows take two statements.
const MAX_BATCH: u64 = 3;

pub(crate) struct ConsumerInstance {
    pub(crate) process: SimulatedProcess,
    pub(crate) database: Database,
    inbox: Inbox<Database>,
    /// The producer with which the handler publishes.
    pub(crate) sender: Option<ServiceInstance>,
}

impl Simulator {
    pub(crate) async fn start_consumer(&mut self) {
        let process = self.new_process(ProcessRole::Consumer);
        let database = self.packets.used_by(&process);
        let sender = match self.plan.workload {
            WorkloadKind::Features => {
                Some(self.sender(process.clone(), database.clone(), PACKETS_GROUP, PACKETS).await)
            }
            _ => None,
        };
        let inbox =
            sender.as_ref().map_or_else(|| Inbox::new(database.clone()), |it| Inbox::for_producer(&it.producer));
        self.start(inbox.prepare()).await;
        self.consumer = Some(ConsumerInstance { process, database, inbox, sender });
    }

    /// Consumes the available messages in batches, until one has to be retried.
    pub(crate) async fn consume(&mut self) {
        loop {
            let batch: Vec<_> = (0..MAX_BATCH).map_while(|index| self.unconsumed_message(index)).collect();
            if batch.is_empty() || !matches!(self.deliver_and_acknowledge(&batch).await, Ok(true)) {
                break;
            }
        }
        self.audit();
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.unconsumed_message(0).is_none()
    }

    fn unconsumed_message(&self, index: u64) -> Option<StoredMessage> {
        let store = &self.broker().store;
        let entry = store.entry(TOPIC, QUEUE, self.facts.consumed.plus(index)).expect("the queue can be read")?;
        let message = store.read(entry.log_offset).expect("the log can be read")?;
        (message.log_offset < store.durable()).then_some(message)
    }

    /// Returns false if the batch has to be delivered again.
    async fn deliver_and_acknowledge(&mut self, batch: &[StoredMessage]) -> Result<bool, ProcessKilledError> {
        if self.consumer.is_none() {
            return Ok(false);
        }
        let directive = self.enter(FaultPoint::Received).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(false);
        }
        if self.plan.workload == WorkloadKind::Basic
            && let [_, poisoned, last] = batch
        {
            // The batch is split, and its next delivery has both known and new messages. It has one order key.
            Box::pin(self.deliver(batch, Some(poisoned))).await?;
            let packets = self.packets.committed();
            if packets.has_row(&order_of(last)) && !packets.has_row(&order_of(poisoned)) {
                self.violation("C", &format!("{} had its effect before {}", order_of(last), order_of(poisoned)));
            }
        }
        for _ in 0..if directive == StepFaultDecision::Repeat { 2 } else { 1 } {
            if !self.deliver(batch, None).await? {
                return Ok(false);
            }
        }
        self.leave(FaultPoint::Received)?;
        if self.enter(FaultPoint::BeforeAck).await? == StepFaultDecision::Fail {
            return Ok(false);
        }
        self.leave(FaultPoint::BeforeAck)?;
        let directive = self.enter(FaultPoint::AckLost).await?;
        if directive != StepFaultDecision::Fail && self.facts.consumed == batch[0].queue_offset {
            self.facts.consumed = batch[0].queue_offset.plus(batch.len() as u64);
        }
        if directive == StepFaultDecision::Repeat {
            Box::pin(self.deliver(batch, None)).await?;
        }
        self.leave(FaultPoint::AckLost)?;
        Ok(directive != StepFaultDecision::Fail)
    }

    /// Returns true if the consumer accepted all messages. The handler fails at the `poisoned` one.
    async fn deliver(
        &mut self,
        batch: &[StoredMessage],
        poisoned: Option<&StoredMessage>,
    ) -> Result<bool, ProcessKilledError> {
        let Some(ConsumerInstance { inbox, sender, .. }) = &self.consumer else { return Err(ProcessKilledError) };
        let (inbox, publishes) = (inbox.clone(), sender.is_some());
        self.facts.effects += 1;
        self.facts.delivering = Some(batch.to_vec());
        let number = self.number_of(ProcessRole::Consumer);
        let messages = batch.iter().map(received).collect();
        let delivers = Box::pin(delivered_to(inbox, messages, poisoned.map(order_of), self.facts.effects, publishes));
        let delivered = self.drive_cancellable(ProcessRole::Consumer, delivers).await.ok_or(ProcessKilledError)?;
        self.note(format!("{} is delivered: {delivered:?}", batch[0].queue_offset));
        // The verdict for the handler's message is sent in the background.
        self.let_tasks_run().await;
        if self.number_of(ProcessRole::Consumer) != number {
            return Err(ProcessKilledError);
        }
        self.audit();
        let comes_again = delivered
            .iter()
            .any(|result| matches!(result, DeliveryResult::RetryLater(_) | DeliveryResult::Postponed(_)));
        Ok(!comes_again || is_active("AckBeforeEffect"))
    }

    /// The broker considers the consumer dead, and delivers its batch to another one while it is still working.
    pub(crate) async fn redeliver_elsewhere(&mut self) {
        if let Some(batch) = self.facts.delivering.clone() {
            let _ = self.deliver(&batch, None).await;
        }
    }
}

async fn delivered_to(
    inbox: Inbox<Database>,
    messages: Vec<ReceivedMessage>,
    poisoned: Option<String>,
    effect: u64,
    publishes: bool,
) -> Vec<DeliveryResult> {
    let consumer = Consumer::builder("nowhere").group("red-packet").inbox(inbox);
    let calls = Arc::new(AtomicU32::new(0));
    let consumer = consumer.on_batch(TOPIC, async move |tx, orders: Vec<Msg<String>>| {
        for order in orders {
            anyhow::ensure!(poisoned.as_ref() != Some(&order.body), "the message is poisoned");
            // Each call has its own row, so that the table's primary key cannot hide a second effect.
            let call = calls.fetch_add(1, Ordering::Relaxed) + 1;
            pack(tx, order.body, &format!("{effect}-{call}"), publishes).await.map_err(anyhow::Error::msg)?;
        }
        Ok(())
    });
    consumer.in_order().deliver_batch(messages).await
}

/// Writes one packet. With `publishes`, it also publishes a message about it.
async fn pack(tx: &mut Transaction<Database>, order: String, effect: &str, publishes: bool) -> Result<(), String> {
    insert(tx, &format!("{order}/{effect}")).await?;
    if publishes {
        tx.publish(Message::new(PACKETS, format!("{order:?}")).key(order)).map_err(|error| error.to_string())?;
    }
    Ok(())
}
