//! Loads the broker's settings. Each source overrides the one before it: defaults, `broker.conf`, changes by tools,
//! environment, command line.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use mq_broker::config::{check_data_path, is_secret, java_properties, key_of_variable};
use mq_broker::{BrokerConfig, ConfigWarning, Host};
use mq_client::local_ip_for;
use mq_store::{FileBackend, OpenError, check_compatibility};

use super::environment::{self, SETTING_PREFIX};

const PINNED_SOURCES: &str = "invalid setting in a flag or an MQ_CONF_ variable";

#[derive(Debug, Default, Args)]
pub(crate) struct BrokerConfigOptions {
    /// A file of settings under RocketMQ's names. Flags and environment variables override it.
    #[arg(short, long, value_name = "broker.conf")]
    pub(crate) config: Option<PathBuf>,
    /// A setting of broker.conf; may be given several times. It overrides the variable MQ_CONF_KEY, the file, and changes by tools.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// The directory of messages and tables (storePathRootDir) [default: ~/store].
    #[arg(long, value_name = "DIR")]
    pub(crate) store: Option<PathBuf>,
    /// The address to listen on (bindAddress) [default: 127.0.0.1].
    #[arg(long)]
    pub(crate) bind: Option<Host>,
    /// The broker's port (listenPort) [default: 10911]; 0 means any free port.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// A port for gRPC clients (grpcServerPort) [default: 8081 if the broker's port is 10911]; 0 opens none. The broker's
    /// port always serves gRPC, too.
    #[arg(long)]
    pub(crate) grpc_port: Option<u16>,
}

pub(crate) fn load(options: &BrokerConfigOptions) -> Result<BrokerConfig> {
    load_with_name_servers(options, None)
}

/// Loads the settings for a command that has `-n`, whose value overrides `namesrvAddr`.
pub(crate) fn load_with_name_servers(
    options: &BrokerConfigOptions,
    name_servers: Option<&str>,
) -> Result<BrokerConfig> {
    let mut config = BrokerConfig::unnamed();
    if let Some(path) = &options.config {
        let text = read_file(path)?;
        let warnings = config.apply(&text).with_context(|| format!("{}", path.display()))?;
        for warning in warnings {
            tracing::warn!(file = %path.display(), "{warning}");
        }
    }
    let mut pinned = pinned(options)?;
    pinned.extend(name_servers.map(|addresses| ("namesrvAddr".to_owned(), addresses.to_owned())));
    for warning in config.pin(pinned).context(PINNED_SOURCES)? {
        if matches!(warning, ConfigWarning::Unknown { .. }) {
            bail!("{PINNED_SOURCES}: {warning}");
        }
        tracing::warn!("{warning}");
    }
    if let Some(store) = &options.store {
        check_data_path(store).with_context(|| format!("--store or MQ_STORE is {}", store.display()))?;
        config.store_root.clone_from(store);
    }
    reject_incompatible_store(&config.store_root)?;
    config.apply_changed()?;
    config.resolve_names()?;
    if let Some(host) = &options.bind {
        config.bind_address = host.clone();
    }
    if let Some(port) = options.port {
        config.listen_port = port;
    }
    config.grpc_port = options.grpc_port.or(config.grpc_port);
    Ok(config)
}

/// Parses a flag that names where data is created. No shell expands `--flag=~/data`, or a variable in a service's file.
pub(crate) fn data_path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path: PathBuf| check_data_path(&path).map(|()| path))
}

/// Returns the text of a `broker.conf`.
pub(crate) fn read_file(path: &Path) -> Result<String> {
    let text = mq_files::read_commented_text(path, java_properties::parse);
    text.with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the settings of `MQ_CONF_` variables and of `--set`.
pub(crate) fn pinned(options: &BrokerConfigOptions) -> Result<BTreeMap<String, String>> {
    merge(&environment::variables(), &options.set)
}

/// No error quotes a value, which may be a secret.
fn merge(variables: &BTreeMap<String, String>, assignments: &[String]) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix(SETTING_PREFIX) else { continue };
        let key = key_of_variable(name).map_err(|unknown| anyhow!("{variable}: {unknown}"))?;
        let is_new = settings.insert(key.to_owned(), value.trim().to_owned()).is_none();
        ensure!(is_new, "{variable} and another {SETTING_PREFIX} variable both set {key}: remove one");
    }
    let is_key = |key: &str| key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    for assignment in assignments {
        let (key, value) =
            assignment.split_once('=').filter(|(key, _)| is_key(key)).context("--set needs KEY=VALUE")?;
        ensure!(
            !is_secret(key),
            "--set {key} shows a password to everybody who lists processes: use {SETTING_PREFIX}{key} or broker.conf"
        );
        settings.insert(key.to_owned(), value.trim().to_owned());
    }
    Ok(settings)
}

/// Runs before a command reads or writes any file of the store, such as its users or certificates. The command itself
/// reports a directory that it cannot read.
fn reject_incompatible_store(root: &Path) -> Result<(), OpenError> {
    // A backend creates a missing directory.
    let Some(Ok(backend)) = root.is_dir().then(|| FileBackend::new(root)) else { return Ok(()) };
    match check_compatibility(&backend) {
        Err(OpenError::Disk(_)) => Ok(()),
        checked => checked,
    }
}

/// An address that nobody has (RFC 5737). The route to it tells which address this machine uses in the network.
pub(crate) const NETWORK: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Chooses the advertised address of a broker that listens on every address and has no `brokerIP1`: the one from which this
/// machine reaches its name servers, or else the network. Apache RocketMQ takes the address of a network card.
pub(crate) fn find_own_address(config: &mut BrokerConfig) {
    if !config.bind_address.is_unspecified() || config.advertised_host.is_some() {
        return;
    }
    let name_servers = config.name_servers.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    let own = name_servers.chain([NETWORK]).filter_map(|target| local_ip_for(target).ok());
    config.advertised_host = own.into_iter().find(|ip| !ip.is_loopback()).map(Host::from);
}

/// Clients with `vipChannelEnabled` subtract this from the broker's port.
const VIP_DISTANCE: u16 = 2;

/// Returns `None` for a port that the system chooses, because another process may have the port below it.
pub(crate) fn vip_port(config: &BrokerConfig) -> Option<u16> {
    config.listen_port.checked_sub(VIP_DISTANCE).filter(|port| *port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_conf(text: &str, port: Option<u16>) -> Result<BrokerConfig> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("broker.conf");
        std::fs::write(&path, text).expect("written");
        let store = Some(directory.path().join("store"));
        load(&BrokerConfigOptions { config: Some(path), store, port, ..BrokerConfigOptions::default() })
    }

    #[test]
    fn the_command_line_wins_over_the_file_and_the_file_over_defaults() {
        assert_eq!(with_conf("", None).expect("valid").listen_port, 10911);
        assert_eq!(with_conf("listenPort=1", None).expect("valid").listen_port, 1);
        assert_eq!(with_conf("listenPort=1", Some(2)).expect("valid").listen_port, 2);
    }

    #[test]
    fn usual_grpc_port_is_opened_only_beside_the_usual_broker_port() {
        for (text, port, expected) in [
            ("", None, Some(8081)),
            ("", Some(0), None),
            ("listenPort=10921", None, None),
            ("grpcServerPort=8081", Some(10921), Some(8081)),
            ("grpcServerPort=0", None, None),
            ("grpcServerPort=10911", None, None),
        ] {
            assert_eq!(with_conf(text, port).expect("valid").port_for_grpc(), expected, "{text} {port:?}");
        }
    }

    fn merged(variables: &[(&str, &str)], assignment: &str) -> String {
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        merge(&variables, &[assignment.to_owned()]).map_or_else(|error| error.to_string(), java_properties::print)
    }

    #[test]
    fn set_overrides_variables_of_either_spelling() {
        let variables = [("MQ_CONF_BROKER_IP1", "pod-0"), ("MQ_CONF_brokerName", "a"), ("MQ_PORT", "1")];
        assert_eq!(merged(&variables, "brokerName=b"), "brokerIP1=pod-0\nbrokerName=b\n");
    }

    #[test]
    fn misspelt_variable_is_rejected_with_a_suggestion() {
        assert_eq!(
            merged(&[("MQ_CONF_FLUSH_DISK_TYP", "x")], "brokerName=b"),
            "MQ_CONF_FLUSH_DISK_TYP: unknown key FLUSH_DISK_TYP; did you mean flushDiskType?"
        );
    }

    #[test]
    fn password_in_a_flag_is_rejected_without_quoting_it() {
        for assignment in ["initAuthenticationUser=hunter2", "initAuthenticationUser:hunter2="] {
            let error = merged(&[], assignment);
            assert!(error.starts_with("--set ") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn invalid_setting_error_names_file_and_key() {
        let error = format!("{:#}", with_conf("listenPort=x", None).expect_err("no port"));
        assert!(error.ends_with("broker.conf: listenPort=x: a port is expected"), "{error}");
    }
}
