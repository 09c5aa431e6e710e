//! The failed transactions of the outbox's writers. All their processes and threads append to one file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// The rest of an error is left out, because it may have the statement's values.
const MAX_CAUSE_CHARS: usize = 160;

pub(super) struct FailureLog(PathBuf);

impl FailureLog {
    pub(super) fn in_directory(directory: &Path) -> Self {
        Self(directory.join("failures.log"))
    }

    pub(super) fn record(&self, shard: u32, writer: &str, error: &str) {
        let cause: String = error.replace('\n', " ").chars().take(MAX_CAUSE_CHARS).collect();
        self.open().unwrap().write_all(format!("{shard} {writer}: {cause}\n").as_bytes()).unwrap();
    }

    /// Prints the number of failures by cause. Fails unless transactions have failed on exactly these shards.
    pub(super) fn expect_on(&self, expected_shards: &[u32]) -> Result<()> {
        let log = std::io::read_to_string(self.open()?)?;
        let mut counts = BTreeMap::<(u32, &str), usize>::new();
        for line in log.lines() {
            let (shard, cause) = line.split_once(' ').context("a failure has no shard")?;
            *counts.entry((shard.parse()?, cause)).or_default() += 1;
        }
        for ((shard, cause), count) in &counts {
            println!("{count} transactions failed on shard {shard} in {cause}");
        }
        let shards: BTreeSet<u32> = counts.keys().map(|(shard, _)| *shard).collect();
        ensure!(shards.iter().eq(expected_shards), "transactions failed on shards {shards:?}, not {expected_shards:?}");
        Ok(())
    }

    fn open(&self) -> Result<File> {
        Ok(File::options().read(true).append(true).create(true).open(&self.0)?)
    }
}
