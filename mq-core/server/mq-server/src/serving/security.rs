//! Resolves a server's authentication and TLS, and gives advice if the server may not listen on a network.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use mq_broker::{BrokerConfig, Host, Security, SecuritySettings, read_user_table};

use super::listen::Exposure;
use crate::options::security::ServerSecurityFlags;
use crate::options::servers::UpOptions;
use crate::store_directory::{is_in_use, nodes};

const CLUSTER_ADVICE: &str = "To secure a cluster, create certificates with `mq cert ca` and `mq cert node NAME HOST`, and start every \
    server with --tls-ca, --tls-cert and --tls-key.";
const UNUSABLE_SETTINGS: &str =
    "the security settings (tlsCertPath, tlsKeyPath, tlsCaPath and the modes) cannot be used";

/// Decides where `mq broker` or `mq namesrv` may listen.
pub(crate) fn cluster_exposure(
    flags: &ServerSecurityFlags,
    settings: &SecuritySettings,
    has_users: bool,
) -> Result<Exposure> {
    exposure_with(flags, settings, has_users, CLUSTER_ADVICE)
}

/// `advice` is for a server that would be safe with a user or a CA. Other servers have a setting that lowers a mode.
fn exposure_with(
    flags: &ServerSecurityFlags,
    settings: &SecuritySettings,
    has_users: bool,
    advice: &str,
) -> Result<Exposure> {
    let (authentication, tls_mode) = settings.modes(has_users)?;
    let is_lowered = settings.authentication_mode.is_some()
        || settings.tls_mode.is_some()
        || settings.authentication_enabled.is_some();
    let advice = if is_lowered { "Set authenticationMode and tlsMode to enforcing." } else { advice };
    Ok(Exposure::new(flags.exposure, authentication, tls_mode).with_advice(advice))
}

/// Decides where the servers of `mq up` may listen.
pub(crate) fn up_exposure(options: &UpOptions, config: &BrokerConfig, has_users: bool) -> Result<Exposure> {
    let paths = [("-c", &options.store.config), ("--store", &options.store.store)];
    let flags: Vec<String> =
        paths.iter().filter_map(|(flag, path)| Some(format!(" {flag} {}", path.as_ref()?.display()))).collect();
    let flags = flags.concat();
    let nodes = if options.nodes == 1 { String::new() } else { format!(" --nodes {}", options.nodes) };
    let brokers = if options.brokers == 1 { String::new() } else { format!(" --brokers {}", options.brokers) };
    let advice = format!(
        "These two commands start it with authentication and TLS (in containers, give both the same volume):\n\n    \
         mq user add admin --super{flags}\n    mq up --bind {}{nodes}{brokers}{flags}\n",
        config.bind_address
    );
    exposure_with(&options.security, &config.security_settings, has_users, &advice)
}

/// Checks a server that shares its cluster with other processes. A self-signed certificate cannot identify it to them.
pub(crate) fn require_ca(settings: &SecuritySettings, has_users: bool) -> Result<()> {
    let (_, tls_mode) = settings.modes(has_users)?;
    ensure!(settings.ca.is_some() || !tls_mode.connects_with_tls(), settings.missing_ca_error());
    Ok(())
}

/// Fails if the user file is damaged, which must never mean that there are no users.
pub(crate) fn has_users(config: &BrokerConfig) -> Result<bool> {
    Ok(!read_user_table(&config.store_root)?.is_empty())
}

/// Loads or generates a broker's certificate.
pub(crate) fn resolve_broker(config: &BrokerConfig) -> Result<Security> {
    reject_store_in_use(config)?;
    // Invalid settings must leave no files behind. The node checks the disk's size later.
    config.check(u64::MAX).with_context(|| format!("cannot start on {}", config.store_root.display()))?;
    Security::resolve(config).context(UNUSABLE_SETTINGS)
}

/// Loads or generates the certificate that all children of `mq up --nodes` share.
pub(crate) fn resolve_local_group(config: &BrokerConfig, has_users: bool) -> Result<Security> {
    reject_store_in_use(config)?;
    let hosts = config.advertised_host.iter().chain([&config.bind_address]);
    config.security_settings.resolve(has_users, &config.tls_directory(), hosts).context(UNUSABLE_SETTINGS)
}

/// A start with other addresses would replace the self-signed certificate of the server that runs.
fn reject_store_in_use(config: &BrokerConfig) -> Result<()> {
    let is_free = !nodes::stores(&config.store_root).iter().any(|store| is_in_use(store));
    ensure!(is_free, "cannot start on {}: another process has this store open", config.store_root.display());
    Ok(())
}

/// A name server has no store, so its self-signed certificate is kept nowhere.
pub(crate) fn resolve_name_server(settings: &SecuritySettings, host: &Host) -> Result<Security> {
    let directory = tempfile::tempdir();
    // Configured files need no directory. Without them, the server warns that it cannot write, and starts without TLS.
    let path = directory.as_ref().map_or(Path::new("/dev/null"), tempfile::TempDir::path);
    Ok(settings.resolve(false, path, [host])?)
}
