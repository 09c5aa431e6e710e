//! Tests of the archive in object storage, and what they share: a broker with small files on a bucket that can fail.

mod accepted_loss;
pub(crate) mod read;
mod renewal;
mod restore;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use mq_broker::tier::testing::FaultyStore;
use mq_broker::{BrokerConfig, TierConfig};
use mq_protocol::body::{TierStatus, from_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_store::ManualClock;
use mq_store::backend::{Backend, CrashBackend};
use mq_test_support::{equal, eventually, matching};

use crate::group::{call_ok, distinct_bodies};
use crate::harness::{BrokerEnv, Client, SendBuilder, TestBroker};
use crate::retention::clean;

/// A file has about four parts. It may be deleted as soon as it is archived, but only on request.
pub(crate) const SMALL_FILES: &str = "mappedFileSizeCommitLog=65536\ntieredStorePartBytes=16384\n\
    tieredStoreGroupCommitTimeout=10\ntieredStoreLocalReservedTime=0\ncleanResourceInterval=86400000\n";
/// `tieredStoreGroupCommitTimeout` of [`SMALL_FILES`].
pub(crate) const TAIL_INTERVAL: Duration = Duration::from_millis(10);

/// Settings under which a local log file is only removed when disk space runs low.
pub(crate) const SMALL_DISK: &str = "tieredStoreLocalReservedTime=600\ncleanResourceInterval=10\nminFreeDiskBytes=262144\n\
    messageIndexEnable=false\nmappedFileSizeConsumeQueue=4000\nmappedFileSizeTimerLog=65536\n";

/// Makes `bucket` the archive of a broker.
pub(crate) fn use_bucket(config: &mut BrokerConfig, bucket: &Arc<FaultyStore>) {
    config.tier = TierConfig::with_object_store(config.tier.clone(), bucket.clone());
}

/// What survives a broker's process: its disk, the clock and the bucket.
#[derive(Clone)]
pub(crate) struct TierEnv {
    pub(crate) env: BrokerEnv,
    pub(crate) bucket: Arc<FaultyStore>,
}

impl TierEnv {
    pub(crate) fn new() -> Self {
        Self { env: BrokerEnv::new(), bucket: FaultyStore::new() }
    }

    pub(crate) fn on(disk: &CrashBackend) -> Self {
        Self { env: BrokerEnv::on(Arc::new(disk.clone())), bucket: FaultyStore::new() }
    }

    /// Limits the free disk space to 1.5 MiB, and sends 3 MiB. A rejected send is retried until uploads have made room.
    pub(crate) async fn send_more_than_fits(&self, disk: &CrashBackend, client: &mut Client) {
        disk.set_capacity(disk.usage().unwrap().used_bytes + (1536 << 10));
        let send = SendBuilder::to("Fill").body(vec![7; 8 << 10]).command();
        for _ in 0..384 {
            eventually("the send is accepted", async || {
                self.env.clock.advance(TAIL_INTERVAL);
                equal(client.call(send.clone()).await.code, response::SUCCESS)
            })
            .await;
        }
    }

    pub(crate) async fn start(&self) -> TestBroker {
        self.start_with("").await
    }

    /// Starts a broker with these lines of `broker.conf` after [`SMALL_FILES`].
    pub(crate) async fn start_with(&self, settings: &str) -> TestBroker {
        let adjust = |config: &mut BrokerConfig| {
            assert_eq!(config.apply(&format!("{SMALL_FILES}{settings}")).unwrap(), []);
            use_bucket(config, &self.bucket);
        };
        self.env.start_with(adjust).await
    }

    /// Waits until the bucket has all that is committed now. It advances the clock a little, so that a tail is due.
    pub(crate) async fn wait_uploaded(&self, client: &mut Client) -> TierStatus {
        wait_uploaded(client, &self.env.clock).await
    }

    /// Fills the log until the local files with all that is committed now are gone. It advances the clock a little.
    pub(crate) async fn remove_local_files(&self, client: &mut Client) -> TierStatus {
        archive_all(client, &self.env.clock).await
    }
}

/// Sends enough to topic `Fill` for so many files of [`SMALL_FILES`].
pub(crate) async fn fill_files(client: &mut Client, files: usize) {
    for _ in 0..8 * files {
        call_ok(client, SendBuilder::to("Fill").body(vec![7; 8 << 10]).command()).await;
    }
}

pub(crate) async fn status(client: &mut Client) -> TierStatus {
    from_json("tier status", &call_ok(client, Command::request(request::GET_TIER_STATUS)).await.body).unwrap()
}

/// Waits until the master has uploaded all that is committed now.
async fn wait_uploaded(client: &mut Client, clock: &ManualClock) -> TierStatus {
    let end = status(client).await.committed_end;
    eventually("the log is uploaded", async || {
        clock.advance(TAIL_INTERVAL);
        matching(status(client).await, |status| status.uploaded_end >= end)
    })
    .await
}

/// Waits until the master has removed its local files with all that is committed now.
pub(crate) async fn archive_all(client: &mut Client, clock: &ManualClock) -> TierStatus {
    let end = status(client).await.committed_end;
    fill_files(client, 2).await;
    eventually("the local files are gone", async || {
        clock.advance(TAIL_INTERVAL);
        clean(client).await;
        matching(status(client).await, |status| status.local_start >= end)
    })
    .await
}

/// Asserts that a retention of 90 days applies: the archive loses a message of 100 days, and keeps one of 40 days.
pub(crate) async fn assert_archive_keeps_90_days(client: &mut Client, clock: &ManualClock) {
    const DAY: Duration = Duration::from_hours(24);
    call_ok(client, SendBuilder::to("T").body("100 days").command()).await;
    let expired_end = status(client).await.committed_end;
    clock.advance(60 * DAY);
    call_ok(client, SendBuilder::to("T").body("40 days").command()).await;
    // Nothing expires while it is local, so one round of expiry decides about both.
    clock.advance(40 * DAY);
    archive_all(client, clock).await;
    eventually("objects expire", async || matching(status(client).await, |now| now.start >= expired_end)).await;
    assert_eq!(distinct_bodies(client, "T").await, ["40 days"]);
}
