//! A real PgBouncer in front of a PostgreSQL server of the tests, on a Unix socket. It is killed when dropped.

use std::os::unix::fs::chown;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tempfile::TempDir;

use crate::child::LoggedChild;
use crate::database::{NOBODY, SharedDatabaseServer, is_root};
use crate::programs::{debian_command, system_program};

/// Only a bug waits for it.
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub enum PgBouncerVersion {
    /// The system's package. Debian 12 has 1.18, which cannot track prepared statements.
    System,
    /// The package of Debian 13, which has 1.24.
    Debian13,
}

pub struct PgBouncer {
    _process: LoggedChild,
    directory: TempDir,
}

impl PgBouncer {
    /// Starts it for all databases of `server`. `settings` are lines of the section `[pgbouncer]`.
    pub fn start(version: PgBouncerVersion, server: &SharedDatabaseServer, settings: &[&str]) -> Result<Self> {
        let directory = TempDir::with_prefix("checkback-pgbouncer-")?;
        let configuration = directory.path().join("pgbouncer.ini");
        let log = directory.path().join("log");
        let lines = [
            "[databases]",
            &format!("* = host={} port=5432 user=root", server.socket_directory().display()),
            "[pgbouncer]",
            &format!("unix_socket_dir = {}", directory.path().display()),
            "listen_port = 5432",
            "auth_type = any",
            "ignore_startup_parameters = extra_float_digits",
            &settings.join("\n"),
        ];
        std::fs::write(&configuration, lines.join("\n") + "\n")?;

        let mut command = command(version)?;
        if is_root() {
            chown(directory.path(), Some(NOBODY), Some(NOBODY))?;
            command.arg("--user=nobody");
        }
        let mut process = LoggedChild::new("PgBouncer", log.clone());
        let is_ready = |_| Ok(std::fs::read_to_string(&log)?.contains("process up"));
        process.start(command.arg(configuration), START_TIMEOUT, is_ready)?;
        Ok(Self { _process: process, directory })
    }

    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://root@localhost/{database}?host={}", self.directory.path().display())
    }
}

fn command(version: PgBouncerVersion) -> Result<Command> {
    let words = match version {
        PgBouncerVersion::System => vec![system_program("pgbouncer")?],
        PgBouncerVersion::Debian13 => debian_command("sbin/pgbouncer")?,
    };
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    Ok(command)
}
