//! Tests of requests as clients in other languages write them. The official C++ client, on which the old Python, PHP
//! and Go clients are based, writes booleans as `0` and `1`, enums by index, and `null` for an empty set.

use mq_protocol::ByteString;
use mq_protocol::batch::{self, BatchItem};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language};
use mq_protocol::header::SendMessageResponse;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, Client, PullBuilder, TestBroker};

/// The fields that the C++ client 2.2 sends with a message.
const CPP_SEND: [(&str, &str); 13] = [
    ("a", "p"),
    ("b", "T"),
    ("c", "TBW102"),
    ("d", "4"),
    ("e", "0"),
    ("f", "0"),
    ("g", "1700000000000"),
    ("h", "0"),
    ("i", "UNIQ_KEY\u{1}K\u{2}"),
    ("j", "0"),
    ("k", "0"),
    ("l", ""),
    ("m", "0"),
];

/// Makes a command. `changed` replaces the usual fields with these names.
fn command(code: i32, fields: &[(&str, &str)], changed: &[(&str, &str)]) -> Command {
    let mut command = Command::request(code);
    for (name, usual) in fields {
        let value = changed.iter().find(|(changed, _)| changed == name).map_or(usual, |(_, value)| value);
        command.ext.push(*name, *value);
    }
    command
}

async fn cpp_client(broker: &TestBroker) -> Client {
    let mut client = broker.connect().await;
    client.language = Language::CPP;
    client
}

#[tokio::test]
async fn the_cpp_client_sends_messages_and_batches() {
    let broker = BrokerEnv::new().start().await;
    let mut client = cpp_client(&broker).await;
    let one = command(request::SEND_MESSAGE_V2, &CPP_SEND, &[]).with_body("one");
    assert_eq!(client.call(one).await.code, response::SUCCESS);
    let items = ["two", "three"].map(|body| BatchItem { flag: 0, body: body.into(), properties: ByteString::new() });
    let batch = batch::encode(&items).unwrap();
    for (code, is_batch) in [(request::SEND_MESSAGE_V2, "1"), (request::SEND_BATCH_MESSAGE, "1")] {
        let many = command(code, &CPP_SEND, &[("m", is_batch), ("i", "")]).with_body(batch.clone());
        assert_eq!(client.call(many).await.code, response::SUCCESS);
    }
    let stored = client.pull(PullBuilder::new("T", 0, 0)).await;
    let bodies: Vec<_> = stored.iter().map(|stored| &stored.message.body[..]).collect();
    assert_eq!(bodies, [&b"one"[..], b"two", b"three", b"two", b"three"]);
}

#[tokio::test]
async fn the_cpp_client_joins_its_groups_and_ends_its_transactions() {
    let broker = BrokerEnv::new().start().await;
    let mut client = cpp_client(&broker).await;
    let heartbeat = r#"{"clientID":"c","consumerDataSet":[{"consumeFromWhere":4,"consumeType":1,"groupName":"g","messageModel":1,"subscriptionDataSet":[{"codeSet":null,"subString":"*","subVersion":"1700000000000","tagsSet":null,"topic":"T"}]}],"producerDataSet":[{"groupName":"p"}]}"#;
    let response = client.call(Command::request(request::HEART_BEAT).with_body(heartbeat)).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    let members = command(request::GET_CONSUMER_LIST_BY_GROUP, &[("consumerGroup", "g")], &[]);
    assert_eq!(client.call(members).await.body, r#"{"consumerIdList":["c"]}"#);

    let properties = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}p\u{2}UNIQ_KEY\u{1}K\u{2}";
    let half = command(request::SEND_MESSAGE_V2, &CPP_SEND, &[("i", properties)]).with_body("paid");
    let sent: SendMessageResponse = client.call(half).await.header().unwrap();
    let (_, log_offset) = mq_protocol::message_id::parse_offset_id(&sent.msg_id).unwrap();
    let verdict: [(&str, &str); 7] = [
        ("producerGroup", "p"),
        ("tranStateTableOffset", &sent.queue_offset.to_string()),
        ("commitLogOffset", &log_offset.to_string()),
        ("commitOrRollback", &TRANSACTION_COMMIT.to_string()),
        ("fromTransactionCheck", "1"),
        ("msgId", "K"),
        ("transactionId", "K"),
    ];
    client.post(command(request::END_TRANSACTION, &verdict, &[]).oneway()).await;
    eventually("the message is stored", async || equal(client.max_offset("T", 0).await, 1)).await;
}

#[tokio::test]
async fn a_one_way_request_that_is_rejected_is_counted() {
    let broker = BrokerEnv::new().start_with(|config| config.metrics_enabled = true).await;
    let mut client = cpp_client(&broker).await;
    client.post(command(request::SEND_MESSAGE_V2, &CPP_SEND, &[("e", "99")]).oneway()).await;
    client.post(command(request::END_TRANSACTION, &[("producerGroup", "p")], &[]).oneway()).await;
    client.call(Command::request(request::GET_BROKER_CONFIG)).await;
    let metrics = broker.metrics();
    for request in ["send_message_v2", "end_transaction"] {
        let labels = format!(
            r#"request_code="{request}",response_code="invalid_parameter",is_long_polling="false",result="oneway""#
        );
        assert!(metrics.contains(&labels), "{labels}\nis not in\n{metrics}");
    }
}
