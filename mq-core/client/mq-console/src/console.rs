//! What every handler gets: the clients of its visitor, and the queries with which most handlers begin.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use mq_admin::{Admin, Master, RuntimeStats};
use mq_auth::Credentials;
use mq_client::{ClientError, ClientOptions, SecurityOptions};
use mq_net::TlsConnector;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::command_lines::CommandLineFactory;
use crate::error_text::sentence;
use crate::problem::{ApiError, ProblemKind, is_denial};
use crate::seen_nodes::SeenNodes;

/// A broker in trouble is slow, and a change waits for its disk.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// The name servers, in the form of `NAMESRV_ADDR`.
    pub name_servers: String,
    /// Connects to name servers and brokers. One with a certificate is rejected, because every visitor would be a node.
    pub tls: Option<TlsConnector>,
    /// True if other machines may read without a login, as far as the brokers let them.
    pub is_exposed: bool,
    /// True if not even this machine or a user may change something.
    pub is_read_only: bool,
    /// The settings of Checkback's broker.
    pub setting_docs: Vec<SettingDoc>,
}

/// What a key of `broker.conf` means.
#[derive(Clone, Debug)]
pub struct SettingDoc {
    pub key: &'static str,
    pub default: &'static str,
    pub help: &'static str,
    /// The allowed values.
    pub expected: String,
    pub change: SettingEffectTime,
    /// True if Checkback's slaves copy a change from their master.
    pub is_replicated: bool,
}

/// When the change of a setting takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum SettingEffectTime {
    AtOnce,
    NextStart,
    Never,
}

/// Each session has its own, so that users share no connection and no cache. Visitors without a session share one.
#[derive(Clone)]
pub(crate) struct Console(Arc<ConsoleInner>);

pub(crate) struct ConsoleInner {
    pub(crate) admin: Admin,
    /// Has the default timeout of three seconds. It is for requests whose failure a page shows as "No response".
    pub(crate) fast_admin: Admin,
    pub(crate) lines: CommandLineFactory,
    pub(crate) seen_nodes: Mutex<SeenNodes>,
    is_logged_in: bool,
    options: Arc<ConsoleOptions>,
}

impl Deref for Console {
    type Target = ConsoleInner;

    fn deref(&self) -> &ConsoleInner {
        &self.0
    }
}

impl Console {
    /// Makes clients that sign with `credentials`, or that do not sign. They take nothing from the environment, where
    /// the credentials of the operator who started the console may be.
    pub(crate) fn new(options: Arc<ConsoleOptions>, credentials: Option<Credentials>) -> Result<Self, ClientError> {
        let is_logged_in = credentials.is_some();
        let security = options.tls.clone().into_iter().fold(SecurityOptions::default(), SecurityOptions::tls);
        let security = credentials.into_iter().fold(security, SecurityOptions::credentials);
        let client = ClientOptions::new(&options.name_servers).security(security);
        let admin = Admin::new(ClientOptions { request_timeout: REQUEST_TIMEOUT, ..client.clone() })?;
        let fast_admin = Admin::new(client)?;
        let lines = CommandLineFactory { name_servers: options.name_servers.clone() };
        Ok(Self(Arc::new(ConsoleInner {
            admin,
            fast_admin,
            lines,
            seen_nodes: Mutex::default(),
            is_logged_in,
            options,
        })))
    }

    pub(crate) fn setting_doc(&self, key: &str) -> Option<&SettingDoc> {
        self.options.setting_docs.iter().find(|doc| doc.key == key)
    }

    /// Returns all masters. There is at least one.
    pub(crate) async fn masters(&self) -> Result<Vec<Master>, ApiError> {
        self.admin.masters().await.map_err(|error| match is_denial(&error) {
            true => ApiError::from(error),
            false => ApiError::new(ProblemKind::Unreachable, sentence(&error)),
        })
    }

    /// Only Checkback's brokers allow a login. So a user needs no Get on the cluster to learn this.
    pub(crate) async fn is_checkback(&self, master: &Master) -> Result<bool, ClientError> {
        Ok(self.is_logged_in || RuntimeStats(&self.admin.runtime(master).await?).is_checkback())
    }

    pub(crate) async fn are_checkback(&self, masters: &[Master]) -> Result<bool, ClientError> {
        Ok(!try_join_all(masters.iter().map(|master| self.is_checkback(master))).await?.contains(&false))
    }

    /// Returns the master for one of Checkback's own requests, and the names of all masters. Without a name it prefers
    /// one that supports such requests.
    pub(crate) async fn choose_master(&self, name: Option<&str>) -> Result<(Master, Vec<String>), ApiError> {
        let mut masters = self.masters().await?;
        let names: Vec<String> = masters.iter().map(|master| master.name.clone()).collect();
        if let Some(name) = name {
            let missing = || ApiError::not_found(format!("{name} has no master; the masters are {}", names.join(", ")));
            return Ok((masters.into_iter().find(|master| master.name == name).ok_or_else(missing)?, names));
        }
        while masters.len() > 1 && !self.is_checkback(&masters[0]).await.unwrap_or(false) {
            masters.remove(0);
        }
        Ok((masters.remove(0), names))
    }
}
