//! Two services that publish to one topic with gRPC clients, while `mq` is killed.

use mq_grpc_api::Channel;
use mq_grpc_api::v2::TransactionResolution::{Commit, Rollback};
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::{self, Code, MessageType, TransactionResolution};

use crate::process::MqProcess;

async fn connect(mq: &MqProcess, client_id: &str) -> MessagingServiceClient<Channel> {
    let channel = Channel::connect(&mq.broker().to_string()).await.unwrap();
    MessagingServiceClient::new(channel.with_client_id(client_id).unwrap())
}

fn topic() -> v2::Resource {
    v2::Resource { name: "orders".into(), ..Default::default() }
}

async fn send_half(mq: &MqProcess, client_id: &str, id: &str) -> v2::SendResultEntry {
    let message_type = MessageType::Transaction.into();
    let system_properties = Some(v2::SystemProperties { message_id: id.into(), message_type, ..Default::default() });
    let half = v2::Message { topic: Some(topic()), system_properties, body: "paid".into(), ..Default::default() };
    let request = v2::SendMessageRequest { messages: vec![half] };
    connect(mq, client_id).await.send_message(request).await.unwrap().into_inner().entries.remove(0)
}

async fn end(mq: &MqProcess, client_id: &str, half: &v2::SendResultEntry, verdict: TransactionResolution) -> Code {
    let request = v2::EndTransactionRequest {
        topic: Some(topic()),
        message_id: half.message_id.clone(),
        transaction_id: half.transaction_id.clone(),
        resolution: verdict.into(),
        source: v2::TransactionSource::SourceServerCheck.into(),
        ..Default::default()
    };
    connect(mq, client_id).await.end_transaction(request).await.unwrap().into_inner().status.unwrap().code()
}

#[tokio::test]
async fn rollback_counts_only_from_the_sender_and_a_commit_from_anybody() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let paid = send_half(&mq, "billing", "PAID").await;
    let failed = send_half(&mq, "billing", "FAILED").await;
    assert_eq!(end(&mq, "shipping", &paid, Rollback).await, Code::Ok);
    mq.kill();

    let mq = MqProcess::up(directory.path(), &[]);
    for (client_id, half, verdict, expected) in [
        ("shipping", &paid, Rollback, Code::Ok),
        ("restarted-billing", &paid, Commit, Code::Ok),
        ("billing", &failed, Rollback, Code::Ok),
        ("billing", &failed, Commit, Code::Forbidden),
    ] {
        assert_eq!(end(&mq, client_id, half, verdict).await, expected, "{client_id} {verdict:?} {}", half.message_id);
    }
}
