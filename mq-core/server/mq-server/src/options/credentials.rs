//! Who a tool is and whom it trusts: flags, else the environment, else the credentials that `mq user add --super` has saved.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use mq_broker::BrokerConfig;
use mq_client::{CallError, ClientError, Credentials, SecurityOptions, SendError};
use mq_net::{Connector, NodeTls, TlsConnector};
use serde::{Deserialize, Serialize};

use super::security::HELP_HEADING;

/// How long a server has to prove that saved credentials belong to it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default, Args)]
pub(crate) struct ClientSecurityFlags {
    /// Sign requests as this user [default: MQ_ACCESS_KEY, or the saved user of a server on this machine].
    #[arg(long, value_name = "USER", global = true, help_heading = HELP_HEADING)]
    access_key: Option<String>,
    /// The file with that user's secret key [default: MQ_SECRET_KEY_FILE, or the secret in MQ_SECRET_KEY].
    #[arg(long, value_name = "FILE", global = true, help_heading = HELP_HEADING)]
    secret_key_file: Option<String>,
    /// Connect with TLS, and trust the CAs in this file [default: MQ_CA_FILE].
    #[arg(long, value_name = "FILE", global = true, help_heading = HELP_HEADING)]
    tls_ca: Option<String>,
    /// Act as a node, with all rights, by this certificate [default: MQ_CERT_FILE].
    #[arg(long, value_name = "FILE", global = true, help_heading = HELP_HEADING)]
    tls_cert: Option<String>,
    /// The certificate's private key [default: MQ_KEY_FILE].
    #[arg(long, value_name = "FILE", global = true, help_heading = HELP_HEADING)]
    tls_key: Option<String>,
}

impl ClientSecurityFlags {
    pub(crate) fn are_given(&self) -> bool {
        [&self.access_key, &self.secret_key_file, &self.tls_ca, &self.tls_cert, &self.tls_key]
            .iter()
            .any(|flag| flag.is_some())
    }

    /// Returns the options for the servers at `addresses`, which are separated by `;`.
    pub(crate) async fn resolve(&self, addresses: &str) -> Result<SecurityOptions> {
        Ok(self.resolve_with_store(addresses).await?.0)
    }

    /// Also returns the store whose saved credentials are used.
    pub(crate) async fn resolve_with_store(&self, addresses: &str) -> Result<(SecurityOptions, Option<PathBuf>)> {
        let given = SecurityOptions::from_variables(|name| self.variable(name))?;
        if given.signer().is_some() || given.uses_tls() {
            return Ok((given, None));
        }
        Ok(match find_saved_server(addresses).await? {
            Some(SavedServer { store, tls, credentials }) => (given.tls(tls).credentials(credentials), Some(store)),
            None => (given, None),
        })
    }

    /// Returns an environment variable, or the flag that overrides it.
    fn variable(&self, name: &str) -> Option<String> {
        let flag = match name {
            "MQ_SECRET_KEY" if self.secret_key_file.is_some() => return None,
            "MQ_ACCESS_KEY" => self.access_key.clone(),
            "MQ_SECRET_KEY_FILE" => self.secret_key_file.clone(),
            "MQ_CA_FILE" => self.tls_ca.clone(),
            "MQ_CERT_FILE" => self.tls_cert.clone(),
            "MQ_KEY_FILE" => self.tls_key.clone(),
            _ => None,
        };
        flag.or_else(|| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }
}

/// Says how a tool gets credentials, if a server has rejected a request that had none.
pub(crate) fn with_credentials_hint(error: anyhow::Error) -> anyhow::Error {
    if error.chain().any(is_unsigned) {
        error.context(
            "this cluster needs credentials: set MQ_ACCESS_KEY, MQ_SECRET_KEY_FILE and MQ_CA_FILE, \
             or give a node certificate with --tls-cert, --tls-key and --tls-ca. \
             On a broker's machine, `mq user add NAME --super --store DIRECTORY` creates an administrator",
        )
    } else {
        error
    }
}

fn is_unsigned(error: &(dyn std::error::Error + 'static)) -> bool {
    error.downcast_ref::<ClientError>().is_some_and(ClientError::is_unsigned)
        || error.downcast_ref::<CallError>().is_some_and(CallError::is_unsigned)
        || error.downcast_ref::<SendError>().is_some_and(SendError::is_unsigned)
}

/// A server for which this OS user has saved credentials.
pub(crate) struct SavedServer {
    store: PathBuf,
    /// Trusts this server only, and presents no certificate.
    pub(crate) tls: TlsConnector,
    credentials: Credentials,
}

/// Finds the store whose certificate a server at `addresses` has.
pub(crate) async fn find_saved_server(addresses: &str) -> Result<Option<SavedServer>> {
    for (store, user) in SavedCredentials::load()?.stores {
        if let Some(tls) = trust_only(&store)
            && is_trusted(&tls, addresses).await
        {
            return Ok(Some(SavedServer {
                store,
                tls,
                credentials: Credentials::new(user.access_key, user.secret_key),
            }));
        }
    }
    Ok(None)
}

/// Trusts nothing but the self-signed certificate of `store`, so that no other server ever gets a signature.
fn trust_only(store: &Path) -> Option<TlsConnector> {
    let config = BrokerConfig { store_root: store.to_owned(), ..BrokerConfig::default() };
    let certificate = config.tls_directory().join(NodeTls::CERTIFICATE_FILE);
    // Somebody else may have put a store at the path of a deleted one.
    let is_ours = fs::metadata(&certificate).ok()?.uid() == rustix::process::geteuid().as_raw();
    if is_ours { TlsConnector::from_ca_file(&certificate).ok() } else { None }
}

/// Returns true if one of the servers completes a handshake. It gets no request.
async fn is_trusted(tls: &TlsConnector, addresses: &str) -> bool {
    let connector = Connector::with_tls(tls.clone()).timeout(PROBE_TIMEOUT);
    for address in addresses.split(';').map(str::trim).filter(|address| !address.is_empty()) {
        if Box::pin(connector.connect(address)).await.is_ok() {
            return true;
        }
    }
    false
}

/// One Super user for each store of this OS user. The file has their secrets, so only its owner can read it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SavedCredentials {
    /// By the store's canonical path. Saving drops the stores that are gone.
    stores: BTreeMap<PathBuf, SavedUser>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedUser {
    access_key: String,
    secret_key: String,
}

impl SavedCredentials {
    /// `None` if this OS user has no home directory.
    pub(crate) fn path() -> Option<PathBuf> {
        let directory = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let configuration = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
        Some(configuration.join("checkback/credentials.json"))
    }

    pub(crate) fn load() -> Result<Self> {
        let Some(path) = Self::path() else { return Ok(Self::default()) };
        let json = match mq_files::read_text(&path) {
            // A container or a service often inherits a home directory that it cannot enter.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
                ) =>
            {
                return Ok(Self::default());
            }
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // The parser's own error could quote a secret.
        serde_json::from_str(&json)
            .map_err(|error| anyhow!("{} is damaged at line {}; correct or delete it", path.display(), error.line()))
    }

    pub(crate) fn user_of(&self, store: &Path) -> Option<&str> {
        self.stores.get(&store.canonicalize().ok()?).map(|user| user.access_key.as_str())
    }

    /// Saves a user's name and secret for `store`, or with `None` forgets them. Returns the file.
    pub(crate) fn save(mut self, store: &Path, user: Option<(&str, &str)>) -> Result<PathBuf> {
        let path = Self::path().context("neither XDG_CONFIG_HOME nor HOME is set")?;
        let store = store.canonicalize()?;
        self.stores.retain(|other, _| *other != store && other.exists());
        self.stores.extend(
            user.map(|(name, secret)| (store, SavedUser { access_key: name.into(), secret_key: secret.into() })),
        );
        mq_files::replace_private(&path, &serde_json::to_vec_pretty(&self)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }
}
