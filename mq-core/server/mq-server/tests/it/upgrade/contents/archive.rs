//! Moves all other contents into the archive. The broker appends the waiting records again, and removes the local files.

use mq_admin::TopicSettings;
use mq_client::Message;
use mq_protocol::body::TierStatus;
use mq_test_support::{eventually_blocking, matching};

use super::definitions::create_topic;
use crate::upgrade::clients::{Clients, retry};

const TOPIC: &str = "filler";
const FILLER_BYTES: usize = 2048;
/// This message is in the archive's newest object, whose loss `mq tier verify` cannot notice.
const LAST: &str = "last";

pub(in crate::upgrade) fn write(clients: &Clients) {
    create_topic(clients, TOPIC, &TopicSettings::with_queues(1));
    let end = status(clients).committed_end;
    eventually_blocking("the contents have left the disk", || {
        clients.send(Message::new(TOPIC, "x".repeat(FILLER_BYTES)));
        matching(status(clients), |status| status.local_start >= end)
    });
    clients.send(Message::new(TOPIC, LAST));
}

/// Shows that the other checks have read the archive.
pub(in crate::upgrade) fn check(clients: &Clients) {
    assert_eq!(clients.bodies(TOPIC).last().map(String::as_str), Some(LAST));
    let status = status(clients);
    for topic in ["orders", "payments", "jobs", "%DLQ%packers"] {
        assert!(clients.read(topic)[0].log_offset < status.local_start, "{topic} begins on the disk: {status:?}");
    }
    assert!(status.is_encrypted && !status.is_conflict && status.gaps == 0 && status.damaged_reads == 0, "{status:?}");
}

fn status(clients: &Clients) -> TierStatus {
    let master = clients.master();
    retry("the archive's status is read", || clients.admin.tier_status_at(&master.address))
}
