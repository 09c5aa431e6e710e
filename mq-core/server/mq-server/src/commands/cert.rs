//! `mq cert`: creates a cluster's CA and the certificates of its nodes.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use mq_broker::Host;
use mq_net::{CertificateAuthority, CertificateInfo, DEFAULT_NODE_NAME};
use serde_json::json;

use crate::options::settings::data_path_parser;
use crate::options::time::parse_duration;
use crate::output::OutputTable;
use crate::output::timestamp::utc_date;

const CA_NAME: &str = "ca";
const KEY_SUFFIX: &str = "-key";

#[derive(Debug, Args)]
pub(crate) struct CertCommand {
    /// The directory of the CA and the certificates.
    #[arg(long, value_name = "DIR", default_value = "certs", global = true, value_parser = data_path_parser())]
    dir: PathBuf,
    #[command(subcommand)]
    command: CertSubcommand,
}

#[derive(Debug, Subcommand)]
enum CertSubcommand {
    /// Creates a CA as ca.pem and ca-key.pem. It never replaces an existing one.
    Ca {
        /// How long the CA is valid.
        #[arg(long, default_value = "3650d", value_parser = parse_duration)]
        lifetime: Duration,
    },
    /// Issues or renews a node's certificate as NAME.pem and NAME-key.pem. Whoever has both has all rights in the cluster.
    Node {
        /// The name of the files.
        name: String,
        /// The DNS names and IP addresses under which clients reach the node [default: those of the existing certificate].
        hosts: Vec<Host>,
        /// How long the certificate is valid. It ends with the CA at the latest.
        #[arg(long, default_value = "365d", value_parser = parse_duration)]
        lifetime: Duration,
        /// The DNS name that marks the certificates of nodes (tlsNodeName).
        #[arg(long, value_name = "NAME", default_value = DEFAULT_NODE_NAME)]
        tls_node_name: String,
    },
}

pub(crate) fn run(command: &CertCommand) -> Result<OutputTable> {
    match &command.command {
        CertSubcommand::Ca { lifetime } => create_authority(&command.dir, *lifetime),
        CertSubcommand::Node { name, hosts, lifetime, tls_node_name } => {
            issue(&command.dir, name, hosts, tls_node_name, *lifetime)
        }
    }
}

/// The files of a certificate and its key.
fn paths(directory: &Path, name: &str) -> (PathBuf, PathBuf) {
    (directory.join(format!("{name}.pem")), directory.join(format!("{name}{KEY_SUFFIX}.pem")))
}

fn create_authority(directory: &Path, lifetime: Duration) -> Result<OutputTable> {
    let (certificate, key) = paths(directory, CA_NAME);
    for path in [&key, &certificate] {
        ensure!(
            path.symlink_metadata().is_err(),
            "{} exists already, and nodes may depend on it: nothing was written. Create a new CA in another --dir",
            path.display()
        );
    }
    CertificateAuthority::generate(lifetime)?.pem().write(&certificate, &key)?;
    let expires_at = CertificateInfo::read(&certificate)?.expires_at;
    let [certificate, key] = [certificate, key].map(|path| path.display().to_string());
    let text = format!(
        "CA           {certificate}, valid until {}; give it to every node and client\n\
         key          {key}; only `mq cert node` needs it, so keep it off the servers",
        utc_date(expires_at)
    );
    Ok(OutputTable::report(text, json!({"certificate": certificate, "key": key, "expiresAt": rfc3339(expires_at)})))
}

fn issue(directory: &Path, name: &str, hosts: &[Host], node_name: &str, lifetime: Duration) -> Result<OutputTable> {
    ensure!(
        is_valid_name(name),
        "{name:?} cannot name a node's files: use letters, digits and . _ -, but neither {CA_NAME} nor the ending {KEY_SUFFIX}"
    );
    ensure!(
        !hosts.iter().any(Host::is_unspecified),
        "no client can dial 0.0.0.0 or ::, so name the node's real addresses"
    );
    let (ca, ca_key) = paths(directory, CA_NAME);
    let authority = CertificateAuthority::load(&ca, &ca_key)
        .with_context(|| format!("{} has no usable CA (`mq cert ca` creates one)", directory.display()))?;
    let (certificate, key) = paths(directory, name);
    let is_renewal = certificate.exists();
    let names = if hosts.is_empty() && is_renewal {
        CertificateInfo::read(&certificate)?.names
    } else {
        hosts.iter().map(Host::to_string).collect()
    };
    let names: Vec<&str> = names.iter().map(String::as_str).filter(|name| *name != node_name).collect();
    let remaining = CertificateInfo::read(&ca)?.expires_at.duration_since(SystemTime::now()).unwrap_or_default();
    authority.issue_node(&names, node_name, lifetime.min(remaining))?.write(&certificate, &key)?;
    let expires_at = CertificateInfo::read(&certificate)?.expires_at;
    let action = if is_renewal { "renewed" } else { "issued" };
    let host_list = if names.is_empty() {
        "none, so it serves a tool but no server that clients verify".into()
    } else {
        names.join(" ")
    };
    let [ca, certificate, key] = [ca, certificate, key].map(|path| path.display().to_string());
    let text = format!(
        "{action:12} {certificate}, valid until {}\n\
         hosts        {host_list}\n\
         flags        --tls-ca {ca} --tls-cert {certificate} --tls-key {key}",
        utc_date(expires_at)
    );
    let document = json!({
        "ca": ca,
        "certificate": certificate,
        "key": key,
        "hosts": names,
        "renewed": is_renewal,
        "expiresAt": rfc3339(expires_at),
    });
    Ok(OutputTable::report(text, document))
}

/// No name may lead to a file of the CA or to another node's key, also on a file system that ignores case.
fn is_valid_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_plain && !name.is_empty() && name != CA_NAME && !name.ends_with(KEY_SUFFIX)
}

fn rfc3339(time: SystemTime) -> String {
    jiff::Timestamp::try_from(time).unwrap_or(jiff::Timestamp::MAX).to_string()
}
