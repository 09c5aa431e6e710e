//! The gRPC client of a crash test. It publishes lite messages and transactions, receives them, and settles them in
//! every way. A [`DeliveryLedger`] judges each receive.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mq_grpc_api::Channel;
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::receive_message_response::Content;
use mq_grpc_api::v2::{self, Code, LiteSubscriptionAction, MessageType, TransactionResolution};
use mq_protocol::body::{self, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::CreateTopic;
use mq_protocol::topic::dead_letter_topic;
use mq_test_support::{DeliveryLedger, FrameClient, TIMEOUT, try_eventually};
use tokio::time::timeout;

/// The parent of the lite topics, and the group that consumes them.
const CHATS: &str = "chats";
/// The topic of the transactions, and the group that consumes it.
const PAYMENTS: &str = "payments";
/// The group that reads the dead letters of the other two.
const OPERATORS: &str = "operators";
/// The last one has no subscriber before the last restart, so its messages come from a rebuilt index.
const LITE_TOPICS: [&str; 3] = ["a", "b", "late"];
const LITE_MESSAGES_PER_SEND: u32 = 6;
/// A payment that is in flight at a crash comes again after this time.
const INVISIBLE: Duration = Duration::from_secs(1);

/// What a run has really tested.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GrpcCoverage {
    lite_deliveries_under_load: usize,
    lite_deliveries_after_crashes: usize,
    payment_deliveries: usize,
    dead_letters: usize,
}

impl GrpcCoverage {
    pub(super) fn is_complete(self) -> bool {
        self.lite_deliveries_under_load > 0
            && self.lite_deliveries_after_crashes > 0
            && self.payment_deliveries > 0
            && self.dead_letters > 0
    }
}

/// The client's memory, which survives all crashes. The body of a message is its number.
#[derive(Default)]
pub(super) struct GrpcWorkload {
    ledger: DeliveryLedger,
    next_number: u32,
    /// Counts the client's connections, and so changes with each start of the broker.
    term: u64,
    /// A verdict to send again on the next connection, and the number of its message.
    open_verdict: Option<(u32, v2::EndTransactionRequest)>,
    /// The messages that the consumer has given up on. Each has to come again until it is a dead letter.
    expected_dead_letters: BTreeSet<u32>,
    violation: Option<String>,
    coverage: GrpcCoverage,
}

impl GrpcWorkload {
    /// Creates the topics and groups, and publishes the first messages.
    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn set_up(broker: SocketAddr) -> Result<Self> {
        let mut operator = FrameClient::connect(broker).await;
        for command in [
            create_topic(CHATS, "LITE"),
            create_topic(PAYMENTS, "TRANSACTION"),
            create_group(CHATS, 1, ("+lite.bind.topic", CHATS)),
            create_group(PAYMENTS, 1000, ("+consume.from", "first")),
            create_group(OPERATORS, 1000, ("+consume.from", "first")),
        ] {
            let created = operator.call(command).await;
            ensure!(created.code == response::SUCCESS, "{created:?}");
        }
        let mut workload = Self::default();
        workload.publish(&mut Client::connect(broker).await?).await?;
        Ok(workload)
    }

    /// Consumes and publishes until `stop` is set or a call fails, as it does in a crash.
    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn run(&mut self, broker: SocketAddr, stop: &AtomicBool) {
        let work = async {
            let mut client = self.resume(broker, &LITE_TOPICS[..2]).await?;
            while !stop.load(Ordering::Relaxed) {
                self.coverage.lite_deliveries_under_load += self.consume(&mut client, CHATS).await?;
                self.coverage.payment_deliveries += self.consume(&mut client, PAYMENTS).await?;
                self.publish(&mut client).await?;
            }
            anyhow::Ok(())
        };
        if timeout(TIMEOUT, Box::pin(work)).await.is_err() {
            self.violation.get_or_insert(format!("no response in {TIMEOUT:?}"));
        }
    }

    /// Consumes all that is left. Fails if a message is lost, or if any receive of the run was wrong.
    #[tokio::main(flavor = "current_thread")]
    pub(super) async fn finish(mut self, broker: SocketAddr) -> Result<GrpcCoverage> {
        let mut client = self.resume(broker, &LITE_TOPICS).await?;
        let drain = async || Box::pin(self.drain(&mut client)).await;
        let drained = try_eventually("the gRPC client has all messages", drain).await;
        if let Some(violation) = self.violation {
            bail!("gRPC client: {violation}");
        }
        drained?;
        Ok(self.coverage)
    }

    async fn resume(&mut self, broker: SocketAddr, lite_topics: &[&str]) -> Result<Client> {
        self.term += 1;
        let mut client = Client::connect(broker).await?;
        client.subscribe(lite_topics).await?;
        self.send_open_verdict(&mut client).await?;
        Ok(client)
    }

    /// Sends a batch of lite messages, commits one transaction, and rolls one back.
    async fn publish(&mut self, client: &mut Client) -> Result<()> {
        let numbers = self.next_number..self.next_number + LITE_MESSAGES_PER_SEND;
        self.next_number = numbers.end;
        let mut batch = Vec::new();
        for number in numbers.clone() {
            let lite_topic = Some(LITE_TOPICS[number as usize % LITE_TOPICS.len()]);
            self.ledger.allow(number, lite_topic);
            batch.push(message(number, lite_topic));
        }
        client.send(batch).await?;
        numbers.for_each(|number| self.ledger.require(number));

        for resolution in [TransactionResolution::Commit, TransactionResolution::Rollback] {
            let number = self.next_number;
            self.next_number += 1;
            let half = client.send(vec![message(number, None)]).await?;
            let verdict = v2::EndTransactionRequest {
                topic: resource(PAYMENTS),
                // With a plain message id, the broker has to look the half message up.
                transaction_id: if number.is_multiple_of(3) { half.message_id.clone() } else { half.transaction_id },
                message_id: half.message_id,
                resolution: resolution.into(),
                ..Default::default()
            };
            self.open_verdict = Some((number, verdict));
            self.send_open_verdict(client).await?;
        }
        Ok(())
    }

    async fn send_open_verdict(&mut self, client: &mut Client) -> Result<()> {
        let Some((number, verdict)) = self.open_verdict.clone() else { return Ok(()) };
        if verdict.resolution() == TransactionResolution::Commit {
            self.ledger.allow(number, None);
            self.ledger.require(number);
        }
        check_status(client.0.end_transaction(verdict).await?.into_inner().status, &[])?;
        self.open_verdict = None;
        Ok(())
    }

    /// Receives once, and settles each message as its number says. Returns how many there were.
    async fn consume(&mut self, client: &mut Client, topic: &str) -> Result<usize> {
        let received = client.receive(topic, topic).await?;
        let numbers: Vec<u32> = received.iter().map(|(number, _)| *number).collect();
        if let Err(violation) = self.ledger.check(&numbers, self.term) {
            self.violation.get_or_insert(violation);
        }
        let mut processed = Vec::new();
        for (number, system) in received {
            let handle = system.receipt_handle().to_owned();
            match number % 7 {
                0 => {
                    self.give_up(number);
                    client.dead_letter(topic, handle).await?;
                }
                // It fails until it has used up its attempts.
                1 if topic == CHATS => {
                    self.give_up(number);
                    client.change(topic, handle, Duration::ZERO).await?;
                }
                2 if system.delivery_attempt() == 1 => _ = client.change(topic, handle, Duration::ZERO).await?,
                3 => processed.push((number, client.change(topic, handle, INVISIBLE).await?)),
                _ => processed.push((number, handle)),
            }
        }
        let (processed, handles): (Vec<u32>, Vec<String>) = processed.into_iter().unzip();
        processed.iter().for_each(|number| self.ledger.release(*number));
        // The acknowledgement of a payment may race with the end of its invisible time, so a payment may be repeated.
        if !handles.is_empty() && client.ack(topic, handles).await? == Code::Ok && topic == CHATS {
            processed.iter().for_each(|number| self.ledger.acknowledge(*number, self.term));
        }
        Ok(numbers.len())
    }

    fn give_up(&mut self, number: u32) {
        self.ledger.release(number);
        self.expected_dead_letters.insert(number);
    }

    /// Consumes what is available, and fails if a message is still missing.
    async fn drain(&mut self, client: &mut Client) -> Result<()> {
        self.coverage.lite_deliveries_after_crashes += self.consume(client, CHATS).await?;
        self.coverage.payment_deliveries += self.consume(client, PAYMENTS).await?;
        for group in [CHATS, PAYMENTS] {
            for (number, _) in client.receive(OPERATORS, &dead_letter_topic(group)).await? {
                self.coverage.dead_letters += usize::from(self.expected_dead_letters.remove(&number));
            }
        }
        if let Some(number) = self.ledger.missing() {
            bail!("message {number} is lost");
        }
        ensure!(self.expected_dead_letters.is_empty(), "dead letters are lost: {:?}", self.expected_dead_letters);
        Ok(())
    }
}

/// One connection. The calls that settle a message take the group from its topic, and tolerate an expired handle.
struct Client(MessagingServiceClient<Channel>);

impl Client {
    async fn connect(broker: SocketAddr) -> Result<Self> {
        let channel = Channel::connect(&broker.to_string()).await?;
        Ok(Self(MessagingServiceClient::new(channel.with_client_id("crash-client")?)))
    }

    async fn subscribe(&mut self, lite_topics: &[&str]) -> Result<Code> {
        let request = v2::SyncLiteSubscriptionRequest {
            action: LiteSubscriptionAction::PartialAdd.into(),
            topic: resource(CHATS),
            group: resource(CHATS),
            lite_topic_set: lite_topics.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        check_status(self.0.sync_lite_subscription(request).await?.into_inner().status, &[])
    }

    /// Returns the receipt of the last message.
    async fn send(&mut self, messages: Vec<v2::Message>) -> Result<v2::SendResultEntry> {
        let mut sent = self.0.send_message(v2::SendMessageRequest { messages }).await?.into_inner();
        check_status(sent.status, &[])?;
        sent.entries.pop().context("the response has no receipt")
    }

    /// Returns the available messages with their numbers. All but payments are renewed automatically, as for a push consumer.
    async fn receive(&mut self, group: &str, topic: &str) -> Result<Vec<(u32, v2::SystemProperties)>> {
        let request = v2::ReceiveMessageRequest {
            group: resource(group),
            message_queue: Some(v2::MessageQueue { topic: resource(topic), ..Default::default() }),
            batch_size: 32,
            auto_renew: topic != PAYMENTS,
            invisible_duration: Some(to_proto_duration(INVISIBLE)),
            long_polling_timeout: Some(to_proto_duration(Duration::ZERO)),
            ..Default::default()
        };
        let mut stream = self.0.receive_message(request).await?.into_inner();
        let mut received = Vec::new();
        while let Some(response) = stream.message().await? {
            match response.content {
                // The first dead letter creates its topic.
                Some(Content::Status(status)) => {
                    check_status(Some(status), &[Code::MessageNotFound, Code::TopicNotFound])?;
                }
                Some(Content::Message(message)) => {
                    let number = str::from_utf8(&message.body)?.parse()?;
                    received.push((number, message.system_properties.unwrap_or_default()));
                }
                _ => {}
            }
        }
        Ok(received)
    }

    async fn ack(&mut self, topic: &str, handles: Vec<String>) -> Result<Code> {
        let entry = |receipt_handle| v2::AckMessageEntry { receipt_handle, ..Default::default() };
        let entries = handles.into_iter().map(entry).collect();
        let request = v2::AckMessageRequest { group: resource(topic), topic: resource(topic), entries };
        let status = self.0.ack_message(request).await?.into_inner().status;
        check_status(status, &[Code::InvalidReceiptHandle, Code::MultipleResults])
    }

    /// Changes the invisible time, and returns the new handle.
    async fn change(&mut self, topic: &str, receipt_handle: String, time: Duration) -> Result<String> {
        let request = v2::ChangeInvisibleDurationRequest {
            group: resource(topic),
            topic: resource(topic),
            receipt_handle,
            invisible_duration: Some(to_proto_duration(time)),
            ..Default::default()
        };
        let changed = self.0.change_invisible_duration(request).await?.into_inner();
        check_status(changed.status, &[Code::InvalidReceiptHandle])?;
        Ok(changed.receipt_handle)
    }

    async fn dead_letter(&mut self, topic: &str, receipt_handle: String) -> Result<Code> {
        let request = v2::ForwardMessageToDeadLetterQueueRequest {
            group: resource(topic),
            topic: resource(topic),
            receipt_handle,
            ..Default::default()
        };
        check_status(self.0.forward_message_to_dead_letter_queue(request).await?.into_inner().status, &[])
    }
}

fn check_status(status: Option<v2::Status>, tolerated: &[Code]) -> Result<Code> {
    let status = status.unwrap_or_default();
    ensure!(status.code() == Code::Ok || tolerated.contains(&status.code()), "a call is rejected: {status:?}");
    Ok(status.code())
}

fn resource(name: &str) -> Option<v2::Resource> {
    Some(v2::Resource { name: name.into(), ..Default::default() })
}

/// Makes a message of this lite topic, or else the half message of a payment.
fn message(number: u32, lite_topic: Option<&str>) -> v2::Message {
    let (topic, message_type) =
        if lite_topic.is_some() { (CHATS, MessageType::Lite) } else { (PAYMENTS, MessageType::Transaction) };
    let system_properties = Some(v2::SystemProperties {
        message_id: format!("M{number}"),
        message_type: message_type.into(),
        lite_topic: lite_topic.map(str::to_owned),
        ..Default::default()
    });
    v2::Message { topic: resource(topic), system_properties, body: number.to_string().into(), ..Default::default() }
}

fn create_topic(topic: &str, message_type: &str) -> Command {
    let header = CreateTopic {
        topic: topic.into(),
        default_topic: None,
        read_queue_nums: 2,
        write_queue_nums: 2,
        perm: body::perm::READ_WRITE.cast_signed(),
        topic_filter_type: Some("SINGLE_TAG".into()),
        topic_sys_flag: None,
        order: None,
        attributes: Some(format!("+message.type={message_type}").into()),
        force: None,
    };
    Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
}

fn create_group(name: &str, retry_max_times: i32, (key, value): (&str, &str)) -> Command {
    let attributes = [(key.to_owned(), value.to_owned())].into();
    let group = SubscriptionGroupConfig { group_name: name.into(), retry_max_times, attributes, ..Default::default() };
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group))
}
