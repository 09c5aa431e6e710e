//! Real brokers that archive their log on a real S3 server. This file has the load that the tests share.

mod clients;
mod faults;
mod hosted;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;

use mq_lab::group::succeeded;
use mq_lab::tier::{RESPONSE_TIMEOUT, status, wait_for_status};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_protocol::ids::LogOffset;
use mq_test_support::{BlockingFrameClient, eventually_blocking, matching};
use mq_testkit::S3Server;

const TOPIC: &str = "history";
/// Its messages close the segments that have those of [`TOPIC`].
const FILLER_TOPIC: &str = "filler";
/// That of `SMALL_FILES`.
const SEGMENT_BYTES: usize = 1 << 20;
/// Small parts, and local files that go as soon as they are archived.
const QUICK_ARCHIVE: &str = "\
tieredStorePartBytes=65536
tieredStoreGroupCommitTimeout=500
tieredStoreLocalReservedTime=0
cleanResourceInterval=100
";

fn start_s3() -> S3Server {
    S3Server::start_in(tempfile::tempdir().unwrap()).unwrap()
}

/// Returns the body of a numbered message. Its padding is the same in each call, and differs between messages.
fn body(number: u32) -> String {
    let word = |index: u64| (u64::from(number) << 8 | index).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    format!("{number} {}", (0..48).map(|index| format!("{:016x}", word(index))).collect::<String>())
}

/// Returns the number of a body, which must be unchanged.
fn number_of(text: &str) -> u32 {
    let number = text.split_once(' ').unwrap().0.parse().unwrap();
    assert_eq!(text, body(number));
    number
}

fn send(client: &mut BlockingFrameClient, topic: &str, queue: u32, body: String) {
    let header = SendMessage { queue_id: queue as i32, ..SendMessage::new("tier-producers".into(), topic.into()) };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(body);
    header.encode_v2(&mut command.ext);
    succeeded(client.call(command, RESPONSE_TIMEOUT).unwrap()).unwrap();
}

/// Sends the messages to the first `queues` queues of [`TOPIC`] in turn. All are acknowledged when it returns.
fn send_numbered(broker: SocketAddr, numbers: Range<u32>, queues: u32) {
    let mut client = BlockingFrameClient::connect(broker).unwrap();
    numbers.for_each(|number| send(&mut client, TOPIC, number % queues, body(number)));
}

/// Moves the end of the log two segments on, and returns the former end.
fn close_segments(master: SocketAddr) -> LogOffset {
    let end = status(master).unwrap().committed_end;
    let mut client = BlockingFrameClient::connect(master).unwrap();
    (0..32).for_each(|_| send(&mut client, FILLER_TOPIC, 0, "x".repeat(SEGMENT_BYTES / 16)));
    end
}

/// Waits until the broker has deleted every file that has a byte of the log below `end`.
fn wait_until_only_archived(broker: SocketAddr, store: &Path, end: LogOffset) {
    wait_for_status(broker, "the local log begins after the topic", |status| status.local_start >= end).unwrap();
    eventually_blocking("the files of the topic are gone", || {
        let names = store.join("commitlog").read_dir().unwrap().map(|entry| entry.unwrap().file_name());
        let starts: Vec<u64> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
        matching(starts, |starts| starts.iter().min().is_some_and(|first| *first >= end.0))
    });
}
