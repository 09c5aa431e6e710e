//! The producer group that publishes through the outbox: a writer in each of the five languages, and two relay programs.
//! The Rust writer has a third relay in its process. An unsharded database counts as shard 0.

use std::io::Write;
use std::net::TcpStream;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_protocol::body::TxnListQuery;
use mq_test_support::TIMEOUT;
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::{
    GO_GORM, PYTHON_SQLALCHEMY, SPRING_JDBC, SPRING_JDBC_SHARDINGSPHERE, TYPESCRIPT_KYSELY, Variant,
};

use super::database::{LedgerDatabase, wait_for_writer};
use super::deployment::{ServiceProcess, retry, wait_for_growth};
use super::drivers::DriverWriter;
use super::failures::FailureLog;
use super::service::{self, OUTBOX_GROUP, PARTITIONS, PublishMode, ServiceRole};
use super::topic;

const BROKER_OUTAGE: Duration = Duration::from_secs(60);
/// Each driver, and the shards that it writes to.
const UNSHARDED_DRIVERS: [(Variant, Range<u32>); 4] =
    [(SPRING_JDBC, 0..1), (GO_GORM, 0..1), (PYTHON_SQLALCHEMY, 0..1), (TYPESCRIPT_KYSELY, 0..1)];
const SHARDED_DRIVERS: [(Variant, Range<u32>); 4] = [
    (SPRING_JDBC_SHARDINGSPHERE, 0..PARTITIONS),
    (GO_GORM, 0..1),
    (PYTHON_SQLALCHEMY, 1..2),
    (TYPESCRIPT_KYSELY, 1..2),
];

/// Dropping it kills all its processes.
pub(super) struct OutboxServices {
    rust_writer: ServiceProcess,
    drivers: Vec<DriverWriter>,
    relays: [RelayProcess; 2],
    pub(super) failures: FailureLog,
}

impl OutboxServices {
    /// The Rust writer starts first, so it creates the tables, and its relay gets the lease.
    pub(super) fn start(
        cluster: &MultiBrokerCluster,
        shards: &[LedgerDatabase],
        relays: [RelayProcess; 2],
    ) -> Result<Self> {
        let urls: Vec<_> = shards.iter().map(LedgerDatabase::url).collect();
        let command = service::command(ServiceRole::Writer(PublishMode::Outbox), cluster, &urls)?;
        let rust_writer = ServiceProcess::start(command, cluster.directory().join("outbox-writer.log"))?;
        let failures = FailureLog::in_directory(cluster.directory());
        let mut services = Self { rust_writer, drivers: Vec::new(), relays, failures };
        for relay in &mut services.relays {
            relay.start()?;
        }
        for (variant, its_shards) in if shards.len() > 1 { SHARDED_DRIVERS } else { UNSHARDED_DRIVERS } {
            services.drivers.push(DriverWriter::start(variant, its_shards, cluster, shards)?);
        }
        services.wait_for_writers(shards)?;
        Ok(services)
    }

    /// Waits until each language has committed once more.
    pub(super) fn wait_for_writers(&self, shards: &[LedgerDatabase]) -> Result<()> {
        for driver in &self.drivers {
            wait_for_writer(shards, driver.variant.language)?;
        }
        wait_for_writer(shards, PublishMode::Outbox.writer_name())
    }

    /// Kills and restarts the oldest driver. It first has to show that it has recovered from all faults so far.
    pub(super) fn kill_driver(&mut self, cluster: &MultiBrokerCluster, shards: &[LedgerDatabase]) -> Result<()> {
        wait_for_writer(shards, self.drivers[0].variant.language)?;
        let mut driver = self.drivers.remove(0);
        driver.kill()?;
        self.drivers.push(DriverWriter::start(driver.variant, driver.shards.clone(), cluster, shards)?);
        Ok(())
    }

    /// Kills the relay program that leads, and restarts it once the other one publishes. The Rust writer is killed first and
    /// restarted last, because its relay might have or get the lease.
    pub(super) fn kill_leading_relay(&mut self) -> Result<()> {
        self.rust_writer.kill()?;
        let leader = self.wait_for_leader()?;
        self.relays[leader].kill()?;
        wait_for_growth("the other relay takes over", || relayed_rows(&self.relays[1 - leader]))?;
        self.relays[leader].start()?;
        self.rust_writer.restart()
    }

    fn wait_for_leader(&self) -> Result<usize> {
        let read = || self.relays.iter().map(relayed_rows).collect::<Result<Vec<_>>>();
        let before = read()?;
        retry("a relay program leads", || {
            read()?.iter().zip(&before).position(|(now, before)| now > before).context("neither publishes")
        })
    }

    /// Kills every replica of these brokers for a minute, in which all writers must commit. Then kills the relay that
    /// publishes the backlog.
    pub(super) fn interrupt_brokers(
        &mut self,
        cluster: &mut MultiBrokerCluster,
        brokers: &[&str],
        shards: &[LedgerDatabase],
    ) -> Result<()> {
        for name in brokers {
            cluster.kill_broker(name)?;
        }
        std::thread::sleep(BROKER_OUTAGE);
        self.wait_for_writers(shards)?;
        // This process has never seen a broker.
        self.rust_writer.kill()?;
        self.rust_writer.restart()?;
        wait_for_writer(shards, PublishMode::Outbox.writer_name())?;
        for name in brokers {
            cluster.start_broker(name)?;
        }
        for name in brokers {
            cluster.wait_in_sync(name)?;
        }
        self.kill_leading_relay()
    }

    /// Kills the writers, and waits until the relay programs have emptied the outbox. A killed relay may have left open half
    /// messages, which wait for their checkbacks, so this only requires that none is parked.
    pub(super) fn stop_writing(
        &mut self,
        cluster: &MultiBrokerCluster,
        brokers: &[&str],
        shards: &[LedgerDatabase],
    ) -> Result<()> {
        self.wait_for_writers(shards)?;
        for driver in &mut self.drivers {
            driver.kill()?;
        }
        self.rust_writer.kill()?;
        for shard in shards {
            retry("the outbox is empty", || {
                let rows = shard.outbox_rows()?;
                ensure!(rows == 0, "{} has {rows} rows", shard.url());
                Ok(())
            })?;
        }
        topic::wait_for_no_half_message(cluster, brokers, &TxnListQuery { parked: true, ..TxnListQuery::default() })
    }
}

/// Prepares a relay program for one database.
pub(super) fn relay(cluster: &MultiBrokerCluster, database_url: &str) -> Result<RelayProcess> {
    let arguments = ["--group", OUTBOX_GROUP, "--database", database_url, "--namesrv", &cluster.name_servers()];
    Ok(RelayProcess::new(cluster.directory(), &arguments)?.with_environment(&cluster.user_environment()))
}

/// Returns the number of rows that the relay has published since its start.
fn relayed_rows(relay: &RelayProcess) -> Result<u64> {
    let mut stream = TcpStream::connect(relay.listen)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let metrics = std::io::read_to_string(stream)?;
    let series = metrics.lines().find_map(|line| line.strip_prefix("outbox_relayed_total")?.rsplit_once(' '));
    Ok(series.map_or("0", |(_, value)| value).parse()?)
}
