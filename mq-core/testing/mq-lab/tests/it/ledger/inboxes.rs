//! The ledger's consumers in Java, Go and Python. They are the drivers of the libraries' tests, and write each entry's id.

use anyhow::{Result, ensure};
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::service::{GO_PGX, PYTHON_SQLALCHEMY, SPRING_JDBC, ServiceOptions, ServiceProcess};

use super::TOPIC;
use super::database::LedgerDatabase;
use super::deployment::retry;
use super::service::OUTBOX_GROUP;

pub(super) struct DriverConsumer {
    language: &'static str,
    database: LedgerDatabase,
    _service: ServiceProcess,
}

impl DriverConsumer {
    /// Starts one for each language. Each has its own group, and its own database beside the ledger's on PostgreSQL.
    pub(super) fn start_all(cluster: &MultiBrokerCluster, ledger: &LedgerDatabase) -> Result<Vec<Self>> {
        let mut consumers = Vec::new();
        for variant in [SPRING_JDBC, GO_PGX, PYTHON_SQLALCHEMY] {
            let database = ledger.create_for_driver(variant.language)?;
            let options = ServiceOptions {
                database: database.tcp_url(),
                group: OUTBOX_GROUP,
                brokers: &cluster.brokers(),
                environment: &[],
            };
            let command = variant.driver(&options, TOPIC);
            let service = mq_bench::block_on(async {
                let mut service = ServiceProcess::start(command).await;
                let response = service.run("consume batch=32 timeout=30", variant.language).await;
                ensure!(response == "done", "{variant:?} does not consume: {response}");
                Ok(service)
            })?;
            consumers.push(Self { language: variant.language, database, _service: service });
        }
        Ok(consumers)
    }

    /// Waits until each entry has exactly one effect.
    pub(super) fn wait_for_effects(&self, ledger: &LedgerDatabase) -> Result<()> {
        let mut expected: Vec<_> = ledger.entries()?.iter().map(|entry| entry.id).collect();
        expected.sort_unstable();
        retry(&format!("the consumer in {} has each entry once", self.language), || {
            let effects = self.database.driver_effects()?;
            ensure!(effects == expected, "it has {} effects for {} entries", effects.len(), expected.len());
            Ok(())
        })
    }
}
