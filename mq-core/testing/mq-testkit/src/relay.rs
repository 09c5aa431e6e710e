//! Runs a real `mq relay` with its probes on a free port. Dropping it kills it with SIGKILL.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::Result;

use crate::child::LoggedChild;
use crate::process::{START_TIMEOUT, free_ports, mq_binary};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A process of `mq relay`, which can be restarted on the same port.
pub struct RelayProcess {
    /// The address of its probes and metrics.
    pub listen: SocketAddr,
    command: Command,
    child: LoggedChild,
}

impl RelayProcess {
    /// Prepares a relay that logs into `directory`. `arguments` are all but `--listen`. [`RelayProcess::start`] runs it.
    pub fn new(directory: &Path, arguments: &[&str]) -> Result<Self> {
        let [port] = free_ports()?;
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut command = Command::new(mq_binary()?);
        command.arg("relay").args(arguments).args(["--listen", &listen.to_string()]);
        let child = LoggedChild::new("mq relay", directory.join(format!("relay-{port}.log")));
        Ok(Self { listen, command, child })
    }

    /// Adds variables, such as those for the user and TLS.
    #[must_use]
    pub fn with_environment(mut self, variables: &[(&str, String)]) -> Self {
        self.command.envs(variables.iter().cloned());
        self
    }

    /// Starts it without waiting.
    pub fn spawn(&mut self) -> Result<()> {
        self.child.start(&mut self.command, START_TIMEOUT, |_| Ok(true))
    }

    /// Returns true if its readiness probe succeeds.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        is_ready(self.listen).unwrap_or(false)
    }

    /// Starts it and waits until its readiness probe succeeds. If it ends instead, the error contains its output.
    pub fn start(&mut self) -> Result<()> {
        let listen = self.listen;
        self.child.start(&mut self.command, START_TIMEOUT, |_| Ok(is_ready(listen).unwrap_or(false)))
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()
    }

    /// Stops it with SIGTERM, so that it releases its leases, and returns its exit status.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.child.stop()
    }

    /// The process id, for measurements.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        self.child.id()
    }

    /// The output of all its starts. Long output is cut at the front.
    #[must_use]
    pub fn log(&self) -> String {
        self.child.log()
    }
}

impl Drop for RelayProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("==== mq relay at {}\n{}", self.listen, self.log());
        }
    }
}

/// Writes the file for `--config` with one group on all these databases, and returns its path.
pub fn write_shards_config(directory: &Path, group: &str, urls: &[String]) -> Result<String> {
    let tables: Vec<_> =
        urls.iter().map(|url| format!("[[database]]\nurl = '{url}'\ngroups = ['{group}']\n")).collect();
    let path = directory.join("shards.toml");
    std::fs::write(&path, tables.concat())?;
    Ok(path.display().to_string())
}

fn is_ready(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut status = [0; 10];
    stream.read_exact(&mut status)?;
    Ok(&status == b"HTTP/1.1 2")
}
