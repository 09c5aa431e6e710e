//! A name that no group or topic can have gets into none of a broker's statistics and tables.

use mq_protocol::body::{self, QueryAssignmentRequestBody};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{ConsumerConnectionList, ConsumerSendMsgBack, PullMessage, SendMessage, ViewBrokerStats};
use mq_protocol::ids::QueueId;
use mq_protocol::record;

use crate::metrics::{get, start_with_metrics};
use crate::process::MqProcess;
use crate::wire::WireClient;

fn pull(group: &str) -> Command {
    Command::request_with(request::PULL_MESSAGE, &PullMessage::new(group.into(), "orders".into(), QueueId(0), 0))
}

#[test]
fn pull_with_an_invalid_group_is_rejected_and_becomes_no_label() {
    let directory = tempfile::tempdir().unwrap();
    let (mq, metrics) = start_with_metrics(directory.path());
    let mut client = WireClient::connect(mq.broker());
    client.send("orders", "paid");
    assert_eq!(client.call(pull("newcomers")).code, response::SUCCESS);
    for group in ["g".repeat(60_000), "two words".to_owned()] {
        assert_eq!(client.call(pull(&group)).code, response::INVALID_PARAMETER);
        let page = get(metrics, "/metrics");
        assert!(page.contains("newcomers") && !page.contains(&group));
    }
    assert!(mq.stop().success());
}

#[test]
fn heartbeat_registers_no_invalid_topic() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let mut client = WireClient::connect(mq.broker());
    for (group, topic, is_kept) in [("packers", "future".to_owned(), true), ("drivers", "t".repeat(60_000), false)] {
        client.subscribe(group, &topic);
        let header = ConsumerConnectionList { consumer_group: group.into() };
        let members = client.call(Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header));
        assert_eq!(members.code, response::SUCCESS, "{group}");
        assert_eq!(String::from_utf8_lossy(&members.body).contains(&topic), is_kept, "{group}");
    }
    assert!(mq.stop().success());
}

#[test]
fn assignment_of_an_invalid_topic_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let query = QueryAssignmentRequestBody {
        client_id: "test".into(),
        consumer_group: "packers".into(),
        topic: "t".repeat(60_000),
        ..QueryAssignmentRequestBody::default()
    };
    let command = Command::request(request::QUERY_ASSIGNMENT).with_body(body::to_json(&query));
    assert_eq!(WireClient::connect(mq.broker()).call(command).code, response::INVALID_PARAMETER);
    assert!(mq.stop().success());
}

#[test]
fn retry_counts_for_its_stored_topic_when_its_property_names_an_invalid_one() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    let mut client = WireClient::connect(mq.broker());
    let invalid = "t".repeat(1000);
    let properties = Some(format!("RETRY_TOPIC\u{1}{invalid}\u{2}").into());
    let header = SendMessage { queue_id: 0, properties, ..SendMessage::new("producers".into(), "orders".into()) };
    let mut send = Command::request(request::SEND_MESSAGE_V2).with_body("paid".as_bytes());
    header.encode_v2(&mut send.ext);
    assert_eq!(client.call(send).code, response::SUCCESS);
    client.subscribe("packers", "orders");
    let pulled = record::decode_all(&client.call(pull("packers")).body).unwrap();
    let header = ConsumerSendMsgBack {
        offset: pulled[0].log_offset,
        group: "packers".into(),
        delay_level: 0,
        origin_msg_id: None,
        origin_topic: None,
        unit_mode: None,
        max_reconsume_times: None,
        bname: None,
        error: None,
    };
    assert_eq!(client.call(Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header)).code, response::SUCCESS);
    for (topic, is_counted) in [("orders", true), (invalid.as_str(), false)] {
        let header =
            ViewBrokerStats { stats_name: "SNDBCK_PUT_NUMS".into(), stats_key: format!("{topic}@packers").into() };
        let stats = client.call(Command::request_with(request::VIEW_BROKER_STATS_DATA, &header));
        assert_eq!(stats.code == response::SUCCESS, is_counted, "{topic}");
    }
    assert!(mq.stop().success());
}
