//! A master and its slave as real processes, each of them ours or Apache's, with a name server in this process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow};
use mq_protocol::body::{self, ReplicationStatus};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::{BlockingFrameClient, try_eventually_blocking};
use mq_testkit::apache::{ApacheBroker, ApacheOptions};
use mq_testkit::cluster::{TestNameServer, create_topics};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;
use tokio::runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerKind {
    Checkback,
    Apache,
}

pub struct PairOptions<'o> {
    pub master: BrokerKind,
    pub slave: BrokerKind,
    /// Lines of both broker.conf, with the master's `brokerRole`.
    pub configuration: &'o str,
    /// Topics of four queues each.
    pub topics: &'o [&'o str],
}

/// Its calls block the thread. Dropping it kills both brokers.
pub struct MasterSlavePair {
    pub master: ReplicaProcess,
    pub slave: ReplicaProcess,
    pub namesrv: TestNameServer,
    /// Runs the name server.
    pub runtime: Runtime,
    pub directory: TempDir,
}

impl MasterSlavePair {
    /// Starts the master, calls `alone` with it, and starts the slave. Returns once that is in sync.
    pub fn start(directory: TempDir, options: &PairOptions<'_>, alone: impl FnOnce(&ReplicaProcess)) -> Result<Self> {
        let runtime = Runtime::new()?;
        let namesrv = runtime.block_on(TestNameServer::start())?;
        let start = |kind, folder, more| {
            let configuration = format!("brokerName=broker-a\n{}\n{more}", options.configuration);
            ReplicaProcess::start(kind, &directory.path().join(folder), configuration, namesrv.address)
        };
        let master = start(options.master, "master", "")?;
        runtime.block_on(create_topics(&namesrv.address.to_string(), options.topics, 4))?;
        alone(&master);
        let slave = start(options.slave, "slave", "brokerRole=SLAVE\nbrokerId=1")?;
        let pair = Self { master, slave, namesrv, runtime, directory };
        pair.caught_up()?;
        Ok(pair)
    }

    /// Waits until the slave has acknowledged the whole log, and returns its end.
    pub fn caught_up(&self) -> Result<u64> {
        self.until("the slave has caught up", || {
            let status = self.master.status().ok()?;
            let end = status.master_commit_log_max_offset;
            matches!(&status.ha_connection_info[..], [slave] if slave.slave_ack_offset == end)
                .then_some(end.cast_unsigned())
        })
    }

    /// Polls until `probe` returns a value. The error has the logs of both brokers.
    #[track_caller]
    pub fn until<T>(&self, what: &str, probe: impl FnMut() -> Option<T>) -> Result<T> {
        try_eventually_blocking(what, probe)
            .map_err(|error| anyhow!("{error}\nmaster: {}\nslave: {}", self.master.log(), self.slave.log()))
    }
}

pub enum ReplicaProcess {
    Checkback(MqProcess),
    Apache(ApacheBroker),
}

/// Evaluates an expression for either kind of process.
macro_rules! either {
    ($replica:expr, $process:ident => $expression:expr) => {
        match $replica {
            ReplicaProcess::Checkback($process) => $expression,
            ReplicaProcess::Apache($process) => $expression,
        }
    };
}

impl ReplicaProcess {
    fn start(kind: BrokerKind, directory: &Path, configuration: String, namesrv: SocketAddr) -> Result<Self> {
        std::fs::create_dir(directory)?;
        if kind == BrokerKind::Apache {
            let options = ApacheOptions {
                name_server: Some(namesrv),
                configuration,
                starts_fast: true,
                ..ApacheOptions::new(directory)
            };
            return ApacheBroker::start(options).map(Self::Apache);
        }
        let mut mq = MqProcess::new(directory, &configuration)?.registered_at(namesrv);
        mq.start()?;
        Ok(Self::Checkback(mq))
    }

    /// Starts it again on the same ports and store.
    pub fn restart(&mut self) -> Result<()> {
        match self {
            Self::Checkback(mq) => mq.start(),
            Self::Apache(apache) => apache.restart(),
        }
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        either!(self, process => process.kill())
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        either!(self, process => process.broker)
    }

    #[must_use]
    pub fn store(&self) -> PathBuf {
        either!(self, process => process.store())
    }

    fn log(&self) -> String {
        either!(self, process => process.log())
    }

    fn status(&self) -> Result<ReplicationStatus> {
        let response = BlockingFrameClient::connect(self.address())?
            .call(Command::request(request::GET_BROKER_HA_STATUS), TIMEOUT)?;
        Ok(body::from_json("status", &response.body)?)
    }
}
