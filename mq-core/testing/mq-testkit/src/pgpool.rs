//! A real Pgpool-II on a Unix socket, which sends every read that it may to a standby. It is stopped when dropped.

use std::process::Command;

use anyhow::Result;
use mq_test_support::try_eventually_blocking;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::child::LoggedChild;
use crate::database::DatabaseServer;
use crate::process::START_TIMEOUT;
use crate::programs::debian_command;

/// Each connection takes a process. The pools of the tests have up to 32 connections.
const MAX_CONNECTIONS: u32 = 64;

pub struct Pgpool {
    process: LoggedChild,
    directory: TempDir,
}

impl Pgpool {
    /// Starts it for all databases of two PostgreSQL servers that have no TCP endpoint.
    pub fn start(primary: &DatabaseServer, standby: &DatabaseServer) -> Result<Self> {
        let directory = TempDir::with_prefix("checkback-pgpool-")?;
        let configuration = directory.path().join("pgpool.conf");
        let log = directory.path().join("log");
        let settings = format!(
            "backend_clustering_mode = 'streaming_replication'
            load_balance_mode = on
            backend_hostname0 = '{primary}'
            backend_port0 = 5432
            backend_weight0 = 0
            backend_flag0 = 'ALWAYS_PRIMARY|DISALLOW_TO_FAILOVER'
            backend_hostname1 = '{standby}'
            backend_port1 = 5432
            backend_weight1 = 1
            backend_flag1 = 'DISALLOW_TO_FAILOVER'
            sr_check_period = 0
            num_init_children = {MAX_CONNECTIONS}
            listen_addresses = ''
            port = 5432
            unix_socket_directories = '{own}'
            pcp_listen_addresses = ''
            pcp_socket_dir = '{own}'
            pid_file_name = '{own}/pid'
            logdir = '{own}'
            pool_passwd = ''\n",
            primary = primary.socket_directory().display(),
            standby = standby.socket_directory().display(),
            own = directory.path().display(),
        );
        std::fs::write(&configuration, settings)?;

        let words = debian_command("sbin/pgpool")?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(["-n", "-f"]).arg(configuration);
        let mut pgpool = Self { process: LoggedChild::new("Pgpool-II", log.clone()), directory };
        let is_ready = |_| Ok(std::fs::read_to_string(&log)?.contains("successfully started"));
        pgpool.process.start(&mut command, START_TIMEOUT, is_ready)?;
        Ok(pgpool)
    }

    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://root@localhost/{database}?host={}", self.directory.path().display())
    }
}

impl Drop for Pgpool {
    /// SIGKILL would leave its children and its shared memory behind, and after SIGTERM it waits for its clients.
    fn drop(&mut self) {
        if self.process.signal(Signal::INT).is_ok() {
            let _ = try_eventually_blocking("Pgpool-II stops", || self.process.has_died());
        }
    }
}
