//! Certificates and users for real `mq` processes. It manages users with `mq user` and `mq acl`, as an operator does.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_client::SecurityOptions;
use mq_net::{CertificateAuthority, DEFAULT_NODE_NAME};

use crate::process::{MqProcess, mq_binary};

const LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Where users are changed.
#[derive(Clone, Copy, Debug)]
pub enum UserTarget<'a> {
    /// The store of a single broker, running or not. A user that is added before the start is known everywhere at `ready`.
    Store(&'a Path),
    /// The masters that are registered at this name server. Name servers learn of a change a moment later.
    NameServer(SocketAddr),
}

/// A CA, and one node certificate that all servers of a test share.
#[derive(Clone, Debug)]
pub struct TestSecurity {
    directory: PathBuf,
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl TestSecurity {
    /// The Super user of [`TestSecurity::mq`].
    pub const ADMIN: &str = "admin";

    /// Writes the files below `directory`. The certificate is valid for `localhost` and `127.0.0.1`.
    pub fn new(directory: &Path) -> Result<Self> {
        Self::for_hosts(directory, &["localhost", "127.0.0.1"])
    }

    /// Writes the files below `directory`. The certificate is valid for these DNS names and IP addresses.
    pub fn for_hosts(directory: &Path, hosts: &[&str]) -> Result<Self> {
        let directory = directory.join("security");
        fs::create_dir_all(&directory)?;
        let [ca, certificate, key] = ["ca.pem", "node.pem", "node-key.pem"].map(|name| directory.join(name));
        let authority = CertificateAuthority::generate(LIFETIME)?;
        authority.pem().write(&ca, &directory.join("ca-key.pem"))?;
        authority.issue_node(hosts, DEFAULT_NODE_NAME, LIFETIME)?.write(&certificate, &key)?;
        Ok(Self { directory, ca, certificate, key })
    }

    /// The secret key that [`TestSecurity::add_user`] gives this user.
    #[must_use]
    pub fn secret(user: &str) -> String {
        format!("secret-of-{user}-for-tests")
    }

    /// Lines for a broker.conf. They make authentication and TLS `enforcing`, unless other lines set the modes.
    #[must_use]
    pub fn broker_conf(&self) -> String {
        let [ca, certificate, key] = [&self.ca, &self.certificate, &self.key].map(|path| path.display());
        format!("tlsCaPath={ca}\ntlsCertPath={certificate}\ntlsKeyPath={key}\n")
    }

    /// The flags that give the CA, the certificate and the key to `mq namesrv`, `mq broker` or `mq up`.
    #[must_use]
    pub fn server_arguments(&self) -> Vec<String> {
        let flags = [("--tls-ca", &self.ca), ("--tls-cert", &self.certificate), ("--tls-key", &self.key)];
        flags.into_iter().flat_map(|(flag, path)| [flag.to_owned(), path.display().to_string()]).collect()
    }

    /// The environment of a tool or service that connects with TLS as this user.
    #[must_use]
    pub fn user_environment(&self, user: &str) -> Vec<(&'static str, String)> {
        vec![
            ("MQ_CA_FILE", self.ca.display().to_string()),
            ("MQ_ACCESS_KEY", user.to_owned()),
            ("MQ_SECRET_KEY", Self::secret(user)),
        ]
    }

    /// The environment of a tool that connects as a node, which has all rights.
    #[must_use]
    pub fn node_environment(&self) -> Vec<(&'static str, String)> {
        let files = [("MQ_CA_FILE", &self.ca), ("MQ_CERT_FILE", &self.certificate), ("MQ_KEY_FILE", &self.key)];
        files.into_iter().map(|(name, path)| (name, path.display().to_string())).collect()
    }

    /// Prepares a secured `mq up` with the Super user [`TestSecurity::ADMIN`], as [`MqProcess::new`] prepares an open one.
    pub fn mq(&self, directory: &Path, configuration: &str) -> Result<MqProcess> {
        let mq = MqProcess::new(directory, &format!("{}{configuration}", self.broker_conf()))?;
        self.add_super_user(UserTarget::Store(&mq.store()), Self::ADMIN)?;
        Ok(mq)
    }

    pub fn add_super_user(&self, target: UserTarget<'_>, user: &str) -> Result<()> {
        self.run(target, &["user", "add", user, "--super", "--secret-file", &self.secret_file(user)?]).map(drop)
    }

    /// Adds a normal user with Pub and Sub on `resources`, such as `Topic:orders` and `Group:*`.
    pub fn add_user(&self, target: UserTarget<'_>, user: &str, resources: &[&str]) -> Result<()> {
        self.run(target, &["user", "add", user, "--secret-file", &self.secret_file(user)?])?;
        if !resources.is_empty() {
            self.run(target, &[&["acl", "allow", user, "Pub,Sub"][..], resources].concat())?;
        }
        Ok(())
    }

    /// Runs `mq user …` or `mq acl …` as a node, and returns its stdout.
    pub fn run(&self, target: UserTarget<'_>, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(mq_binary()?);
        // Saved credentials must not reach the home directory.
        command.args(arguments).envs(self.node_environment()).env("XDG_CONFIG_HOME", &self.directory);
        match target {
            UserTarget::Store(store) => command.args([OsStr::new("--store"), store.as_os_str()]),
            UserTarget::NameServer(address) => command.args(["-n", &address.to_string()]),
        };
        let output = command.output().context("mq does not start")?;
        ensure!(output.status.success(), "mq {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn secret_file(&self, user: &str) -> Result<String> {
        let path = self.directory.join(format!("{user}.secret"));
        fs::write(&path, Self::secret(user))?;
        Ok(path.display().to_string())
    }
}

/// Returns the options of a client that has this environment.
pub fn security_options(environment: &[(&str, String)]) -> Result<SecurityOptions> {
    let lookup = |name: &str| environment.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone());
    Ok(SecurityOptions::from_variables(lookup)?)
}
