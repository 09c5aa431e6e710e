//! A quiet master ends the last file of its log, so that its messages expire.

use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, SendBuilder};
use crate::retention::{HOUR, clean, min_offset};

/// The rest of a file is long enough for a slave to skip it.
pub(crate) const QUIET: &str = "mappedFileSizeCommitLog=33554432\ncleanResourceInterval=10\n\
    serverChannelMaxIdleTimeSeconds=0\n";
pub(crate) const FILE_BYTES: u64 = 32 << 20;

fn files(env: &BrokerEnv) -> Vec<u64> {
    env.backend.list("commitlog").unwrap().iter().map(|file| file.name.parse().unwrap()).collect()
}

#[tokio::test]
async fn last_message_of_a_quiet_broker_is_deleted_within_a_day_after_its_retention() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| assert_eq!(config.apply(QUIET).unwrap(), [])).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    env.clock.advance(HOUR * 23);
    eventually("the file ends", async || equal(files(&env), [0, FILE_BYTES])).await;
    // This send follows the record that has opened the file, so that record has its time.
    client.send(SendBuilder::to("Later")).await;

    env.clock.advance(HOUR * 71);
    assert_eq!((clean(&mut client).await, min_offset(&mut client).await), (0, 0));
    env.clock.advance(HOUR);
    eventually("the file is deleted", async || {
        clean(&mut client).await;
        !files(&env).contains(&0)
    })
    .await;
}
