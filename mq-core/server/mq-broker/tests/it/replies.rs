//! Tests of request and reply: the reply goes to the requester, and into the log.

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{PushReplyMessage, SendMessage, SendMessageResponse};
use mq_protocol::properties::Properties;
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, TestBroker};

const REPLIES: &str = "DefaultCluster_REPLY_TOPIC";

async fn requester(broker: &TestBroker) -> Client {
    let mut client = broker.connect().await;
    client.heartbeat("asker@1", &["askers"], &[]).await;
    client
}

fn to_retry(group: &str) -> SendMessage {
    let topic = mq_protocol::topic::retry_topic(group);
    SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), topic.into()) }
}

fn reply(code: i32, to: &str) -> Command {
    let mut send =
        SendBuilder::to(REPLIES).body("answer").property("CORRELATION_ID", "c-1").property("MSG_TYPE", "reply");
    if !to.is_empty() {
        send = send.property("REPLY_TO_CLIENT", to.to_owned());
    }
    // 324 has the long field names of 10, and 325 the short ones.
    send.code = if code == request::SEND_REPLY_MESSAGE { request::SEND_MESSAGE } else { request::SEND_MESSAGE_V2 };
    Command { code, ..send.command() }
}

#[tokio::test]
async fn reply_is_pushed_to_the_requester_and_stored() {
    let broker = BrokerEnv::new().start().await;
    let mut requesting_client = requester(&broker).await;
    let mut responder = broker.connect().await;
    for (nth, code) in [request::SEND_REPLY_MESSAGE, request::SEND_REPLY_MESSAGE_V2].into_iter().enumerate() {
        let opaque = responder.post(reply(code, "asker@1")).await;
        let pushed = requesting_client.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
        assert_eq!(&pushed.body[..], b"answer");
        let header: PushReplyMessage = pushed.header().unwrap();
        let properties = Properties::parse(&header.properties.unwrap());
        assert_eq!(properties.get("CORRELATION_ID").map(|id| &**id), Some("c-1"));
        assert!(properties.get("PUSH_REPLY_TIME").is_some());
        requesting_client.respond(pushed.response(response::SUCCESS)).await;
        let response = responder.response(opaque).await;
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        assert_eq!(response.header::<SendMessageResponse>().unwrap().queue_offset.0, nth as u64);
    }
    let stored = responder.pull(PullBuilder::new(REPLIES, 0, 0)).await;
    assert_eq!(stored.len(), 2);
    assert_eq!(stored[0].message.property("REPLY_TO_CLIENT"), Some("asker@1"));
    assert_eq!(stored[0].message.property("PUSH_REPLY_TIME"), None);
}

/// Go's client sends requests before its first heartbeat.
#[tokio::test]
async fn a_reply_finds_the_requester_by_the_connection_of_its_request() {
    let broker = BrokerEnv::new().start().await;
    let mut requesting_client = broker.connect().await;
    let mut responder = broker.connect().await;
    let question = |client: &str| SendBuilder::to("questions").property("REPLY_TO_CLIENT", client.to_owned());
    // A client that returns a request for a retry, or forwards it, is not the requester.
    broker.connect().await.heartbeat("member@1", &[], &[("g", "questions", "*")]).await;
    responder.send(SendBuilder { header: to_retry("g"), ..question("asker@1") }).await;
    requesting_client.send(question("asker@1")).await;
    responder.send(question("asker@1")).await;
    let opaque = responder.post(reply(request::SEND_REPLY_MESSAGE_V2, "asker@1")).await;
    let pushed = requesting_client.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
    requesting_client.respond(pushed.response(response::SUCCESS)).await;
    assert_eq!(responder.response(opaque).await.code, response::SUCCESS);

    // The requester is known while its connection is open, and a connection belongs to one client.
    requesting_client.send(question("other@1")).await;
    drop(requesting_client);
    for gone in ["other@1", "asker@1"] {
        let rejected = async |client: &mut Client| {
            let response = client.call(reply(request::SEND_REPLY_MESSAGE_V2, gone)).await;
            response.remark.is_some_and(|remark| remark.contains("is not connected to this broker"))
        };
        eventually("the reply is rejected", async || rejected(&mut responder).await).await;
    }
}

#[tokio::test]
async fn undeliverable_reply_is_rejected_with_the_reason() {
    let broker = BrokerEnv::new().start().await;
    let mut requesting_client = requester(&broker).await;
    let mut responder = broker.connect().await;
    for (to, rejects, reason) in [
        ("", false, "no property REPLY_TO_CLIENT"),
        ("stranger@1", false, "stranger@1 is not connected to this broker"),
        ("asker@1", true, "asker@1 did not accept the reply: full"),
    ] {
        let opaque = responder.post(reply(request::SEND_REPLY_MESSAGE_V2, to)).await;
        if rejects {
            let pushed = requesting_client.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
            requesting_client.respond(pushed.error(response::SYSTEM_ERROR, "full")).await;
        }
        let response = responder.response(opaque).await;
        assert_eq!(response.code, response::SYSTEM_ERROR);
        assert!(response.remark.as_ref().unwrap().contains(reason), "{:?}", response.remark);
        assert!(response.ext.get("MSG_REGION").is_some(), "Java reads the fields of every response");
    }
    let opaque = responder.post(reply(request::SEND_REPLY_MESSAGE_V2, "asker@1")).await;
    requesting_client.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
    drop(requesting_client);
    let response = responder.response(opaque).await;
    assert!(response.remark.as_ref().unwrap().contains("the connection is closed"), "{:?}", response.remark);
}

#[tokio::test]
async fn a_reply_that_is_a_half_message_is_rejected_with_a_reason() {
    let broker = BrokerEnv::new().start().await;
    let mut responder = broker.connect().await;
    let half = SendBuilder::to(REPLIES).body("answer").property("REPLY_TO_CLIENT", "asker@1").half("key").command();
    let response = responder.call(Command { code: request::SEND_REPLY_MESSAGE_V2, ..half }).await;
    assert_eq!(response.code, response::MESSAGE_ILLEGAL);
    assert!(response.remark.as_ref().unwrap().contains("send it without TRAN_MSG"), "{:?}", response.remark);
    assert_eq!(responder.max_offset("RMQ_SYS_TRANS_HALF_TOPIC", 0).await, 0, "nothing is stored");
}

#[tokio::test]
async fn replies_need_not_be_stored() {
    let broker = BrokerEnv::new().start_with(|config| config.live.store_replies = false).await;
    let mut requesting_client = requester(&broker).await;
    let mut responder = broker.connect().await;
    let opaque = responder.post(reply(request::SEND_REPLY_MESSAGE_V2, "asker@1")).await;
    let pushed = requesting_client.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
    requesting_client.respond(pushed.response(response::SUCCESS)).await;
    let response = responder.response(opaque).await;
    assert_eq!(response.header::<SendMessageResponse>().unwrap().msg_id, "0");
    assert_eq!(responder.max_offset(REPLIES, 0).await, 0);
}
