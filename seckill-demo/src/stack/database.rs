//! Where the services of a stack keep their tables: each in an SQLite file of its own, or each in a database of its own on one
//! MariaDB server, which is a process of the stack.

use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use tokio::process::Command;

use super::process::{NOBODY, ProcessSpec, drop_privileges};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum DatabaseKind {
    #[default]
    Sqlite,
    Mariadb,
}

/// Stands for the name of a service in the URL of its database.
pub const SERVICE_PLACEHOLDER: &str = "{service}";

/// The services that have a database.
pub const DATABASES: [&str; 9] =
    ["gateway", "orders", "red-packets", "flash-sale", "points", "logistics", "notifications", "partners", "analytics"];

/// The server waits for the disk at each commit, as it does by default. Analytics reads its binary log.
const SETTINGS: [&str; 8] = [
    "--bind-address=127.0.0.1",
    "--skip-name-resolve",
    "--max-connections=300",
    "--innodb-buffer-pool-size=64M",
    "--log-bin=log",
    "--sync-binlog=1",
    "--binlog-format=ROW",
    "--binlog-row-metadata=FULL",
];
/// These make only the creation of the files faster.
const NOT_DURABLE: [&str; 3] =
    ["--innodb-flush-method=nosync", "--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=16M"];

/// Returns the server that keeps its files in `data`, and creates them if they are missing.
pub async fn mariadb(data: &Path, port: u16) -> Result<ProcessSpec> {
    let directory = data.join("mariadb");
    prepare(data, &directory).with_context(|| format!("cannot prepare {}", directory.display()))?;
    let tables = format!("--datadir={}", directory.join("data").display());
    if !directory.join("data").exists() {
        create(&directory, &tables).await?;
    }
    let location = [
        "--no-defaults".to_owned(),
        tables,
        format!("--port={port}"),
        format!("--socket={}", directory.join("socket").display()),
        format!("--init-file={}", directory.join("databases.sql").display()),
    ];
    let server = ProcessSpec::new("mariadb", "mariadbd").args(location).args(SETTINGS).unprivileged();
    Ok(server.env("TMPDIR", directory.display().to_string()).env("PATH", path()))
}

/// The server creates missing databases at each start. MariaDB advises against running it as root, so root gives it to `nobody`, who
/// has to reach the directory.
fn prepare(data: &Path, directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)?;
    let databases = DATABASES.map(|name| format!("CREATE DATABASE IF NOT EXISTS `{name}`;\n")).concat();
    std::fs::write(directory.join("databases.sql"), format!("SET SESSION sql_log_bin = 0;\n{databases}"))?;
    if rustix::process::geteuid().is_root() {
        chown(directory, Some(NOBODY), Some(NOBODY))?;
        std::fs::set_permissions(data, PermissionsExt::from_mode(0o711))?;
    }
    Ok(())
}

async fn create(directory: &Path, tables: &str) -> Result<()> {
    let mut command = Command::new("setpriv");
    command.args(drop_privileges()).args(["--", "mariadb-install-db", "--no-defaults", tables, "--skip-test-db"]);
    command.arg("--auth-root-authentication-method=normal").args(NOT_DURABLE);
    command.env("TMPDIR", directory).env("PATH", path()).current_dir("/");
    let output = command.output().await.context("cannot start setpriv")?;
    ensure!(
        output.status.success(),
        "MariaDB cannot create its files in {} (`make servers` installs it): {}",
        directory.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Debian has the server in a directory that is not in everybody's PATH.
fn path() -> String {
    format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default())
}

/// The URL of the services' databases on the server, with [`SERVICE_PLACEHOLDER`].
#[must_use]
pub fn url(server: SocketAddr) -> String {
    format!("mysql://root@{server}/{SERVICE_PLACEHOLDER}")
}
