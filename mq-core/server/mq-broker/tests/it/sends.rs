//! Tests of sends: responses, stored bytes, rejections.

use bytes::Bytes;
use mq_protocol::batch::{self, BatchItem};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::frame::HeaderFormat;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::MAX_PROPERTIES_BYTES;
use mq_protocol::record;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_PREPARED, TRANSACTION_ROLLBACK};

use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder};

#[tokio::test]
async fn send_returns_its_position_and_is_stored_with_broker_fields() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for (format, code, offset) in [
        (HeaderFormat::Json, request::SEND_MESSAGE, 0),
        (HeaderFormat::Binary, request::SEND_MESSAGE_V2, 1),
        (HeaderFormat::Json, request::SEND_MESSAGE_V2, 2),
    ] {
        client.format = format;
        let sent = client
            .send(SendBuilder { code, ..SendBuilder::to("T").property("UNIQ_KEY", "K").property("TAGS", "a") })
            .await;
        assert_eq!((sent.queue_id.0, sent.queue_offset.0), (0, offset));
        assert_eq!((sent.transaction_id.as_deref(), sent.region.as_deref()), (Some("K"), Some("DefaultRegion")));
        assert_eq!(sent.trace_on, Some(true));
        let (host, _) = parse_offset_id(&sent.msg_id).unwrap();
        assert_eq!(host, broker.address);
    }
    let stored = client.pull(PullBuilder::new("T", 0, 0)).await;
    assert_eq!(stored.len(), 3);
    let message = &stored[0].message;
    for (name, value) in [
        ("TAGS", "a"),
        ("UNIQ_KEY", "K"),
        ("MSG_REGION", "DefaultRegion"),
        ("TRACE_ON", "true"),
        ("CLUSTER", "DefaultCluster"),
    ] {
        assert_eq!(message.property(name), Some(value), "{name}");
    }
    assert_eq!((&message.body[..], message.store_host), (&b"hello"[..], broker.address));
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn message_without_a_key_gets_one_in_the_response() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let sent = client.send(SendBuilder::to("T")).await;
    let stored = client.pull(PullBuilder::new("T", 0, 0)).await;
    assert_eq!(stored[0].message.property("UNIQ_KEY"), sent.transaction_id.as_deref());
    assert_eq!(sent.transaction_id.unwrap().len(), 32);
}

#[tokio::test]
async fn flag_that_would_hide_the_message_is_ignored() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for bits in [TRANSACTION_PREPARED, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK] {
        let mut send = SendBuilder::to("T");
        send.header.sys_flag = bits;
        client.send(send).await;
    }
    assert_eq!(client.pull(PullBuilder::new("T", 0, 0)).await.len(), 3);
}

#[tokio::test]
async fn a_batch_is_one_request_and_many_messages() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let items: Vec<_> = (0..5u8)
        .map(|n| BatchItem { flag: i32::from(n), body: vec![n; 3].into(), properties: "TAGS\u{1}b\u{2}".into() })
        .collect();
    let send =
        SendBuilder { code: request::SEND_BATCH_MESSAGE, ..SendBuilder::to("T") }.body(batch::encode(&items).unwrap());
    let sent = client.send(send).await;
    assert_eq!((sent.queue_offset.0, sent.msg_id.split(',').count()), (0, 5));
    let stored = client.pull(PullBuilder::new("T", 0, 0)).await;
    for (n, (stored, id)) in stored.iter().zip(sent.msg_id.split(',')).enumerate() {
        assert_eq!(stored.message.body, vec![n as u8; 3]);
        assert_eq!((stored.queue_offset.0, stored.message.flag), (n as u64, n as i32));
        assert_eq!(parse_offset_id(id).unwrap().1, stored.log_offset);
    }
}

#[tokio::test]
async fn invalid_sends_are_rejected_with_code_and_limit() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("known")).await;
    let long = "x".repeat(MAX_PROPERTIES_BYTES + 1);
    let queue = |queue| {
        let mut send = SendBuilder::to("known");
        send.header.queue_id = queue;
        send
    };
    let no_seed = {
        let mut send = SendBuilder::to("unknown");
        send.header.default_topic = Some("nosuch".into());
        send
    };
    let batch = |topic: &str, body: Bytes| {
        SendBuilder { code: request::SEND_BATCH_MESSAGE, ..SendBuilder::to(topic) }.body(body)
    };
    let delayed = BatchItem { flag: 0, body: Bytes::new(), properties: "DELAY\u{1}1\u{2}".into() };
    let cases: Vec<(&str, SendBuilder, i32, &str)> = vec![
        ("bad topic", SendBuilder::to("a b"), response::INVALID_PARAMETER, "letters, digits"),
        ("system topic", SendBuilder::to("SCHEDULE_TOPIC_XXXX"), response::NO_PERMISSION, "belongs to the system"),
        ("half topic", SendBuilder::to("RMQ_SYS_TRANS_HALF_TOPIC"), response::NO_PERMISSION, "belongs to the system"),
        (
            "pops' records",
            SendBuilder::to("rmq_sys_REVIVE_LOG_DefaultCluster"),
            response::NO_PERMISSION,
            "belongs to the system",
        ),
        ("no seed", no_seed, response::TOPIC_NOT_EXIST, "unknown"),
        ("queue", queue(4), response::INVALID_PARAMETER, "4 queues"),
        ("body", SendBuilder::to("known").body(vec![0; (4 << 20) + 1]), response::MESSAGE_ILLEGAL, "4194304"),
        ("properties", SendBuilder::to("known").property("p", long), response::MESSAGE_ILLEGAL, "32767"),
        ("timer", SendBuilder::to("known").property("TIMER_DELAY_MS", "x"), response::MESSAGE_ILLEGAL, "not a number"),
        ("retry of nobody", SendBuilder::to("%RETRY%nobody"), response::SUBSCRIPTION_GROUP_NOT_EXIST, "nobody"),
        ("torn batch", batch("known", Bytes::from_static(b"torn")), response::MESSAGE_ILLEGAL, "truncated"),
        ("empty batch", batch("known", Bytes::new()), response::MESSAGE_ILLEGAL, "empty"),
        ("delayed batch", batch("known", batch::encode(&[delayed]).unwrap()), response::MESSAGE_ILLEGAL, "one by one"),
        (
            "half without key",
            SendBuilder::to("known").property("TRAN_MSG", "true"),
            response::MESSAGE_ILLEGAL,
            "PGROUP",
        ),
        ("delayed half", SendBuilder::to("known").half("K").property("DELAY", "2"), response::MESSAGE_ILLEGAL, "DELAY"),
    ];
    for (name, send, code, words) in cases {
        let response = client.call(send.command()).await;
        let remark = response.remark.as_deref().unwrap_or_default();
        assert_eq!(response.code, code, "{name}: {remark}");
        assert!(remark.contains(words), "{name}: {remark}");
        assert_eq!(response.ext.get("MSG_REGION").map(|region| &**region), Some("DefaultRegion"), "{name}");
    }
    assert_eq!(client.max_offset("known", 0).await, 1, "nothing of it was stored");
}

#[tokio::test]
async fn pipelined_sends_succeed_when_one_of_them_is_invalid() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let mut bytes = Vec::new();
    let mut opaques = Vec::new();
    for n in 0..200u32 {
        let topic = if n % 10 == 9 { "a b" } else { "T" };
        let (opaque, frame) = client.frame(SendBuilder::to(topic).body(n.to_string()).command());
        bytes.extend_from_slice(&frame);
        opaques.push((n, opaque));
    }
    client.write(&bytes).await;
    let mut offsets = Vec::new();
    for (n, opaque) in opaques {
        let response = client.response(opaque).await;
        if n % 10 == 9 {
            assert_eq!(response.code, response::INVALID_PARAMETER);
        } else {
            offsets.push(response.header::<SendMessageResponse>().unwrap().queue_offset.0);
        }
    }
    assert_eq!(offsets, (0..180).collect::<Vec<_>>());
}

#[tokio::test]
async fn oneway_send_is_stored_without_a_response() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.post(SendBuilder { oneway: true, ..SendBuilder::to("T") }.command()).await;
    client.post(SendBuilder { oneway: true, ..SendBuilder::to("a b") }.command()).await;
    let sent = client.send(SendBuilder::to("T")).await;
    assert_eq!(sent.queue_offset.0, 1);
    let first = client.call(Command::request(7777)).await;
    assert_eq!(first.code, response::REQUEST_CODE_NOT_SUPPORTED, "no response came in between");
}

#[tokio::test]
async fn a_queue_below_zero_lets_the_broker_pick() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let mut send = SendBuilder::to("T");
    send.header.queue_id = -1;
    for _ in 0..20 {
        assert!(client.send(send.clone()).await.queue_id.0 < 4);
    }
}

#[tokio::test]
async fn messages_survive_a_restart_and_their_ids_still_name_them() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let sent = broker.connect().await.send(SendBuilder::to("T").body("kept")).await;
    broker.stop().await.unwrap();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let view = view(&mut client, &sent).await;
    assert_eq!((view.code, &record::decode_all(&view.body).unwrap()[0].message.body[..]), (0, &b"kept"[..]));
    assert_eq!(client.send(SendBuilder::to("T")).await.queue_offset.0, 1);
}

async fn view(client: &mut Client, sent: &SendMessageResponse) -> Command {
    let (_, offset) = parse_offset_id(&sent.msg_id).unwrap();
    let header = mq_protocol::header::ViewMessage { offset, topic: None };
    client.call(Command::request_with(request::VIEW_MESSAGE_BY_ID, &header)).await
}
