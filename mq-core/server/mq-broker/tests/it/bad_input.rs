//! Tests with invalid input. The client gets the error, its connection closes after an invalid frame, and others are
//! not affected.

use std::time::{Duration, Instant};

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{BrokerEnv, ENDLESS_HOLD, PullBuilder, SendBuilder};

#[tokio::test]
async fn invalid_frame_closes_only_its_own_connection() {
    let broker = BrokerEnv::new().start().await;
    let mut good = broker.connect().await;
    good.send(SendBuilder::to("T")).await;
    let huge = (17u32 << 20).to_be_bytes();
    let cases: [(&str, &[u8]); 6] = [
        ("over 16 MiB", &huge),
        ("negative length", &[0xff; 4]),
        ("header longer than the frame", &[0, 0, 0, 8, 0, 0, 0, 99, 0, 0, 0, 0]),
        ("unknown header format", &[0, 0, 0, 4, 9, 0, 0, 0]),
        ("no JSON", &[0, 0, 0, 8, 0, 0, 0, 4, b'{', b'x', b'}', b' ']),
        ("HTTP", b"DELETE / HTTP/1.1\r\nHost: x\r\n\r\n"),
    ];
    for (name, bytes) in cases {
        let mut bad = broker.connect().await;
        bad.write(bytes).await;
        assert!(bad.read().await.is_none(), "{name}");
        assert_eq!(good.call(Command::request(9999)).await.code, response::REQUEST_CODE_NOT_SUPPORTED, "{name}");
    }
    // An incomplete frame does not affect others either.
    let mut cut = broker.connect().await;
    let (_, frame) = cut.frame(SendBuilder::to("T").command());
    cut.write(&frame[..frame.len() - 1]).await;
    drop(cut);
    assert_eq!(good.send(SendBuilder::to("T")).await.queue_offset.0, 1);
}

#[tokio::test]
async fn requests_before_an_invalid_frame_get_responses() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    let (_, mut bytes) = client.frame(SendBuilder { oneway: true, ..SendBuilder::to("T").body("before") }.command());
    let (opaque, frame) = client.frame(Command::request(9999));
    bytes.extend_from_slice(&frame);
    bytes.extend_from_slice(&[0xff; 8]);
    client.write(&bytes).await;
    assert_eq!(client.response(opaque).await.code, response::REQUEST_CODE_NOT_SUPPORTED);
    assert!(client.read().await.is_none());
    let mut other = broker.connect().await;
    let stored = other.pull(PullBuilder::new("T", 0, 1).waiting(ENDLESS_HOLD)).await;
    assert_eq!(stored[0].message.body, "before");
}

#[tokio::test]
async fn request_is_rejected_when_a_field_is_missing() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for (code, field) in [
        (request::SEND_MESSAGE, "topic"),
        (request::SEND_MESSAGE_V2, "lacks b"),
        (request::PULL_MESSAGE, "consumerGroup"),
        (request::END_TRANSACTION, "producerGroup"),
        (request::CONSUMER_SEND_MSG_BACK, "offset"),
        (request::VIEW_MESSAGE_BY_ID, "offset"),
        (request::GET_MAX_OFFSET, "topic"),
        (request::GET_MIN_OFFSET, "topic"),
        (request::SEARCH_OFFSET_BY_TIMESTAMP, "topic"),
        (request::GET_EARLIEST_MSG_STORETIME, "topic"),
    ] {
        let response = client.call(Command::request(code)).await;
        let remark = response.remark.as_deref().unwrap_or_default();
        assert_eq!(response.code, response::INVALID_PARAMETER, "{code}: {remark}");
        assert!(remark.contains(field), "{code}: {remark}");
    }
}

#[tokio::test]
async fn unsolicited_responses_are_ignored() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    let stray = Command::request(request::HEART_BEAT).response(response::SUCCESS);
    client.post(stray).await;
    assert_eq!(client.send(SendBuilder::to("T")).await.queue_offset.0, 0);
}

#[tokio::test]
async fn a_frame_that_arrives_byte_by_byte_is_cut_off() {
    let broker = BrokerEnv::new().start_with(|config| config.live.max_idle = Duration::from_secs(1)).await;
    let begun = Instant::now();
    let mut slow = TcpStream::connect(broker.address).await.expect("accepted");
    let mut good = broker.connect().await;
    let (_, frame) = good.frame(SendBuilder::to("T").body(vec![b'x'; 100_000]).command());
    let dripping = async {
        for byte in frame {
            slow.write_all(&[byte]).await?;
            // The broker sends a response, or closes the connection.
            if let Ok(read) = timeout(Duration::from_millis(20), slow.read_u8()).await {
                return read.map(drop);
            }
        }
        Ok(())
    };
    let cut = timeout(Duration::from_secs(120), dripping).await.expect("it is cut off");
    assert!(cut.is_err() && begun.elapsed() >= Duration::from_secs(1), "{cut:?} after {:?}", begun.elapsed());
}
