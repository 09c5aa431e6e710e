//! The ledger's consumers in Java, Go, Python and TypeScript. They are the drivers of the libraries' tests, and write
//! each entry's id.

use anyhow::{Result, ensure};
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::service::{
    GO_PGX, PYTHON_SQLALCHEMY, SPRING_JDBC, ServiceOptions, ServiceProcess, TYPESCRIPT_PG, Variant,
};

use super::comparison::{DifferenceCounts, compare};
use super::database::LedgerDatabase;
use super::deployment::{put_group, wait_for_growth};
use super::service::OUTBOX_GROUP;
use super::{TOPIC, settled_differences};

pub(super) struct DriverConsumer {
    variant: Variant,
    database: LedgerDatabase,
    service: ServiceProcess,
}

impl DriverConsumer {
    /// Starts one for each language. Each has its own group, and its own database beside the ledger's on PostgreSQL.
    pub(super) fn start_all(cluster: &MultiBrokerCluster, ledger: &LedgerDatabase) -> Result<Vec<Self>> {
        let start = |variant: Variant| {
            put_group(cluster, variant.language)?;
            let database = ledger.create_for_driver(variant.language)?;
            Ok(Self { variant, service: consume(variant, cluster, &database)?, database })
        };
        [SPRING_JDBC, GO_PGX, PYTHON_SQLALCHEMY, TYPESCRIPT_PG].into_iter().map(start).collect()
    }

    /// Kills it while it consumes, and starts it again.
    pub(super) fn kill(&mut self, cluster: &MultiBrokerCluster) -> Result<()> {
        wait_for_growth(&format!("{:?} consumes", self.variant), || self.database.last_seq("effects"))?;
        self.service.kill();
        self.service = consume(self.variant, cluster, &self.database)?;
        Ok(())
    }

    /// Waits until each entry has exactly one effect, and fails unless those of each account are in order.
    pub(super) fn wait_for_effects(&self, ledger: &LedgerDatabase) -> Result<()> {
        let entries = ledger.entries()?;
        let [differences] = settled_differences(|| Ok([compare(&entries, &self.database.driver_effects()?)]))?;
        ensure!(differences == DifferenceCounts::default(), "{:?} has {differences:?}", self.variant);
        Ok(())
    }
}

fn consume(variant: Variant, cluster: &MultiBrokerCluster, database: &LedgerDatabase) -> Result<ServiceProcess> {
    let options = ServiceOptions {
        database: database.tcp_url(),
        group: OUTBOX_GROUP,
        brokers: &cluster.brokers(),
        environment: &[],
    };
    let command = variant.driver(&options, TOPIC);
    mq_bench::block_on(async {
        let mut service = ServiceProcess::start(command).await;
        let response = service.run("consume batch=32 timeout=30 invisible=default", variant.language).await;
        ensure!(response == "done", "{variant:?} does not consume: {response}");
        Ok(service)
    })
}
