//! The options of one name server's controller, and what follows from its list of peers.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::liveness::HEARTBEAT_TIMEOUT;

/// More name servers make every command slower, and the last one's election timeout too long.
pub(crate) const MAX_PEERS: usize = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerConfig {
    /// The directory of `controller.json`. It is created if it is missing.
    pub directory: PathBuf,
    /// The `host:port` at which peers and tools reach this name server.
    pub address: String,
    /// The addresses of all name servers of the controller, `address` included, in any order. Empty: a controller of
    /// one. The list forms a new controller. From then on the controller's own log says who its members are.
    pub peers: Vec<String>,
    /// How long a peer has to respond to an append or a vote request. It has to cover two round trips and a sync of the
    /// peer's disk. A follower starts an election after about twice this long without a leader. Use the same value on
    /// all peers.
    pub peer_timeout: Duration,
    /// A replica is dead after this long without a heartbeat. Tests that must not see an election set a long time.
    pub heartbeat_timeout: Duration,
}

impl ControllerConfig {
    pub const DEFAULT_PEER_TIMEOUT_MS: u64 = 500;
    pub const DEFAULT_HEARTBEAT_TIMEOUT: Duration = HEARTBEAT_TIMEOUT;
}

impl Default for ControllerConfig {
    fn default() -> Self {
        Self {
            directory: PathBuf::new(),
            address: String::new(),
            peers: Vec::new(),
            peer_timeout: Duration::from_millis(Self::DEFAULT_PEER_TIMEOUT_MS),
            heartbeat_timeout: Self::DEFAULT_HEARTBEAT_TIMEOUT,
        }
    }
}

/// The checked list of peers. It is sorted, so that it is equal on all name servers.
#[derive(Clone, Debug)]
pub(crate) struct PeerList {
    /// Empty for a controller of one, whose address may change.
    pub(crate) all: Vec<String>,
    pub(crate) own: String,
}

impl PeerList {
    pub(crate) fn from_config(config: &ControllerConfig) -> io::Result<Self> {
        let mut all = config.peers.clone();
        all.sort();
        let wrong = |what: String| Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        let has_port = |peer: &str| peer.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if let Some(peer) = all.iter().find(|peer| !has_port(peer)) {
            return wrong(format!("the peer {peer:?} is not of the form host:port"));
        }
        if let Some(pair) = all.windows(2).find(|pair| pair[0] == pair[1]) {
            return wrong(format!("the list of peers has {} twice", pair[0]));
        }
        if all.len() > MAX_PEERS {
            return wrong(format!("the list has {} peers, and the limit is {MAX_PEERS}; use 3 or 5", all.len()));
        }
        if !all.is_empty() && !all.contains(&config.address) {
            let own = &config.address;
            return wrong(format!(
                "the list of peers lacks this name server, {own}; add it, or name it with --advertise"
            ));
        }
        if all.len() == 1 {
            all.clear();
        }
        Ok(Self { all, own: config.address.clone() })
    }

    /// The place of this name server in the list, from 0.
    pub(crate) fn rank(&self) -> u64 {
        self.all.iter().take_while(|peer| **peer != self.own).count() as u64
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &String> {
        self.all.iter().filter(|peer| **peer != self.own)
    }

    /// Name servers with different lists could form two controllers, so blank ones reject each other by this number.
    pub(crate) fn hash(&self) -> u32 {
        crc32fast::hash(self.all.join(";").as_bytes())
    }
}
