//! `endpoint.json` in a store: how a tool on this machine reaches the server that has the store open. It holds paths and
//! addresses, and no secret.

use std::fs;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result};
use mq_auth::AuthenticationMode;
use mq_broker::BrokerConfig;
use mq_client::SecurityOptions;
use mq_net::{NodeTls, TlsConnector};
use serde::{Deserialize, Serialize};

const FILE: &str = "endpoint.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoreEndpoint {
    pub(crate) address: EndpointAddress,
    pub(crate) authentication: AuthenticationMode,
    /// `None` if the server recognizes no node.
    pub(crate) node: Option<NodeFiles>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum EndpointAddress {
    Broker(String),
    /// Those of `mq up --nodes`, in the form of `NAMESRV_ADDR`.
    NameServers(String),
}

/// The files with which a process acts as a node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeFiles {
    pub(crate) ca: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    node_name: String,
}

impl NodeFiles {
    /// Returns the files of a broker whose security is resolved. A self-signed certificate is its own CA.
    pub(crate) fn of(config: &BrokerConfig) -> Option<Self> {
        config.security.tls.as_ref()?;
        let settings = &config.security_settings;
        let self_signed = [NodeTls::CERTIFICATE_FILE, NodeTls::CERTIFICATE_FILE, NodeTls::KEY_FILE];
        let paths = match (&settings.ca, &settings.certificate, &settings.key) {
            (Some(ca), Some(certificate), Some(key)) => [ca, certificate, key].map(PathBuf::clone),
            (None, None, None) => self_signed.map(|name| config.tls_directory().join(name)),
            _ => return None,
        };
        let [ca, certificate, key] = paths.map(|path| absolute(&path).unwrap_or(path));
        Some(Self { ca, certificate, key, node_name: settings.node_name.clone() })
    }

    /// Returns the options with which this process is a client of its own broker.
    pub(crate) fn own_client_options(config: &BrokerConfig) -> Result<SecurityOptions> {
        match Self::of(config) {
            Some(node) if config.security.tls_mode().connects_with_tls() => node.client_options(),
            _ => Ok(SecurityOptions::default()),
        }
    }

    pub(crate) fn client_options(&self) -> Result<SecurityOptions> {
        Ok(SecurityOptions::default().tls(TlsConnector::for_node(
            &self.ca,
            &self.certificate,
            &self.key,
            &self.node_name,
        )?))
    }
}

impl StoreEndpoint {
    /// Describes the server of `config`, whose security is resolved. A server starts without the file, for example on a full disk.
    pub(crate) fn save(config: &BrokerConfig, address: EndpointAddress) {
        let endpoint = Self { address, authentication: config.security.authentication, node: NodeFiles::of(config) };
        let path = config.store_root.join(FILE);
        let save = || -> Result<()> { Ok(mq_files::replace(&path, &serde_json::to_vec(&endpoint)?)?) };
        if let Err(error) = save() {
            // The file of an earlier start could lead a tool to another server.
            let _ = fs::remove_file(&path);
            tracing::warn!("cannot write {}: {error}. `mq user` and `mq acl` need --namesrv", path.display());
        }
    }

    pub(crate) fn read(store: &Path) -> Result<Self> {
        let path = store.join(FILE);
        let read = || -> Result<Self> { Ok(serde_json::from_slice(&fs::read(&path)?)?) };
        read().with_context(|| format!("cannot read {}", path.display()))
    }
}
