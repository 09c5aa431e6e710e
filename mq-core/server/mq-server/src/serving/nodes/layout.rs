//! The ports, settings and command lines of the nodes on one machine.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mq_broker::BrokerConfig;
use mq_broker::config::java_properties;
use mq_net::{PortPicker, probe_port};

use super::child::ChildServerSpec;
use crate::options::environment::SETTING_PREFIX;
use crate::options::servers::UpOptions;
use crate::options::settings;
use crate::serving::listen::dialable;
use crate::store_directory::endpoint::NodeFiles;
use crate::store_directory::nodes::{BROKER_NAMES, NodePorts, PORTS_FILE, node_directory, read_ports, store};

/// The distance between the ports of two replicas. Each also takes the ports two below and one above its own.
const REPLICA_DISTANCE: u16 = 10;

/// A value that a replica gets as a setting, and a name server as a flag.
struct SharedSetting {
    key: &'static str,
    flag: &'static str,
    value: String,
}

pub(super) struct NodeLayout {
    root: PathBuf,
    ip: IpAddr,
    ports: NodePorts,
    /// Only the first replica has a port for gRPC. Each replica serves gRPC on its main port, too.
    grpc_port: Option<u16>,
    metrics_port: u16,
    is_insecure: bool,
    shared_settings: Vec<SharedSetting>,
    /// For each replica, the variables that pin the keys of `--set` and `MQ_CONF_` there, too.
    replica_variables: Vec<Vec<(String, String)>>,
    /// The nodes of the groups that have not run here before.
    new_nodes: Range<usize>,
    _picker: PortPicker,
}

impl NodeLayout {
    pub(super) fn new(config: &BrokerConfig, options: &UpOptions) -> Result<Self> {
        let root = config.store_root.clone();
        ensure!(
            !root.join("commitlog").exists(),
            "{} holds a single broker: choose another --store, or convert it as \
             docs/operate/cluster.md#convert-a-single-broker says",
            root.display()
        );
        let ip = config.bind_address.resolve().with_context(|| format!("cannot listen on {}", config.bind_address))?;
        let saved = read_ports(&root.join(PORTS_FILE))?;
        let is_first_use = saved.is_none();
        let saved = saved.unwrap_or_default();
        let mut picker = PortPicker::new(ip);
        let mut choose = |first: u16, distance: u16, saved: &[u16], count: usize| match first {
            0 => pick_ports(&mut picker, saved, count),
            _ => port_sequence(first, distance, count),
        };
        let new_nodes = saved.replicas.len()..options.brokers * options.nodes;
        let name_servers = choose(options.namesrv_port, 1, &saved.name_servers, options.nodes)?;
        let replicas = choose(config.listen_port, REPLICA_DISTANCE, &saved.replicas, new_nodes.end)?;
        ensure!(
            is_first_use || (name_servers == saved.name_servers && name_servers.len() == options.nodes),
            "the controller in {} has its name servers on the ports {}: pass --nodes {} and --namesrv-port 0",
            root.display(),
            saved.name_servers.iter().map(u16::to_string).collect::<Vec<_>>().join(", "),
            saved.name_servers.len()
        );
        let saved_brokers = saved.replicas.len() / options.nodes;
        ensure!(
            options.brokers >= saved_brokers,
            "{} holds {saved_brokers} brokers: pass --brokers {saved_brokers} or more",
            root.display()
        );
        let ports = NodePorts { name_servers, replicas };
        let is_insecure = options.security.exposure.insecure;
        // As for a single broker, the usual port is left out if it is taken, and an explicit one has to be free.
        let is_usable = |port: &u16| config.grpc_port.is_some() || probe_port((ip, *port)).is_ok();
        let grpc_port = config.port_for_grpc().filter(is_usable);
        Ok(Self {
            root,
            ip,
            ports,
            grpc_port,
            metrics_port: config.metrics_port,
            is_insecure,
            shared_settings: vec![SharedSetting {
                key: "bindAddress",
                flag: "--bind",
                value: config.bind_address.to_string(),
            }],
            replica_variables: Vec::new(),
            new_nodes,
            _picker: picker,
        })
    }

    /// Returns the first node of each group that has to be bootstrapped.
    pub(super) fn bootstrap_nodes(&self) -> impl Iterator<Item = usize> {
        self.new_nodes.clone().step_by(self.group_size())
    }

    fn group_size(&self) -> usize {
        self.ports.name_servers.len()
    }

    /// Gives all children the resolved modes and one certificate, which makes them nodes to each other.
    pub(super) fn share_security(&mut self, config: &BrokerConfig) {
        let settings = &config.security_settings;
        let [ca, certificate, key] = match NodeFiles::of(config) {
            Some(node) => [node.ca, node.certificate, node.key].map(Some),
            None => [None, settings.certificate.clone(), settings.key.clone()],
        }
        .map(|path| path.map(|path| path.display().to_string()));
        let values = [
            ("authenticationMode", "--authentication-mode", Some(config.security.authentication.to_string())),
            ("tlsMode", "--tls-mode", Some(config.security.tls_mode().to_string())),
            ("tlsNodeName", "--tls-node-name", Some(settings.node_name.clone())),
            ("tlsCaPath", "--tls-ca", ca),
            ("tlsCertPath", "--tls-cert", certificate),
            ("tlsKeyPath", "--tls-key", key),
        ];
        self.shared_settings.extend(
            values.into_iter().filter_map(|(key, flag, value)| Some(SharedSetting { key, flag, value: value? })),
        );
    }

    pub(super) fn save(&self) -> Result<()> {
        let path = self.root.join(PORTS_FILE);
        let saved = || -> Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(&self.root)?;
            file.write_all(&serde_json::to_vec(&self.ports)?)?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            Ok(fs::File::open(&self.root)?.sync_all()?)
        };
        saved().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Writes each node's `broker.conf`: the user's file, the `pinned` settings, and the lines that make the node a replica.
    /// Returns the broker names.
    pub(super) fn write_configurations(
        &mut self,
        user_config: Option<&Path>,
        pinned: &BTreeMap<String, String>,
    ) -> Result<Vec<String>> {
        let user_config = user_config.map(settings::read_file).transpose()?.unwrap_or_default();
        let user_config = format!("{user_config}\n\n{}", java_properties::print(pinned));
        let mut named = BrokerConfig { broker_name: BROKER_NAMES[0].into(), ..BrokerConfig::default() };
        named.apply(&user_config)?;
        let first_name = named.broker_name;
        let other_names = &BROKER_NAMES[1..self.ports.replicas.len() / self.group_size()];
        ensure!(
            !other_names.contains(&first_name.as_str()),
            "--brokers gives the name {first_name} to another group: change brokerName"
        );
        let mut names = vec![first_name];
        names.extend(other_names.iter().copied().map(String::from));
        let shared: Vec<String> =
            self.shared_settings.iter().map(|SharedSetting { key, value, .. }| format!("{key}={value}")).collect();
        let shared = shared.join("\n");
        for (node, port) in (0_u16..).zip(&self.ports.replicas) {
            let metrics = if self.metrics_port == 0 { 0 } else { self.metrics_port.saturating_add(node) };
            let grpc = if node == 0 { self.grpc_port.unwrap_or(0) } else { 0 };
            let name = &names[usize::from(node) / self.group_size()];
            let text = format!(
                "# `mq up` writes this file at each start.\n{user_config}\n\nbrokerName={name}\n\
                 enableControllerMode=true\nlistenPort={port}\nhaListenPort={}\ngrpcServerPort={grpc}\n\
                 metricsPromExporterPort={metrics}\n{shared}\n",
                port.saturating_add(1)
            );
            let mut values: BTreeMap<String, String> = java_properties::parse(&text).into_iter().collect();
            values.retain(|key, _| pinned.contains_key(key));
            let variables = values.into_iter().map(|(key, value)| (format!("{SETTING_PREFIX}{key}"), value));
            self.replica_variables.push(variables.collect());
            let directory = self.directory(node.into());
            // The user's settings may have a password.
            let written = mq_files::replace_private(&directory.join("broker.conf"), text.as_bytes());
            written.with_context(|| format!("cannot write into {}", directory.display()))?;
        }
        Ok(names)
    }

    /// The name servers in the form of `NAMESRV_ADDR`.
    pub(super) fn name_servers(&self) -> String {
        self.ports.name_servers.iter().map(|port| self.address(*port)).collect::<Vec<_>>().join(";")
    }

    /// An address at which the first replica serves gRPC.
    pub(super) fn grpc_address(&self) -> String {
        self.address(self.grpc_port.unwrap_or(self.ports.replicas[0]))
    }

    pub(super) fn name_server_specs(&self) -> Vec<ChildServerSpec> {
        (0..self.ports.name_servers.len()).map(|node| self.name_server(node)).collect()
    }

    pub(super) fn replica_specs(&self) -> Vec<ChildServerSpec> {
        (0..self.ports.replicas.len()).map(|node| self.replica(node)).collect()
    }

    fn name_server(&self, node: usize) -> ChildServerSpec {
        let port = self.ports.name_servers[node];
        let words = [
            "namesrv",
            "--port",
            &port.to_string(),
            "--advertise",
            &self.address(port),
            "--peers",
            &self.name_servers(),
        ];
        let directory = self.directory(node);
        let mut arguments = self.arguments(&words);
        arguments.extend(
            self.shared_settings.iter().flat_map(|setting| [setting.flag, setting.value.as_str()].map(OsString::from)),
        );
        arguments.extend(["--controller".into(), directory.join("controller").into()]);
        // The default path is inside the controller's directory, which an operator may have to empty for a restore.
        arguments.extend(["--kv-config".into(), directory.join("kvConfig.json").into()]);
        ChildServerSpec {
            name: format!("namesrv {}", node + 1),
            address: self.address(port),
            arguments,
            variables: Vec::new(),
        }
    }

    fn replica(&self, node: usize) -> ChildServerSpec {
        let mut arguments = self.arguments(&["broker", "--namesrv", &self.name_servers()]);
        arguments.extend(self.store_arguments(node));
        ChildServerSpec {
            name: format!("broker {}", node + 1),
            address: self.address(self.ports.replicas[node]),
            arguments,
            variables: self.replica_variables[node].clone(),
        }
    }

    pub(super) fn store_arguments(&self, node: usize) -> [OsString; 4] {
        [
            "--config".into(),
            self.directory(node).join("broker.conf").into(),
            "--store".into(),
            store(&self.root, node).into(),
        ]
    }

    fn arguments(&self, words: &[&str]) -> Vec<OsString> {
        words.iter().copied().chain(self.is_insecure.then_some("--insecure")).map(Into::into).collect()
    }

    fn directory(&self, node: usize) -> PathBuf {
        node_directory(&self.root, node)
    }

    fn address(&self, port: u16) -> String {
        dialable(SocketAddr::new(self.ip, port)).to_string()
    }
}

fn port_sequence(first: u16, distance: u16, count: usize) -> Result<Vec<u16>> {
    let ports: Vec<u16> = (first..u16::MAX).step_by(distance.into()).take(count).collect();
    ensure!(ports.len() == count, "{count} nodes need ports above {first}; choose a lower port");
    Ok(ports)
}

/// Picks ports for the children, who must know each other's before they start. The `saved` ports of an earlier start come first.
/// If one of those is in use, its server says so.
fn pick_ports(picker: &mut PortPicker, saved: &[u16], count: usize) -> Result<Vec<u16>> {
    for port in saved {
        picker.claim(&[*port]);
    }
    let mut ports = saved.to_vec();
    while ports.len() < count {
        ports.push(picker.pick().context("cannot choose ports; pass --port and --namesrv-port")?);
    }
    Ok(ports)
}
