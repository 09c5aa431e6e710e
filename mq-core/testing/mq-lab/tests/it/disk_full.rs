//! The real `mq` on a file system of 64 MiB: its errors when the disk is full, what still works, and how it recovers.

use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{PullMessage, PullMessageResponse, SendMessage, SendMessageResponse};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::record;
use mq_test_support::{BlockingFrameClient, eventually_blocking, matching};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
const BODY_BYTES: usize = 60_000;
const CONFIGURATION: &str = "\
mappedFileSizeCommitLog=4194304
minFreeDiskBytes=4194304
diskMaxUsedSpaceRatio=95
";

/// A small file system. Dropping it unmounts it.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(on: &Path) -> Self {
        let mounted = Program::new("mount").args(["-t", "tmpfs", "-o", "size=64m", "checkback-test"]).arg(on).status();
        assert!(
            mounted.unwrap().success(),
            "only root can mount a file system, and in a container only if that is privileged"
        );
        Self(on.into())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Program::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

struct RawClient(BlockingFrameClient);

impl RawClient {
    fn connect(mq: &MqProcess) -> Self {
        Self(BlockingFrameClient::connect(mq.broker).unwrap())
    }

    fn send(&mut self, number: usize) -> Command {
        let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), "T".into()) };
        let mut body = number.to_string().into_bytes();
        body.resize(BODY_BYTES, b' ');
        let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(body);
        header.encode_v2(&mut command.ext);
        self.0.call(command, TIMEOUT).unwrap()
    }

    /// Sends until the broker rejects a send, and returns the remark of that response.
    fn fill(&mut self, acknowledged: &mut Vec<u64>) -> String {
        for _ in 0..2_000 {
            let response = self.send(acknowledged.len());
            if response.code != response::SUCCESS {
                assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE, "{:?}", response.remark);
                return response.remark.unwrap().to_string();
            }
            acknowledged.push(response.header::<SendMessageResponse>().unwrap().queue_offset.0);
        }
        panic!("64 MiB hold no 120 MB");
    }

    fn read_all(&mut self) -> Vec<u64> {
        let mut numbers = Vec::new();
        loop {
            let from = numbers.len() as i64;
            let header = PullMessage::new(mq_protocol::topic::TOOLS_GROUP.into(), "T".into(), QueueId(0), from);
            let response = self.0.call(Command::request_with(request::PULL_MESSAGE, &header), TIMEOUT).unwrap();
            if response.code != response::SUCCESS {
                return numbers;
            }
            for stored in record::decode_all(&response.body).unwrap() {
                assert_eq!(stored.queue_offset, QueueOffset(numbers.len() as u64));
                let body = std::str::from_utf8(&stored.message.body).unwrap();
                numbers.push(body.trim_end().parse().unwrap());
            }
            assert_eq!(response.header::<PullMessageResponse>().unwrap().next_begin_offset.0, numbers.len() as u64);
        }
    }
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn broker_rejects_sends_and_loses_nothing_when_disk_is_full() {
        let directory = TempDir::new().unwrap();
        let _disk = SmallDisk::mount(directory.path());
        let ballast = directory.path().join("ballast");
        std::fs::write(&ballast, vec![7; 16 << 20]).unwrap();
        let mut mq = MqProcess::new(directory.path(), CONFIGURATION).unwrap();
        mq.start().unwrap();
        let mut client = RawClient::connect(&mq);
        let mut acknowledged = Vec::new();
        for round in 0..3 {
            let remark = client.fill(&mut acknowledged);
            let path = mq.store().join("commitlog");
            let named =
                remark.contains(&path.display().to_string()) && remark.contains(&format!("of {} bytes", 64 << 20));
            assert!(named, "path, use and limit: {remark}");
            let expected: Vec<u64> = (0..acknowledged.len() as u64).collect();
            assert_eq!(acknowledged, expected, "round {round}");
            assert_eq!(client.read_all(), expected, "round {round}: reads still work");
            match round {
                0 => {
                    // Free space without notifying the broker.
                    std::fs::remove_file(&ballast).unwrap();
                    let response = eventually_blocking("sends are accepted again", || {
                        matching(client.send(acknowledged.len()), |response| response.code == response::SUCCESS)
                    });
                    acknowledged.push(response.header::<SendMessageResponse>().unwrap().queue_offset.0);
                }
                1 => {
                    mq.kill().unwrap();
                    mq.start().unwrap();
                    client = RawClient::connect(&mq);
                    assert_eq!(client.read_all(), expected, "after SIGKILL on the full disk");
                }
                _ => {}
            }
        }
        assert!(acknowledged.len() * BODY_BYTES > 40 << 20, "{} messages", acknowledged.len());
        assert!(mq.stop().unwrap().success(), "a clean end on a full disk:\n{}", mq.log());
    }
}
