//! The lite topics of a long life, on the first shard. Their consumer calls the master's service, as the gRPC front end
//! does. A [`DeliveryLedger`] judges each receive.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_broker::{BrokerError, ReceivedMessage, Settlement, VisibilityChange};
use mq_protocol::properties::name;
use mq_test_support::{DeliveryLedger, eventually};

use super::cluster::{Cluster, ShardUnderTest};
use super::consumers::{body_of, read_queue};
use super::model::MasterIncarnation;
use super::plan::{LITE_TOPICS, LiteAction, MAX_SKEW};
use crate::harness::SendBuilder;
use crate::lite::{ADD, INVISIBLE, LiteClient, PARENT, delivered};

const DEAD_LETTERS: &str = "%DLQ%readers";

#[derive(Default)]
pub(super) struct LiteModel {
    ledger: DeliveryLedger,
    /// The body of a message is its number.
    sent: BTreeMap<u32, SentMessage>,
    /// The dead letters that the test has not looked for yet.
    dead_letters: Vec<u32>,
    /// True if the consumer has left a message unsettled, which blocks its lite topic.
    is_blocked: bool,
}

struct SentMessage {
    at: Duration,
    /// True if an attempt to send it was in doubt.
    may_have_copies: bool,
}

impl LiteModel {
    /// Allows the broker to skip all messages so far.
    pub(super) fn release_all(&mut self) {
        self.sent.keys().for_each(|number| self.ledger.release(*number));
    }
}

impl Cluster {
    /// Receives until no message is missing, or until the consumer abandons one.
    pub(super) async fn receive_lite(&mut self, mut action: LiteAction) {
        eventually("all lite messages are received", async || {
            if std::mem::take(&mut self.subject().lite.is_blocked) {
                // The master's clock may have been set back since.
                self.advance(2 * (INVISIBLE + MAX_SKEW)).await;
                self.settle().await;
            }
            let received = Box::pin(self.subject().receive_available(&mut action)).await;
            if received.is_err() {
                self.tick().await;
            }
            received
        })
        .await;
        let ShardUnderTest { client, lite, .. } = self.subject();
        for number in lite.dead_letters.drain(..) {
            let bodies = read_queue(client, (DEAD_LETTERS, 0)).await.bodies;
            assert!(bodies.values().any(|body| body.parse::<u32>() == Ok(number)), "dead letter {number} is lost");
        }
    }
}

impl ShardUnderTest {
    /// Sends two messages, so that the order of their queues is not that of the log.
    pub(super) async fn send_lite(&mut self, lite_topic: &'static str) {
        for queue_id in [1, 0] {
            let number = self.lite.sent.len() as u32;
            let mut send = SendBuilder::to(PARENT).body(number.to_string()).property(name::LITE_TOPIC, lite_topic);
            send.header.queue_id = queue_id;
            let (_, in_doubt) = self.store(send.command()).await;
            self.lite.sent.insert(number, SentMessage { at: self.model.now, may_have_copies: in_doubt > 0 });
            self.lite.ledger.allow(number, Some(lite_topic));
            self.lite.ledger.require(number);
        }
    }

    /// Applies `action` to the first message, and replaces it with [`LiteAction::Ack`] for all others.
    async fn receive_available(&mut self, action: &mut LiteAction) -> Result<(), Box<dyn std::error::Error>> {
        for (number, sent) in &self.lite.sent {
            if self.model.may_have_expired(PARENT, sent.at) {
                self.lite.ledger.release(*number);
            }
        }
        let term = self.shard.term().await;
        let client = LiteClient::try_connect(self.shard.master_node().await).ok_or("the master does not serve")?;
        client.try_subscribe(ADD, &LITE_TOPICS).await?;
        loop {
            let batch = client.try_pop(Duration::ZERO, None).await?;
            let numbers: Vec<u32> = batch.messages().iter().map(number_of).collect();
            if numbers.is_empty() {
                break;
            }
            // An election may have begun another term since the client connected.
            let latest_term = self.shard.term().await;
            self.lite.ledger.check(&numbers, latest_term).unwrap_or_else(|error| panic!("{error}"));
            let action = std::mem::replace(action, LiteAction::Ack);
            if action != LiteAction::Cancel {
                self.settle_batch(&client, delivered(batch), action, term).await?;
            }
            *self.coverage.lite_actions.entry(action).or_default() += 1;
            if action == LiteAction::Abandon {
                return Ok(());
            }
        }
        match self.lite.ledger.missing() {
            Some(number) => Err(format!("message {number} is missing").into()),
            None => Ok(()),
        }
    }

    async fn settle_batch(
        &mut self,
        client: &LiteClient,
        messages: Vec<ReceivedMessage>,
        action: LiteAction,
        term: MasterIncarnation,
    ) -> Result<(), BrokerError> {
        let abandons = action == LiteAction::Abandon;
        // Set in advance, because a failed call returns early and leaves its message unsettled.
        self.lite.is_blocked = true;
        for (position, mut message) in messages.into_iter().enumerate().skip(usize::from(abandons)) {
            let number = number_of(&message);
            if position == 0 && action == LiteAction::Extend {
                let change = VisibilityChange { invisible_time: 2 * INVISIBLE, is_suspended: false };
                message.receipt.handle = client.settle(&message, Settlement::ChangeVisibility(change)).await?;
            }
            self.lite.ledger.release(number);
            if position == 0 && action == LiteAction::DeadLetter {
                client.settle(&message, Settlement::DeadLetter).await?;
                self.lite.dead_letters.push(number);
            } else {
                client.ack(&message).await?;
            }
            // The group's position stays at an abandoned message. If that expires, those behind it come again.
            if !abandons && !self.lite.sent[&number].may_have_copies {
                self.lite.ledger.acknowledge(number, term);
            }
            let is_archived = self.model.has_tier && message.stored.log_offset.0 < self.shard.oldest_log_offset();
            self.coverage.archived_lite_reads += usize::from(is_archived);
        }
        self.lite.is_blocked = abandons;
        Ok(())
    }
}

fn number_of(message: &ReceivedMessage) -> u32 {
    body_of(&message.stored).parse().unwrap()
}
