//! Runs the code blocks of `docs/operate/cluster.md#start-a-group`, on three hosts in network namespaces. Only the
//! addresses and the directories differ from the page.

#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use mq_test_support::{equal, eventually_blocking};
use mq_testkit::child::LoggedChild;
use mq_testkit::process::{START_TIMEOUT, is_ready_in, mq_binary};
use tempfile::TempDir;

use super::network::{self, NamespaceNetwork};

pub const PAGE: &str = include_str!("../../../../../docs/operate/cluster.md");
pub const MACHINES: usize = 3;
/// The operator and the client run on the router, in this directory.
pub const OPERATOR: usize = MACHINES;

/// Returns the section's code blocks without their fences.
fn code_blocks() -> Vec<&'static str> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Start a group\n")).unwrap();
    section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1).collect()
}

pub struct Site {
    /// The name servers of all machines, and then their brokers.
    servers: Vec<LoggedChild>,
    /// The guide's blocks with the operator's variables, and with a client's first send.
    operator: &'static str,
    pub client: &'static str,
    network: NamespaceNetwork,
    directory: TempDir,
}

impl Site {
    /// Follows the guide. Only the calling thread reaches the machines, and what it starts afterwards.
    pub fn set_up() -> Result<Self> {
        let blocks = code_blocks();
        assert!(blocks.iter().all(|block| !block.contains("--insecure")));
        let [certificates, configuration, servers, operator, bootstrap, users, client] = blocks[..] else {
            panic!("the guide has other steps: {blocks:#?}");
        };
        let directory = tempfile::tempdir()?;
        // Cargo may have to build the program, and cannot reach a registry from a namespace.
        std::os::unix::fs::symlink(mq_binary()?.canonicalize()?, directory.path().join("mq"))?;
        let network = NamespaceNetwork::enter(MACHINES)?;
        let mut site = Self { servers: Vec::new(), operator, client, network, directory };
        (0..=OPERATOR).try_for_each(|machine| fs::create_dir(site.home(machine)))?;

        site.run(OPERATOR, certificates)?;
        for machine in 0..MACHINES {
            site.run(
                machine,
                &format!("for file in ca mq1 mq1-key; do cp ../{OPERATOR}/certs/$file.pem /etc/checkback; done"),
            )?;
            fs::write(site.home(machine).join("broker.conf"), site.adapt(configuration, machine))?;
        }
        let servers = servers.replace("\\\n", "");
        let commands = servers.lines().flat_map(|command| (0..MACHINES).map(move |machine| (machine, command)));
        site.servers = commands.map(|(machine, command)| site.start(machine, command)).collect::<Result<_>>()?;
        site.administer(bootstrap)?;
        eventually_blocking("three replicas are in sync", || {
            let status = site.administer("mq admin cluster status --json").map_err(|error| error.to_string())?;
            let rows: Vec<serde_json::Value> = serde_json::from_str(&status).map_err(|error| error.to_string())?;
            equal(rows.iter().filter(|row| row["state"] == "in sync").count(), MACHINES).map_err(|_| status)
        });
        site.administer(users)?;
        // Name servers learn of a user a moment after the master.
        eventually_blocking("the client sends a message", || site.run(OPERATOR, client));
        Ok(site)
    }

    /// Runs a script with the operator's certificate, and returns stdout.
    pub fn administer(&self, script: &str) -> Result<String> {
        self.run(OPERATOR, &format!("{}{script}", self.operator))
    }

    /// Kills the name server and the broker of a machine.
    pub fn kill(&mut self, machine: usize) -> Result<()> {
        self.servers.iter_mut().skip(machine).step_by(MACHINES).try_for_each(LoggedChild::kill)
    }

    pub fn home(&self, machine: usize) -> PathBuf {
        self.directory.path().join(machine.to_string())
    }

    /// Turns text for the page's first machine into that for `machine`.
    fn adapt(&self, text: &str, machine: usize) -> String {
        let mut text = text.to_owned();
        if machine != OPERATOR {
            text = text.replace("mq1", &format!("mq{}", machine + 1));
            for key in ["--bind ", "bindAddress="] {
                text = text.replace(&format!("{key}10.0.0.1"), &format!("{key}{}", network::address(machine)));
            }
        }
        let home = self.home(machine).display().to_string();
        let text = text.replace("/etc/checkback", &home).replace("/var/lib/checkback", &home);
        (0..MACHINES)
            .fold(text, |text, host| text.replace(&format!("10.0.0.{}", host + 1), &network::address(host).to_string()))
    }

    fn shell(&self, machine: usize, script: &str) -> Command {
        let mut shell = if machine == OPERATOR { Command::new("env") } else { self.network.command(machine) };
        let path = format!("{}:{}", self.directory.path().display(), std::env::var("PATH").unwrap());
        shell.args(["sh", "-ec", &self.adapt(script, machine)]).current_dir(self.home(machine));
        shell.env_clear().env("PATH", path).env("HOME", self.home(machine));
        shell
    }

    /// Returns stdout.
    pub fn run(&self, machine: usize, script: &str) -> Result<String> {
        let output = self.shell(machine, script).output()?;
        ensure!(output.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn start(&self, machine: usize, command: &str) -> Result<LoggedChild> {
        let log = self.home(machine).join(format!("{}.log", command.split(' ').nth(1).unwrap()));
        let mut child = LoggedChild::new("mq", log.clone());
        let mut shell = self.shell(machine, &format!("exec {command}"));
        child.start(&mut shell, START_TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes))?;
        Ok(child)
    }
}
