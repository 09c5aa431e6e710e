//! A real redis-server or sentinel for one test, with its own port and directory. Dropping it ends it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use mq_test_support::try_eventually_blocking;
use tempfile::TempDir;

use crate::process::free_ports;
use crate::programs::system_program;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONFIGURATION_FILE: &str = "redis.conf";

pub struct RedisServer {
    address: SocketAddr,
    directory: TempDir,
    child: Child,
}

impl RedisServer {
    pub fn start() -> Result<Self> {
        Self::start_with(&[])
    }

    /// Starts a server with more options, for example `--sentinel`. Its default user must not need a password.
    pub fn start_with(options: &[&str]) -> Result<Self> {
        let directory = TempDir::new()?;
        // A sentinel keeps its state in its configuration file.
        File::create(directory.path().join(CONFIGURATION_FILE))?;
        let [port] = free_ports()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let child = spawn(&directory, port, options)?;
        let mut server = Self { address, directory, child };
        server.wait_until_ready()?;
        Ok(server)
    }

    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}/", self.address)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Kills the server and starts a new one on the same port, with more options. It only has what the last one saved.
    pub fn kill_and_restart(&mut self, options: &[&str]) -> Result<()> {
        self.kill()?;
        self.child = spawn(&self.directory, self.address.port(), options)?;
        self.wait_until_ready()
    }

    /// Redis listens before it has loaded its files, and rejects commands meanwhile.
    fn responds_to_ping(&self) -> io::Result<bool> {
        let mut connection = TcpStream::connect(self.address)?;
        connection.set_read_timeout(Some(START_TIMEOUT))?;
        connection.write_all(b"PING\r\n")?;
        let mut response = [0; 5];
        connection.read_exact(&mut response)?;
        Ok(&response == b"+PONG")
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let ended = try_eventually_blocking("redis-server responds", || match self.child.try_wait() {
            Ok(None) => self.responds_to_ping().unwrap_or(false).then_some(Ok(None)),
            ended => Some(ended),
        })??;
        if let Some(status) = ended {
            bail!("redis-server ended with {status} at its start");
        }
        Ok(())
    }
}

fn spawn(directory: &TempDir, port: u16, options: &[&str]) -> Result<Child> {
    Command::new(system_program("redis-server")?)
        .arg(directory.path().join(CONFIGURATION_FILE))
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
        .args(["--maxmemory-policy", "noeviction", "--repl-diskless-sync-delay", "0"])
        .arg("--dir")
        .arg(directory.path())
        .args(options)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .context("redis-server does not start")
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
