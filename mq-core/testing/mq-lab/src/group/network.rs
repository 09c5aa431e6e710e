//! Hosts in network namespaces, joined by a router that can drop what one host sends to another. Clients run on the router, so
//! they reach every host. The namespaces have no names and no link to the machine's own network: they end with the test.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// All addresses are for documentation (RFC 5737).
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FIRST_HOST: u8 = 10;

/// A namespace, held by a process that ends when its input closes.
struct NetworkNamespace(Child);

impl NetworkNamespace {
    fn create() -> Result<Self> {
        mq_testkit::programs::ensure_declared("root")?;
        let mut shell = Command::new("unshare");
        shell.args(["--net", "sh", "-ec", "ip link set lo up; echo ready; exec cat"]);
        let mut holder = Self(shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("no `unshare`")?);
        let mut line = String::new();
        BufReader::new(holder.0.stdout.take().expect("it is piped")).read_line(&mut line)?;
        ensure!(line == "ready\n", "network namespaces need root, and the `ip` that `make servers` installs");
        Ok(holder)
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.0.id())
    }

    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path()));
        command
    }

    fn run(&self, script: &str) -> Result<()> {
        let output = self.command().args(["sh", "-ec", script]).output().context("no `nsenter`")?;
        ensure!(output.status.success(), "`{script}` failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for NetworkNamespace {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct NamespaceNetwork {
    router: NetworkNamespace,
    hosts: Vec<NetworkNamespace>,
    /// The router's rules that drop packets.
    cuts: Vec<String>,
    /// The namespace that the creating thread came from.
    home: File,
}

impl NamespaceNetwork {
    /// Moves the calling thread to the router, together with the threads and processes that it starts from now on.
    pub fn enter(hosts: usize) -> Result<Self> {
        let router = NetworkNamespace::create()?;
        // A filter on the reverse path would turn a cut in one direction into one in both.
        router.run(&format!(
            "ip address add {ROUTER}/32 dev lo; cd /proc/sys/net/ipv4; echo 1 >ip_forward
             echo 0 >conf/all/rp_filter; echo 0 >conf/default/rp_filter"
        ))?;
        let hosts = (0..hosts).map(|host| attach(&router, host)).collect::<Result<_>>()?;
        let home = File::open("/proc/thread-self/ns/net")?;
        move_into(&File::open(router.path())?)?;
        Ok(Self { router, hosts, cuts: Vec::new(), home })
    }

    /// Returns a command that runs its arguments on this host, under its own process id.
    #[must_use]
    pub fn command(&self, host: usize) -> Command {
        self.hosts[host].command()
    }

    /// Silently drops packets in one direction.
    pub fn cut(&mut self, from: usize, to: usize) -> Result<()> {
        let rule = format!("from {} to {} blackhole", address(from), address(to));
        if !self.cuts.contains(&rule) {
            self.router.run(&format!("ip rule add {rule}"))?;
            self.cuts.push(rule);
        }
        Ok(())
    }

    pub fn heal(&mut self) -> Result<()> {
        let script: String = self.cuts.drain(..).map(|rule| format!("ip rule delete {rule}\n")).collect();
        self.router.run(&script)
    }
}

impl Drop for NamespaceNetwork {
    fn drop(&mut self) {
        let _ = move_into(&self.home);
    }
}

#[must_use]
pub fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, FIRST_HOST + host as u8)
}

fn attach(router: &NetworkNamespace, number: usize) -> Result<NetworkNamespace> {
    let host = NetworkNamespace::create()?;
    let address = address(number);
    let link = format!("host{number}");
    router.run(&format!(
        "ip link add {link} type veth peer name eth0 netns {}; ip link set {link} up; ip route add {address} dev {link}",
        host.0.id()
    ))?;
    host.run(&format!(
        "ip address add {address}/32 dev eth0; ip link set eth0 up; ip route add default via {ROUTER} dev eth0 onlink"
    ))?;
    Ok(host)
}

#[cfg(not(target_os = "linux"))]
fn move_into(_namespace: &File) -> Result<()> {
    anyhow::bail!("network namespaces need Linux")
}

#[cfg(target_os = "linux")]
fn move_into(namespace: &File) -> Result<()> {
    use std::os::fd::AsFd;

    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).context("cannot enter a namespace")
}
