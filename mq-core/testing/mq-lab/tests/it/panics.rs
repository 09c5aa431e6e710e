//! The real `mq` exits when one of its background tasks or threads panics, but not when a request does.

use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_protocol::properties::Properties;
use mq_test_support::{BlockingFrameClient, try_eventually_blocking};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

fn start(directory: &TempDir, failpoint: &str) -> MqProcess {
    let mut mq = MqProcess::new(directory.path(), mq_lab::SHORT_TIMES).unwrap();
    mq.with_environment(&[("FAILPOINTS", &format!("{failpoint}=1*panic"))]);
    mq.start().unwrap();
    mq
}

/// Returns true if the broker acknowledged the half message.
fn send_half(mq: &MqProcess) -> bool {
    let mut properties = Properties::default();
    for (name, value) in [("TRAN_MSG", "true"), ("PGROUP", "producers"), ("UNIQ_KEY", "key")] {
        properties.set(name, value);
    }
    let header = SendMessage::new("producers".into(), "T".into());
    let header = SendMessage { queue_id: 0, properties: Some(properties.encode()), ..header };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(b"half".to_vec());
    header.encode_v2(&mut command.ext);
    BlockingFrameClient::connect(mq.broker)
        .unwrap()
        .call(command, TIMEOUT)
        .is_ok_and(|response| response.code == response::SUCCESS)
}

#[test]
fn a_panic_of_the_checkback_task_or_of_a_store_thread_ends_the_process_with_an_error() {
    for failpoint in ["check-due", "store-before-flush"] {
        let directory = TempDir::new().unwrap();
        let mut mq = start(&directory, failpoint);
        send_half(&mq);
        let waited = try_eventually_blocking(format!("{failpoint} ends the broker"), || mq.has_ended().unwrap());
        waited.unwrap_or_else(|error| panic!("{error}\n{}", mq.log()));
        assert!(mq.log().contains("panicked, so the process exits"), "{failpoint}:\n{}", mq.log());
    }
}

#[test]
fn a_panic_in_a_request_closes_only_its_connection() {
    let directory = TempDir::new().unwrap();
    let mut mq = start(&directory, "half-parsed");
    assert_eq!([send_half(&mq), send_half(&mq)], [false, true], "{}", mq.log());
    assert!(mq.stop().unwrap().success(), "{}", mq.log());
}
