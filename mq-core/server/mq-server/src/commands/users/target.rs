//! Where `mq user` and `mq acl` act: in the file of a stopped store, through the server that has a store open, or at the masters
//! of a cluster. Each command says on stderr which it was.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::{Admin, BrokerResults, UserAdmin};
use mq_auth::{UserError, UserTable};
use mq_broker::{BrokerConfig, edit_user_table, read_user_table};
use mq_client::ClientOptions;
use mq_protocol::body::{AccessExplanation, AclInfo, ImportedUsers, UserChange, UserDetails, UserInfo};
use mq_protocol::header::ExplainAccess;
use mq_protocol::ids::UnixMillis;

use crate::commands::admin::ensure_none_absent;
use crate::options::connection::CommonOptions;
use crate::options::credentials::{ClientSecurityFlags, with_credentials_hint};
use crate::options::settings::{self, BrokerConfigOptions};
use crate::output::{OutputTable, note};
use crate::store_directory::endpoint::{EndpointAddress, StoreEndpoint};
use crate::store_directory::{is_in_use, nodes};

#[derive(Debug, Args)]
pub(super) struct UserTargetOptions {
    /// Act on the cluster of these name servers, separated by `;` [default: NAMESRV_ADDR, unless --store or --config is given].
    #[arg(short, long, value_name = "ADDRESSES", global = true)]
    namesrv: Option<String>,
    /// Act on only this broker of the cluster, by name or address [default: the master of every broker].
    #[arg(long, global = true)]
    broker: Option<String>,
    /// Act on this store, whether its server runs or not [default: ~/store, unless a cluster is named].
    #[arg(long, value_name = "DIR", global = true)]
    store: Option<PathBuf>,
    /// Act on the store that this file of settings names.
    #[arg(short, long, value_name = "broker.conf", global = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    security: ClientSecurityFlags,
}

/// A change of a user table, which a file and a broker both take.
pub(crate) enum UserEdit {
    Create(UserInfo),
    Update(UserInfo),
    Delete(String),
    Change(UserChange),
    PutAcl(AclInfo),
    DeleteAcl { subject: String, policy_type: Option<&'static str>, resource: Option<String> },
}

pub(crate) struct UserTarget {
    backend: UserBackend,
    /// The store whose saved credentials follow the changes of their user.
    pub(super) credentials_store: Option<PathBuf>,
}

enum UserBackend {
    File(PathBuf),
    Brokers {
        users: UserAdmin,
        /// Says what the brokers are, before their names.
        description: String,
        /// The brokers whose authentication is disabled.
        open_brokers: Vec<String>,
        /// `None`: the command is for one broker.
        cluster: Option<ClusterMasters>,
    },
}

/// The masters of several brokers, all of which a change has to reach.
struct ClusterMasters {
    admin: Admin,
    /// The brokers that had no registered master before the change.
    absent: Vec<String>,
}

impl ClusterMasters {
    async fn read(admin: Admin) -> Result<Option<Self>> {
        let has_several = admin.masters().await.is_ok_and(|masters| masters.len() > 1);
        let absent = admin.brokers_without_master().await?;
        Ok((has_several || !absent.is_empty()).then_some(Self { admin, absent }))
    }
}

/// Returns the result of a change. It prints nothing for people, because they have read the report on stderr.
fn change_result(done: &str) -> OutputTable {
    OutputTable::report("", serde_json::json!({ "done": done }))
}

impl UserTargetOptions {
    /// A cluster that cannot be reached is an error, and never leads to a file.
    pub(super) async fn open(&self) -> Result<UserTarget> {
        let names_store = self.store.is_some() || self.config.is_some();
        ensure!(
            self.namesrv.is_none() || !names_store,
            "give either --namesrv, or --store or --config: nothing was done"
        );
        let from_environment =
            || std::env::var("NAMESRV_ADDR").ok().filter(|addresses| !addresses.is_empty() && !names_store);
        if let Some(addresses) = self.namesrv.clone().or_else(from_environment) {
            return UserTarget::open_cluster(&addresses, self.broker.as_deref(), &self.security).await;
        }
        ensure!(
            self.broker.is_none(),
            "--broker is for a cluster: give its name servers with -n (--namesrv) or NAMESRV_ADDR"
        );
        ensure!(
            names_store || !self.security.are_given(),
            "credentials and TLS flags need a server: give its name servers with -n (--namesrv) or NAMESRV_ADDR"
        );
        let path_in = |variable: &str| std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from);
        let options = BrokerConfigOptions {
            config: self.config.clone().or_else(|| path_in("MQ_CONFIG")),
            store: self.store.clone().or_else(|| path_in("MQ_STORE")),
            ..BrokerConfigOptions::default()
        };
        let BrokerConfig { store_root: store, security_settings, .. } = settings::load(&options)?;
        let backend = if nodes::stores(&store).iter().any(|store| is_in_use(store)) {
            self.open_running(&store)
                .await
                .with_context(|| format!("the server on {} runs, but cannot be reached", store.display()))?
        } else {
            ensure!(
                !nodes::is_multi_node_directory(&store),
                "{} holds a replica group, whose log has its users: start it with `mq up --nodes` or `--brokers`, and try again",
                store.display()
            );
            UserBackend::File(store.clone())
        };
        // Saved credentials are bound to a self-signed certificate.
        Ok(UserTarget { backend, credentials_store: security_settings.certificate.is_none().then_some(store) })
    }

    /// Acts as the server's own node. Whoever can read its key could also edit its files.
    async fn open_running(&self, store: &Path) -> Result<UserBackend> {
        let endpoint = StoreEndpoint::read(store)?;
        let (EndpointAddress::Broker(address) | EndpointAddress::NameServers(address)) = &endpoint.address;
        let security = match &endpoint.node {
            Some(node) if !self.security.are_given() => node.client_options()?,
            _ => self.security.resolve(address).await?,
        };
        let admin = Admin::new(ClientOptions::new(address).security(security))?;
        let (users, cluster) = match endpoint.address {
            EndpointAddress::Broker(_) => (admin.users_at(address), None),
            EndpointAddress::NameServers(_) => (admin.users(None).await?, ClusterMasters::read(admin).await?),
        };
        let description = format!("through the running server on {}", store.display());
        Ok(UserBackend::Brokers { open_brokers: users.open_brokers().await, cluster, users, description })
    }
}

impl UserTarget {
    /// Acts on all brokers of a cluster.
    pub(crate) async fn connect(options: &CommonOptions) -> Result<Self> {
        Self::open_cluster(&options.namesrv, None, &options.security).await
    }

    async fn open_cluster(addresses: &str, broker: Option<&str>, flags: &ClientSecurityFlags) -> Result<Self> {
        let (security, credentials_store) = flags.resolve_with_store(addresses).await?;
        let admin = Admin::new(ClientOptions::new(addresses).security(security))?;
        let users = admin.users(broker).await.map_err(|error| with_credentials_hint(error.into()));
        let users = users.with_context(|| format!("cannot find the brokers at {addresses}, so nothing was done"))?;
        let description = format!("in the cluster at {addresses}");
        let cluster = if users.changes_all_brokers().await { ClusterMasters::read(admin).await? } else { None };
        let backend = UserBackend::Brokers { open_brokers: users.open_brokers().await, cluster, users, description };
        Ok(Self { backend, credentials_store })
    }

    /// Applies a change, and reports it as `done`.
    pub(crate) async fn edit(&self, edit: &UserEdit, done: &str) -> Result<OutputTable> {
        let brokers = self.apply(edit).await?;
        self.report(done, &brokers);
        Ok(change_result(done))
    }

    /// Applies a change without a report, and returns where it did.
    pub(crate) async fn apply(&self, edit: &UserEdit) -> Result<Vec<(String, ())>> {
        let brokers = match &self.backend {
            UserBackend::File(store) => {
                if !matches!(edit, UserEdit::Create(_)) {
                    require_store(store)?;
                }
                let is_new = !store.is_dir();
                let edited = edit_user_table(store, |table| edit.apply(table));
                if is_new && store.is_dir() {
                    note(format_args!("created a new store in {}", store.display()));
                }
                in_store(store, edited.with_context(|| format!("the store {} was not changed", store.display()))?)
            }
            UserBackend::Brokers { users, .. } => responses(edit.send(users).await)?,
        };
        Ok(brokers)
    }

    /// Returns what each broker has added and skipped.
    pub(crate) async fn import(&self, table: &UserTable) -> Result<Vec<(String, ImportedUsers)>> {
        let brokers = match &self.backend {
            UserBackend::File(store) => in_store(store, edit_user_table(store, |own| own.import(table))?),
            UserBackend::Brokers { users, .. } => responses(users.import_users(&table.to_json()).await)?,
        };
        if brokers.iter().any(|(_, users)| !users.added.is_empty()) {
            self.report("the users are imported", &brokers);
        }
        Ok(brokers)
    }

    /// Returns each user with the broker that has it, or only the user with this name.
    pub(super) async fn users(&self, name: Option<&str>) -> Result<Vec<(String, UserDetails)>> {
        let brokers = self.list(name).await?;
        let rows =
            brokers.into_iter().flat_map(|(broker, users)| users.into_iter().map(move |user| (broker.clone(), user)));
        Ok(rows.filter(|(_, user)| name.is_none_or(|name| name == user.username)).collect())
    }

    /// Returns the users of each broker by name. A store that does not exist yet has none.
    pub(crate) async fn tables(&self) -> Result<BTreeMap<String, BTreeMap<String, UserDetails>>> {
        let brokers = match &self.backend {
            UserBackend::File(store) if !store.is_dir() => in_store(store, Vec::new()),
            _ => self.list(None).await?,
        };
        let mut tables = BTreeMap::new();
        for (broker, users) in brokers {
            let by_name: BTreeMap<_, _> = users.into_iter().map(|user| (user.username.clone(), user)).collect();
            tables.insert(broker, by_name);
        }
        Ok(tables)
    }

    async fn list(&self, filter: Option<&str>) -> Result<Vec<(String, Vec<UserDetails>)>> {
        match &self.backend {
            UserBackend::File(store) => {
                Ok(in_store(store, read(store)?.users().map(|user| user.details(now())).collect()))
            }
            UserBackend::Brokers { users, .. } => responses(users.list_user_details(filter).await),
        }
    }

    /// Returns the brokers that had no registered master when the target was opened.
    pub(crate) fn absent_brokers(&self) -> &[String] {
        match &self.backend {
            UserBackend::Brokers { cluster: Some(cluster), .. } => &cluster.absent,
            _ => &[],
        }
    }

    pub(super) async fn explain(&self, query: &ExplainAccess) -> Result<Vec<(String, AccessExplanation)>> {
        match &self.backend {
            UserBackend::File(store) => Ok(in_store(store, read(store)?.explain(query, Ipv4Addr::LOCALHOST.into())?)),
            UserBackend::Brokers { users, .. } => responses(users.explain_access(query).await),
        }
    }

    /// Fails if a broker has missed the changes. A command calls this last, so that a new secret is not lost.
    pub(crate) async fn ensure_complete(&self) -> Result<()> {
        let UserBackend::Brokers { cluster: Some(cluster), .. } = &self.backend else { return Ok(()) };
        ensure_none_absent(&cluster.absent)?;
        // Check again, because a master may have left during the change. A failed query is ignored: a caller that has
        // just changed its own secret can no longer authenticate.
        ensure_none_absent(&cluster.admin.brokers_without_master().await.unwrap_or_default())
    }

    /// Says where the commands act.
    pub(crate) fn description(&self) -> String {
        match &self.backend {
            UserBackend::File(store) => format!("in the files of {}, on which no server runs", store.display()),
            UserBackend::Brokers { description, .. } => description.clone(),
        }
    }

    fn report<T>(&self, done: &str, brokers: &[(String, T)]) {
        let UserBackend::Brokers { open_brokers, .. } = &self.backend else {
            return note(format_args!("{done} {}", self.description()));
        };
        let names: Vec<&str> = brokers.iter().map(|(name, _)| name.as_str()).collect();
        note(format_args!("{done} {} (broker {})", self.description(), names.join(", ")));
        for broker in open_brokers {
            note(format_args!(
                "broker {broker} was started with authentication disabled and stays open: users and access lists apply \
                 only after a restart"
            ));
        }
    }
}

impl UserEdit {
    fn apply(&self, table: &mut UserTable) -> Result<(), UserError> {
        match self {
            Self::Create(user) => table.create_user(user),
            Self::Update(user) => table.update_user(user),
            Self::Delete(name) => table.delete_user(name),
            Self::Change(change) => table.change_user(change, now()),
            Self::PutAcl(acl) => table.put_acl(acl),
            Self::DeleteAcl { subject, policy_type, resource } => {
                table.delete_acl(subject, *policy_type, resource.as_deref())
            }
        }
    }

    async fn send(&self, users: &UserAdmin) -> BrokerResults<()> {
        match self {
            Self::Create(user) => users.create_user(user).await,
            Self::Update(user) => users.update_user(user).await,
            Self::Delete(name) => users.delete_user(name).await,
            Self::Change(change) => users.change_user(change).await,
            Self::PutAcl(acl) => users.create_acl(acl).await,
            Self::DeleteAcl { subject, policy_type, resource } => {
                users.delete_acl(subject, *policy_type, resource.as_deref()).await
            }
        }
    }
}

fn responses<T>(results: BrokerResults<T>) -> Result<Vec<(String, T)>> {
    results.all().map_err(|error| with_credentials_hint(error.into()))
}

/// Gives a store's result the form of the brokers' responses.
fn in_store<T>(store: &Path, result: T) -> Vec<(String, T)> {
    vec![(store.display().to_string(), result)]
}

fn read(store: &Path) -> Result<UserTable> {
    require_store(store)?;
    Ok(read_user_table(store)?)
}

fn require_store(store: &Path) -> Result<()> {
    ensure!(
        store.is_dir(),
        "there is no store in {}: name one with --store, or a cluster with --namesrv",
        store.display()
    );
    Ok(())
}

fn now() -> UnixMillis {
    UnixMillis(jiff::Timestamp::now().as_millisecond())
}
