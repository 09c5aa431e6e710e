//! With the tier on, a slave that was away deletes its log, but only if the archive has it.

use super::*;
use crate::harness::SendBuilder;
use crate::tier::{SMALL_FILES, TierEnv};

/// A master with an archive in a directory, whose files begin after the log of its stopped slave.
struct StalePair {
    master: TestBroker,
    of_slave: BrokerEnv,
    settings: String,
    _archive: tempfile::TempDir,
}

impl StalePair {
    /// `has_diverged`: the slave has stored a message of its own as a single broker.
    async fn start(has_diverged: bool) -> Self {
        let archive = tempfile::tempdir().unwrap();
        let settings = format!("{SMALL_FILES}tieredStoreFilePath={}\n", archive.path().display());
        let of_master = TierEnv::new();
        let of_slave = BrokerEnv::new();
        let master = master(&of_master.env, &format!("{SYNC}{settings}")).await;
        let first = slave(&of_slave, &master, &settings).await;
        let mut client = master.connect().await;
        client.send(SendBuilder::to("T").body("early")).await;
        first.stop().await.unwrap();
        eventually("the slave is gone", async || status(&master).await.ha_connection_info.is_empty()).await;
        if has_diverged {
            let alone = format!("{settings}tieredStorageLevel=DISABLE");
            let single = of_slave.start_with(|config| assert_eq!(config.apply(&alone).unwrap(), [])).await;
            single.connect().await.send(SendBuilder::to("T").body("mine")).await;
            single.stop().await.unwrap();
        }
        of_master.remove_local_files(&mut client).await;
        Self { master, of_slave, settings, _archive: archive }
    }

    async fn error_of_slave(&self) -> String {
        start_slave(&self.of_slave, &self.master, &self.settings).await.ended().await.unwrap_err().to_string()
    }
}

#[tokio::test]
async fn slave_copies_anew_at_its_next_start_when_the_archive_has_its_stale_log() {
    let pair = StalePair::start(false).await;
    let error = pair.error_of_slave().await;
    assert!(error.contains("start the slave again"), "{error}");
    let slave = slave(&pair.of_slave, &pair.master, &pair.settings).await;
    assert!(slave.broker.tier_status().local_start.0 > 0);
}

#[tokio::test]
async fn slave_keeps_a_stale_log_that_differs_from_the_archive() {
    let pair = StalePair::start(true).await;
    let error = pair.error_of_slave().await;
    assert!(error.contains("the master's files begin at"), "{error}");
    assert!(!pair.of_slave.backend.list("commitlog").unwrap().is_empty());
}
