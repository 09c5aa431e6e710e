//! Two services that publish to one topic with gRPC clients, while `mq` or a sender restarts.

use std::fs;

use mq_auth::Credentials;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::TransactionResolution::{Commit, Rollback};
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Code, MessageType, TransactionResolution};
use tonic::Streaming;
use tonic::codegen::tokio_stream::{self, StreamExt};

use crate::grpc::encrypted;
use crate::process::{MqProcess, TIMEOUT};
use crate::security::{Operator, SELF_SIGNED};

type Client = MessagingServiceClient<Channel>;

fn client(channel: &Channel, client_id: &str) -> Client {
    MessagingServiceClient::new(channel.with_client_id(client_id).unwrap())
}

async fn connect(mq: &MqProcess, client_id: &str) -> Client {
    client(&Channel::connect(&mq.broker().to_string()).await.unwrap(), client_id)
}

fn topic() -> v2::Resource {
    v2::Resource { name: "orders".into(), ..Default::default() }
}

async fn send_half(client: &mut Client, id: &str) -> v2::SendResultEntry {
    let message_type = MessageType::Transaction.into();
    let system_properties = Some(v2::SystemProperties { message_id: id.into(), message_type, ..Default::default() });
    let half = v2::Message { topic: Some(topic()), system_properties, body: "paid".into(), ..Default::default() };
    let request = v2::SendMessageRequest { messages: vec![half] };
    client.send_message(request).await.unwrap().into_inner().entries.remove(0)
}

async fn end(client: &mut Client, half: &v2::SendResultEntry, verdict: TransactionResolution) -> Code {
    let request = v2::EndTransactionRequest {
        topic: Some(topic()),
        message_id: half.message_id.clone(),
        transaction_id: half.transaction_id.clone(),
        resolution: verdict.into(),
        source: v2::TransactionSource::SourceServerCheck.into(),
        ..Default::default()
    };
    client.end_transaction(request).await.unwrap().into_inner().status.unwrap().code()
}

async fn wait_for(stream: &mut Streaming<v2::TelemetryCommand>, is_expected: impl Fn(&Command) -> bool) {
    let reading =
        async { while !stream.message().await.unwrap().unwrap().command.as_ref().is_some_and(&is_expected) {} };
    tokio::time::timeout(TIMEOUT, reading).await.expect("the broker sends the command");
}

/// Starts as a producer of the topic does, and returns the stream on which it gets checks.
async fn start_producer(client: &mut Client) -> Streaming<v2::TelemetryCommand> {
    let settings = v2::Settings {
        client_type: Some(v2::ClientType::Producer.into()),
        pub_sub: Some(PubSub::Publishing(v2::Publishing { topics: vec![topic()], ..Default::default() })),
        ..Default::default()
    };
    let command = v2::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let outgoing = tokio_stream::once(command).chain(tokio_stream::pending::<v2::TelemetryCommand>());
    let mut stream = client.telemetry(outgoing).await.unwrap().into_inner();
    wait_for(&mut stream, |command| matches!(command, Command::Settings(_))).await;
    stream
}

/// Shipping is known to have a checker. Billing's next process has another client id, and has sent nothing.
async fn assert_restarted_sender_is_asked(has_users: bool) {
    let operator = Operator::new();
    operator.configure("transactionTimeOut=1000\ntransactionCheckInterval=1000\ntransactionCheckMax=200");
    let [billing, shipping] = ["billing", "shipping"].map(|user| {
        let add = format!("user add {user} --super --store @store");
        has_users.then(|| Credentials::new(user, operator.succeed(&add).trim_end().to_owned()))
    });
    let mq = operator.up("");
    operator.eventually_succeed(&format!("admin topic create orders -n {}", mq.address("name server")));
    let certificate = fs::read(operator.path(SELF_SIGNED)).unwrap();
    let channel = Box::pin(encrypted(mq.broker(), &certificate)).await;
    let [billing, shipping] = [billing, shipping]
        .map(|credentials| credentials.map_or_else(|| channel.clone(), |own| channel.with_credentials(own)));

    let mut shipping = client(&shipping, "shipping");
    let _shipping_stream = start_producer(&mut shipping).await;
    let shipped = send_half(&mut shipping, "SHIPPED").await;
    assert_eq!(end(&mut shipping, &shipped, Commit).await, Code::Ok);
    let paid = send_half(&mut client(&billing, "crashed-billing"), "PAID").await;

    let mut restarted = client(&billing, "restarted-billing");
    let mut stream = start_producer(&mut restarted).await;
    wait_for(&mut stream, |command| {
        matches!(command, Command::RecoverOrphanedTransactionCommand(check) if check.transaction_id == paid.transaction_id)
    })
    .await;
    assert_eq!(end(&mut restarted, &paid, Commit).await, Code::Ok);
}

#[tokio::test]
async fn restarted_sender_is_asked_with_users() {
    Box::pin(assert_restarted_sender_is_asked(true)).await;
}

#[tokio::test]
async fn restarted_sender_is_asked_without_users() {
    Box::pin(assert_restarted_sender_is_asked(false)).await;
}

#[tokio::test]
async fn rollback_counts_only_from_the_sender_and_a_commit_from_anybody() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let paid = send_half(&mut connect(&mq, "billing").await, "PAID").await;
    let failed = send_half(&mut connect(&mq, "billing").await, "FAILED").await;
    assert_eq!(end(&mut connect(&mq, "shipping").await, &paid, Rollback).await, Code::Ok);
    mq.kill();

    let mq = MqProcess::up(directory.path(), &[]);
    for (client_id, half, verdict, expected) in [
        ("shipping", &paid, Rollback, Code::Ok),
        ("restarted-billing", &paid, Commit, Code::Ok),
        ("billing", &failed, Rollback, Code::Ok),
        ("billing", &failed, Commit, Code::Forbidden),
    ] {
        let mut producer = connect(&mq, client_id).await;
        assert_eq!(end(&mut producer, half, verdict).await, expected, "{client_id} {verdict:?} {}", half.message_id);
    }
}
