//! The consumer of a run: the real inbox, whose effect is one red packet for each order that was paid.

use mq_client::{Message, ReceivedMessage};
use mq_protocol::record::StoredMessage;
use txn_sdk::{Consumer, DeliveryResult, Inbox, Msg, Transaction};

use super::broker::{QUEUE, TOPIC};
use super::database::{Database, insert};
use super::features::{PACKETS, PACKETS_GROUP};
use super::mutants::is_active;
use super::outbox::unique_id;
use super::points::{FaultPoint, ProcessRole, WorkloadKind};
use super::process::SimulatedProcess;
use super::service::received;
use super::simulator::{ProcessKilledError, ServiceInstance, Simulator, StepFaultDecision};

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

    /// Consumes the available messages one by one, until one has to be retried.
    pub(crate) async fn consume(&mut self) {
        while let Some(message) = self.next_message() {
            if !matches!(self.deliver_and_acknowledge(&message).await, Ok(true)) {
                break;
            }
        }
        self.audit();
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.next_message().is_none()
    }

    fn next_message(&self) -> Option<StoredMessage> {
        let store = &self.broker().store;
        let entry = store.entry(TOPIC, QUEUE, self.facts.consumed).expect("the queue can be read")?;
        let message = store.read(entry.log_offset).expect("the log can be read")?;
        (message.log_offset < store.durable()).then_some(message)
    }

    /// Returns false if the message has to be delivered again.
    async fn deliver_and_acknowledge(&mut self, message: &StoredMessage) -> Result<bool, ProcessKilledError> {
        if self.consumer.is_none() {
            return Ok(false);
        }
        let directive = self.enter(FaultPoint::Received).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(false);
        }
        for _ in 0..if directive == StepFaultDecision::Repeat { 2 } else { 1 } {
            if !self.deliver(message).await? {
                return Ok(false);
            }
        }
        self.leave(FaultPoint::Received)?;
        if self.enter(FaultPoint::BeforeAck).await? == StepFaultDecision::Fail {
            return Ok(false);
        }
        self.leave(FaultPoint::BeforeAck)?;
        let directive = self.enter(FaultPoint::AckLost).await?;
        if directive != StepFaultDecision::Fail && self.facts.consumed == message.queue_offset {
            self.facts.consumed = message.queue_offset.plus(1);
        }
        if directive == StepFaultDecision::Repeat {
            Box::pin(self.deliver(message)).await?;
        }
        self.leave(FaultPoint::AckLost)?;
        Ok(directive != StepFaultDecision::Fail)
    }

    /// Returns true if the consumer accepted the message.
    async fn deliver(&mut self, message: &StoredMessage) -> Result<bool, ProcessKilledError> {
        let Some(ConsumerInstance { inbox, sender, .. }) = &self.consumer else { return Err(ProcessKilledError) };
        let (inbox, publishes) = (inbox.clone(), sender.is_some());
        self.facts.effects += 1;
        self.facts.delivering = Some(message.clone());
        let number = self.number_of(ProcessRole::Consumer);
        let delivery = ReceivedMessage { message_id: unique_id(message).into(), ..received(message) };
        let delivers = Box::pin(delivered_to(inbox, delivery, self.facts.effects, publishes));
        let delivered = self.drive_cancellable(ProcessRole::Consumer, delivers).await.ok_or(ProcessKilledError)?;
        self.note(format!("{} is delivered: {delivered:?}", message.queue_offset));
        // The verdict for the handler's message is sent in the background.
        self.let_tasks_run().await;
        if self.number_of(ProcessRole::Consumer) != number {
            return Err(ProcessKilledError);
        }
        self.audit();
        Ok(!matches!(delivered, DeliveryResult::RetryLater(_)) || is_active("AckBeforeEffect"))
    }

    /// The broker considers the consumer dead, and delivers its message to another one while it is still working.
    pub(crate) async fn redeliver_elsewhere(&mut self) {
        if let Some(message) = self.facts.delivering.clone() {
            let _ = self.deliver(&message).await;
        }
    }
}

async fn delivered_to(
    inbox: Inbox<Database>,
    message: ReceivedMessage,
    effect: u64,
    publishes: bool,
) -> DeliveryResult {
    let consumer = Consumer::builder("nowhere").group("red-packet").inbox(inbox);
    let packs =
        async move |tx: &mut Transaction<Database>, order: Msg<String>| pack(tx, order.body, effect, publishes).await;
    consumer.on(TOPIC, packs).deliver(message).await
}

/// Writes one packet. With `publishes`, it also publishes a message about it.
async fn pack(tx: &mut Transaction<Database>, order: String, effect: u64, publishes: bool) -> Result<(), String> {
    insert(tx, &format!("{order}/{effect}")).await?;
    if publishes {
        tx.publish(Message::new(PACKETS, format!("{order:?}")).key(order)).map_err(|error| error.to_string())?;
    }
    Ok(())
}
