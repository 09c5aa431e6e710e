//! The ledger on four MySQL servers, through the outbox of one producer group. Rust and Spring write to all shards, Spring
//! through ShardingSphere-JDBC. Go, Python and TypeScript write to one each. Relays and brokers are killed first, and then shard 0.

use anyhow::Result;
use mq_testkit::database::DatabaseKind;
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::relay::{RelayProcess, write_shards_config};
use mq_testkit::scaling::{BROKER_A, fail_over, put_topic};

use super::comparison::{DifferenceCounts, Entry, compare};
use super::database::{DatabaseLocation::OwnServer, LedgerDatabase};
use super::deployment::{FIRST_QUEUES, ServiceProcess};
use super::outbox::OutboxServices;
use super::service::{self, OUTBOX_GROUP, PARTITIONS, ServiceRole};
use super::{TOPIC, open_group, settled_differences, topic};
use mq_lab::group::QUICK_CHECKS;

/// Each running shard commits this many transactions after each fault.
const TRANSACTIONS: usize = 50;

pub(super) fn run() {
    let mut options = open_group();
    options.settings.extend(QUICK_CHECKS.lines().map(String::from));
    let mut cluster = MultiBrokerCluster::start(options).unwrap();
    put_topic(&cluster, TOPIC, FIRST_QUEUES).unwrap();
    let shards: Vec<_> =
        (0..PARTITIONS).map(|_| LedgerDatabase::for_writers(OwnServer(DatabaseKind::MySql)).unwrap()).collect();
    let statements = LedgerDatabase::for_consumers(OwnServer(DatabaseKind::Postgres)).unwrap();
    let consume = service::command(ServiceRole::Consumer, &cluster, &[statements.url()]).unwrap();
    let _consumer = ServiceProcess::start(consume, cluster.directory().join("consumer.log")).unwrap();
    let mut outbox = OutboxServices::start(&cluster, &shards, relays(&cluster, &shards).unwrap()).unwrap();

    outbox.kill_leading_relay().unwrap();
    wait_for_commits(&shards).unwrap();
    fail_over(&mut cluster, BROKER_A).unwrap();
    wait_for_commits(&shards).unwrap();
    outbox.interrupt_brokers(&mut cluster, &[BROKER_A], &shards).unwrap();
    wait_for_commits(&shards).unwrap();
    outbox.failures.expect_on(&[]).unwrap();

    shards[0].server().kill().unwrap();
    wait_for_commits(&shards[1..]).unwrap();
    let running = differences(&entries(&shards[1..]).unwrap(), &statements).unwrap();
    assert_eq!(running.missing, 0, "the dead shard holds back the others");
    shards[0].server().resume().unwrap();
    wait_for_commits(&shards).unwrap();
    outbox.stop_writing(&cluster, &[BROKER_A], &shards).unwrap();
    outbox.failures.expect_on(&[0]).unwrap();

    let entries = entries(&shards).unwrap();
    let sdk = differences(&entries, &statements).unwrap();
    let topic = compare(&entries, &topic::entry_ids(&cluster).unwrap());
    println!("shards: {} entries\nSDK consumer: {sdk:?}\ntopic: {topic:?}", entries.len());
    assert_eq!([sdk, topic], [DifferenceCounts::default(); 2]);
}

fn relays(cluster: &MultiBrokerCluster, shards: &[LedgerDatabase]) -> Result<[RelayProcess; 2]> {
    let urls: Vec<_> = shards.iter().map(LedgerDatabase::url).collect();
    let config = write_shards_config(cluster.directory(), OUTBOX_GROUP, &urls)?;
    let arguments = ["--config", &config, "--namesrv", &cluster.name_servers()];
    Ok([RelayProcess::new(cluster.directory(), &arguments)?, RelayProcess::new(cluster.directory(), &arguments)?])
}

fn wait_for_commits(shards: &[LedgerDatabase]) -> Result<()> {
    shards.iter().try_for_each(|shard| shard.wait_for_commits(TRANSACTIONS))
}

fn entries(shards: &[LedgerDatabase]) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for shard in shards {
        entries.extend(shard.entries()?);
    }
    Ok(entries)
}

fn differences(entries: &[Entry], statements: &LedgerDatabase) -> Result<DifferenceCounts> {
    let [differences] = settled_differences(|| Ok([compare(entries, &statements.effects()?)]))?;
    Ok(differences)
}
