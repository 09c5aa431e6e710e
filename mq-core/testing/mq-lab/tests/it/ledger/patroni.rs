//! Two PostgreSQL nodes under Patroni, in strict synchronous mode and with its default timeouts, behind HAProxy. The nodes and
//! etcd each have a host in a private network, so the ports are fixed.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use mq_lab::group::network::{NamespaceNetwork, address};
use mq_test_support::{TIMEOUT, workspace};
use mq_testkit::child::LoggedChild;
use mq_testkit::programs::{debian_command, system_program};
use serde_json::json;
use tempfile::TempDir;

use super::deployment::retry;

/// HAProxy leads this URL to the primary.
pub(super) const PRIMARY_URL: &str = "postgres://root@127.0.0.1:5432/postgres";
/// Hosts 0 and 1 are the nodes.
const ETCD_HOST: usize = 2;

/// Dropping it kills all its processes. If the thread panics, it prints their logs.
pub(super) struct PatroniCluster {
    pub(super) primary: usize,
    nodes: [LoggedChild; 2],
    etcd: LoggedChild,
    haproxy: LoggedChild,
    network: NamespaceNetwork,
    directory: TempDir,
}

impl PatroniCluster {
    /// Moves the calling thread into the cluster's network.
    pub(super) fn start() -> Result<Self> {
        let directory = TempDir::with_prefix("checkback-patroni-")?;
        let process = |name: &'static str| LoggedChild::new(name, directory.path().join(format!("{name}.log")));
        let mut cluster = Self {
            primary: 0,
            nodes: ["node0", "node1"].map(process),
            etcd: process("etcd"),
            haproxy: process("haproxy"),
            network: NamespaceNetwork::enter(ETCD_HOST + 1)?,
            directory,
        };
        cluster.start_etcd()?;
        cluster.start_haproxy()?;
        cluster.start_node(0)?;
        cluster.wait_for_primary(0)?;
        cluster.start_node(1)?;
        cluster.wait_for_standby()?;
        Ok(cluster)
    }

    pub(super) fn switch_over(&mut self) -> Result<()> {
        let request = json!({ "leader": format!("node{}", self.primary) }).to_string();
        // Patroni reports an error if the switchover is slow, so only the new primary counts.
        let response = curl(&["--data", &request, &api_url(self.primary, "switchover")]);
        self.wait_for_primary(self.standby()).map_err(|error| error.context(format!("{response:?}")))?;
        self.wait_for_standby()
    }

    /// Kills Patroni and PostgreSQL on the primary, and starts that node again once the other has taken over.
    pub(super) fn kill_and_restart_primary(&mut self) -> Result<()> {
        self.nodes[self.primary].kill()?;
        self.wait_for_primary(self.standby())?;
        self.start_node(self.standby())?;
        self.wait_for_standby()
    }

    /// Drops the packets between the primary and the other hosts, and waits until the standby has taken over.
    pub(super) fn isolate_primary(&mut self) -> Result<()> {
        for host in [self.standby(), ETCD_HOST] {
            self.network.cut(self.primary, host)?;
            self.network.cut(host, self.primary)?;
        }
        self.wait_for_primary(self.standby())
    }

    pub(super) fn heal(&mut self) -> Result<()> {
        self.network.heal()?;
        self.wait_for_standby()
    }

    fn standby(&self) -> usize {
        1 - self.primary
    }

    fn wait_for_primary(&mut self, node: usize) -> Result<()> {
        self.primary = node;
        retry("HAProxy leads only to the new primary", || {
            curl(&[&api_url(node, "primary")])?;
            let are_up = curl(&["http://127.0.0.1:7000"])?;
            ensure!(are_up == ["1 0", "0 1"][node], "the states of its servers are {are_up}");
            Ok(())
        })
    }

    fn wait_for_standby(&self) -> Result<()> {
        retry("the standby is synchronous", || curl(&[&api_url(self.standby(), "synchronous")]).map(drop))
    }

    fn start_etcd(&mut self) -> Result<()> {
        let url = format!("http://{}:2379", address(ETCD_HOST));
        let mut command = self.network.command(ETCD_HOST);
        command.args(debian_command("bin/etcd")?).current_dir(self.directory.path());
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        self.etcd.start(&mut command, TIMEOUT, |_| Ok(curl(&[&format!("{url}/health")]).is_ok()))
    }

    fn start_haproxy(&mut self) -> Result<()> {
        let [first, second] = [0, 1].map(address);
        let settings = format!(
            r#"global
                maxconn 1000
            defaults
                timeout connect 4s
                timeout client 30m
                timeout server 30m
                timeout check 5s
            listen postgres
                bind 127.0.0.1:5432
                option httpchk GET /primary
                default-server check port 8008 inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
                server node0 {first}:5432
                server node1 {second}:5432
            frontend status
                mode http
                bind 127.0.0.1:7000
                http-request return content-type text/plain lf-string "%[srv_is_up(postgres/node0)] %[srv_is_up(postgres/node1)]"
"#
        );
        let file = self.directory.path().join("haproxy.cfg");
        std::fs::write(&file, settings)?;
        let words = debian_command("sbin/haproxy")?;
        self.haproxy.start(Command::new(&words[0]).args(&words[1..]).arg("-f").arg(file), TIMEOUT, |_| Ok(true))
    }

    fn start_node(&mut self, node: usize) -> Result<()> {
        let name = format!("node{node}");
        let data = self.directory.path().join(&name);
        let [api, postgres] = [8008, 5432].map(|port| format!("{}:{port}", address(node)));
        let settings = json!({
            "scope": "ledger",
            "name": name,
            "restapi": { "listen": api, "connect_address": api },
            "etcd3": { "host": format!("{}:2379", address(ETCD_HOST)) },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                "dcs": {
                    "synchronous_mode": true,
                    "synchronous_mode_strict": true,
                    "postgresql": { "use_pg_rewind": true, "parameters": { "max_connections": 300 } },
                },
                "initdb": ["no-sync", { "locale": "C" }, { "encoding": "UTF8" }],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": data,
                "bin_dir": std::fs::canonicalize(system_program("initdb")?)?.parent().map(Path::to_owned),
                "pgpass": data.with_extension("pgpass"),
                "authentication": { "superuser": { "username": "root" }, "replication": { "username": "replicator" } },
                "pg_hba": ["host all all all trust", "host replication all all trust"],
                "basebackup": { "checkpoint": "fast" },
                // A killed node would leave the default kind of shared memory behind.
                "parameters": { "unix_socket_directories": "", "dynamic_shared_memory_type": "mmap" },
            },
        });
        let file = data.with_extension("yaml");
        std::fs::write(&file, settings.to_string())?;
        let mut command = self.network.command(node);
        // PostgreSQL refuses to run as root, and another user may be unable to read `target`. So root gets another id.
        command.args(["unshare", "--map-user=65534", "--map-group=65534"]);
        // A kill of this process ends all processes of the node, like the loss of its machine.
        command.args(["--pid", "--ipc", "--mount-proc", "--kill-child"]);
        command.arg(workspace().join("target/patroni/bin/patroni")).arg(file);
        self.nodes[node].start(&mut command, TIMEOUT, |_| Ok(curl(&[&api_url(node, "liveness")]).is_ok()))
    }
}

impl Drop for PatroniCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let [first, second] = self.nodes.each_ref().map(LoggedChild::log);
            eprintln!("==== node0\n{first}\n==== node1\n{second}\n==== HAProxy\n{}", self.haproxy.log());
        }
    }
}

pub(super) fn node_url(node: usize) -> String {
    format!("postgres://root@{}:5432/postgres", address(node))
}

pub(super) fn all_nodes_url() -> String {
    format!("postgres://root@{}:5432,{}:5432/postgres", address(0), address(1))
}

fn api_url(node: usize, path: &str) -> String {
    format!("http://{}:8008/{path}", address(node))
}

fn curl(arguments: &[&str]) -> Result<String> {
    let options = ["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"];
    let output = Command::new("curl").args(options).args(arguments).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
