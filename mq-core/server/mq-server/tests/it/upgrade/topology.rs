//! The servers that write or continue a fixture, and their files in an operator's directory.
//!
//! ```text
//! broker.conf   the fixture's settings, which name no path
//! store/        the directory of `mq up`
//! bucket/       the archive, if the topology has one
//! local.conf    the settings with the paths of this run; no fixture has this file
//! tier.keys     the archive's key; no fixture has this file
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use mq_net::PortPicker;
use tokio::runtime::Runtime;

use super::clients::Clients;
use crate::process::MqProcess;
use crate::security::{Operator, banner_line};

/// A broker with users encrypts its archive. This key protects nothing, and must stay the same for all releases.
const ARCHIVE_KEY: &str = "5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a\n";

#[derive(Clone, Copy)]
pub(super) struct Topology {
    pub(super) name: &'static str,
    /// The settings that only this topology has.
    pub(super) settings: &'static str,
    pub(super) brokers: usize,
    /// The replicas of each broker.
    pub(super) nodes: usize,
    pub(super) has_archive: bool,
}

impl Topology {
    pub(super) const SINGLE: Self = Self {
        name: "single",
        settings: "brokerName=broker-a\nmappedFileSizeCommitLog=1048576\n",
        brokers: 1,
        nodes: 1,
        has_archive: false,
    };
    /// The controller keeps a catalog only from the second replica group on.
    pub(super) const GROUPS: Self = Self {
        name: "groups",
        settings: "mappedFileSizeCommitLog=1048576\n",
        brokers: 2,
        nodes: 3,
        has_archive: false,
    };
    /// A file of the log leaves the disk as soon as it is archived.
    pub(super) const ARCHIVE: Self = Self {
        name: "archive",
        settings: "brokerName=broker-a\nmappedFileSizeCommitLog=65536\ntieredStorePartBytes=16384\n\
            tieredStoreGroupCommitTimeout=100\ntieredStoreLocalReservedTime=0\ncleanResourceInterval=50\n",
        brokers: 1,
        nodes: 1,
        has_archive: true,
    };

    /// Writes `local.conf` and the files that it names.
    pub(super) fn configure(self, operator: &Operator) {
        let mut settings = fs::read_to_string(operator.path("broker.conf")).unwrap();
        if self.has_archive {
            let [bucket, keys] = ["bucket", "tier.keys"].map(|name| operator.path(name));
            fs::create_dir_all(&bucket).unwrap();
            fs::write(&keys, ARCHIVE_KEY).unwrap();
            settings += &format!("tieredStoreFilePath={}\n", bucket.display());
            settings += &format!("tieredStoreEncryptionKeyFile={}\n", keys.display());
        }
        fs::write(operator.path("local.conf"), settings).unwrap();
    }

    /// Starts the servers, does `work` with their clients, and stops them.
    pub(super) fn run<T>(self, operator: &Operator, work: impl FnOnce(&Clients) -> T) -> T {
        let store = operator.path("store");
        let mut picker = PortPicker::default();
        if store.join("nodes.json").exists() {
            self.move_to_free_ports(&store, &mut picker);
        }
        let configuration = operator.path("local.conf");
        let [nodes, brokers] = [format!("--nodes={}", self.nodes), format!("--brokers={}", self.brokers)];
        let flags = ["-c", configuration.to_str().unwrap(), nodes.as_str(), brokers.as_str(), "--console-port", "0"];
        let mq = MqProcess::up(&store, &flags);
        let label = if self.nodes == 1 { "name server" } else { "name servers" };
        let name_servers = banner_line(&mq, label).split_whitespace().next().unwrap();
        // The runtime ends with this block and closes all connections, for which a stopping master would wait.
        let result = {
            let runtime = Runtime::new().unwrap();
            let _context = runtime.enter();
            work(&Clients::connect(name_servers))
        };
        assert!(mq.stop().success());
        result
    }

    pub(super) fn verify_stores(self, operator: &Operator) {
        for node in 1..=self.brokers * self.nodes {
            let store = if self.nodes == 1 { "store".to_owned() } else { format!("store/node{node}/store") };
            let (success, output, error) = operator.run(&format!("store verify -c @local.conf --store @{store}"));
            assert!(success, "{store}: {output}{error}");
        }
    }

    /// Replaces the ports of a group's first run, which another test may have now.
    fn move_to_free_ports(self, root: &Path, picker: &mut PortPicker) {
        let mut nodes: BTreeMap<String, Vec<u16>> =
            serde_json::from_slice(&fs::read(root.join("nodes.json")).unwrap()).unwrap();
        let old: Vec<u16> = nodes.values().flatten().copied().collect();
        let new: Vec<u16> = old.iter().map(|_| picker.pick().unwrap()).collect();
        // A replica serves its slaves on the port above its own.
        let moved: BTreeMap<u16, u16> =
            old.into_iter().zip(new).flat_map(|(old, new)| [(old, new), (old + 1, new + 1)]).collect();
        nodes.values_mut().flatten().for_each(|port| *port = moved[&*port]);
        fs::write(root.join("nodes.json"), serde_json::to_vec(&nodes).unwrap()).unwrap();
        let move_address = |text: &str| {
            let port = text.strip_prefix("127.0.0.1:").and_then(|port| port.parse::<u16>().ok());
            port.map_or_else(|| text.to_owned(), |port| format!("127.0.0.1:{}", moved[&port]))
        };
        // Only the nodes of the first group have a name server.
        for node in 1..=self.nodes {
            let path = root.join(format!("node{node}/controller/controller.json"));
            let parts: Vec<String> = fs::read_to_string(&path).unwrap().split('"').map(move_address).collect();
            fs::write(path, parts.join("\"")).unwrap();
        }
    }
}
