//! The fixture of a case: a broker with its own store, a database schema and the processes. It also reads what they
//! left in the database and the log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use mq_protocol::record::{MAGIC_BLANK, StoredMessage};
use mq_protocol::topic;
use mq_testkit::database::DatabaseServer;
use mq_testkit::process::MqProcess;
use sqlx::postgres::{PgPool, PgPoolOptions};
use tempfile::TempDir;
use txn_sdk::PublishMode;

use super::TOPIC;
use super::child::{ALL_COMPLETED, DATABASE, INCARNATION, NAME_SERVER, ROLE, USES_OUTBOX};
use super::proxy::{FailingProxy, ProxiedServer, ProxyFaultRule, ProxyTarget};

const CONFIGURATION: &str = "\
transactionTimeOut=400
transactionCheckInterval=400
transactionCheckMax=8
messageDelayLevel=1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s
mappedFileSizeCommitLog=4194304
";

/// The addresses at which a process reaches its broker and its database.
pub(super) struct ProxiedEndpoints {
    name_server: String,
    database: String,
    /// The failing proxy comes first. A second one puts that proxy's port into the name server's routes.
    proxies: Vec<FailingProxy>,
}

impl ProxiedEndpoints {
    /// Returns the addresses without proxies.
    pub(super) fn direct(fixture: &CaseFixture) -> Self {
        let name_server = fixture.broker.name_server.to_string();
        Self { name_server, database: fixture.database.clone(), proxies: Vec::new() }
    }

    pub(super) fn through(fixture: &CaseFixture, network: Option<(ProxyTarget, ProxyFaultRule)>) -> Self {
        let mut endpoints = Self::direct(fixture);
        match network {
            None => {}
            Some((ProxyTarget::Broker, rule)) => {
                let broker = FailingProxy::start(ProxiedServer::Frames(fixture.broker.broker, None), Some(rule));
                let renamed = (fixture.broker.broker.port(), broker.port());
                let namesrv =
                    FailingProxy::start(ProxiedServer::Frames(fixture.broker.name_server, Some(renamed)), None);
                endpoints.name_server = format!("127.0.0.1:{}", namesrv.port());
                endpoints.proxies = vec![broker, namesrv];
            }
            Some((ProxyTarget::Database, rule)) => {
                let proxy = FailingProxy::start(ProxiedServer::Postgres(fixture.socket.clone()), Some(rule));
                let (prefix, _) = endpoints.database.split_once("host=").unwrap();
                let (_, options) = endpoints.database.split_once('&').unwrap();
                endpoints.database =
                    format!("{prefix}{options}").replace("localhost", &format!("127.0.0.1:{}", proxy.port()));
                endpoints.proxies = vec![proxy];
            }
        }
        endpoints
    }

    pub(super) fn have_failed(&self) -> bool {
        self.proxies.first().is_none_or(FailingProxy::has_failed)
    }
}

/// A child process. It ends with its standard input at the latest.
pub(super) struct ChildProcess {
    pub(super) role: &'static str,
    pub(super) child: Child,
}

impl ChildProcess {
    pub(super) fn start(
        role: &'static str,
        fixture: &CaseFixture,
        endpoints: &ProxiedEndpoints,
        incarnation: usize,
        failpoints: &str,
    ) -> Self {
        let log = std::fs::File::options().create(true).append(true).open(fixture.directory.path().join(role)).unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "proof::real::child::child", "--nocapture"])
            .envs([
                (ROLE, role),
                (DATABASE, &endpoints.database),
                (INCARNATION, &incarnation.to_string()),
                ("FAILPOINTS", failpoints),
            ])
            .env(NAME_SERVER, &endpoints.name_server)
            .env(USES_OUTBOX, (fixture.mode == PublishMode::Outbox).to_string())
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        Self { role, child }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One case: a broker with a store of its own, a schema of its own.
pub(super) struct CaseFixture {
    pub(super) broker: MqProcess,
    mode: PublishMode,
    database: String,
    socket: PathBuf,
    pool: PgPool,
    directory: TempDir,
}

impl CaseFixture {
    pub(super) async fn new(server: &DatabaseServer, number: usize, mode: PublishMode) -> Self {
        let first = PgPoolOptions::new().max_connections(1).connect(&server.url(None)).await.unwrap();
        let schema = format!("case_{number}");
        sqlx::raw_sql(sqlx::AssertSqlSafe(format!("CREATE SCHEMA {schema}"))).execute(&first).await.unwrap();
        let database = format!("{}&options=-c%20search_path%3D{schema}", server.url(None));
        let (_, directory) = server.url(None).split_once("host=").map(|(_, host)| ((), host.to_owned())).unwrap();
        let socket = PathBuf::from(directory).join(".s.PGSQL.5432");
        let pool = PgPoolOptions::new().max_connections(2).connect(&database).await.unwrap();
        let tables = "CREATE TABLE orders (name TEXT PRIMARY KEY); CREATE TABLE packets (name TEXT)";
        sqlx::raw_sql(tables).execute(&pool).await.unwrap();
        let directory = TempDir::new().unwrap();
        let broker = MqProcess::new(directory.path(), CONFIGURATION).unwrap();
        Self { broker, mode, database, socket, pool, directory }
    }

    async fn query_names(&self, query: &'static str) -> Vec<String> {
        sqlx::query_scalar(query).fetch_all(&self.pool).await.unwrap()
    }

    /// Describes how rows, messages and effects differ. Returns `None` once they agree. With `outlasts_checks`, a
    /// committed order may be parked instead of visible.
    pub(super) async fn differences(&self, outlasts_checks: bool) -> Option<String> {
        let log = CommitLogSummary::read(&self.broker.store());
        let orders = self.query_names("SELECT name FROM orders ORDER BY name").await;
        let packets = self.query_names("SELECT name FROM packets ORDER BY name").await;
        let visible: Vec<String> = log.visible.iter().flat_map(|(order, times)| vec![order.clone(); *times]).collect();
        let open: Vec<_> = log.half_messages.iter().filter(|half| !log.ended.contains(half)).collect();
        let is_parked = |order: &String| outlasts_checks && log.parked.contains(order) && !visible.contains(order);
        let published: Vec<_> = orders.iter().filter(|order| !is_parked(order)).cloned().collect();
        let agreed = published == packets && published == visible && open.is_empty() && !log.parked.is_empty();
        (!agreed).then(|| format!("orders {orders:?}\nvisible {visible:?}\npackets {packets:?}\nopen {open:?} {log:?}"))
    }

    /// Like `differences`, but first requires that this many services have finished in this incarnation.
    pub(super) async fn unsettled(&self, services: usize, incarnation: usize, outlasts_checks: bool) -> Option<String> {
        let output = std::fs::read_to_string(self.directory.path().join("service")).unwrap_or_default();
        match output.matches(&format!("{ALL_COMPLETED} {incarnation}\n")).count() >= services {
            true => self.differences(outlasts_checks).await,
            false => Some("a service has not finished its orders".to_owned()),
        }
    }

    pub(super) fn output(&self) -> String {
        let last = |role| std::fs::read_to_string(self.directory.path().join(role)).unwrap_or_default();
        let roles = ["service", "consumer", "second"].map(|role| format!("{role}: {}\n", last(role)));
        format!("{}broker: {}", roles.concat(), self.broker.log())
    }
}

/// The contents of the commit log, read from its files while the broker runs.
#[derive(Debug, Default)]
struct CommitLogSummary {
    half_messages: BTreeSet<u64>,
    ended: BTreeSet<u64>,
    visible: BTreeMap<String, usize>,
    parked: BTreeSet<String>,
}

impl CommitLogSummary {
    fn read(store: &Path) -> Self {
        let mut log = Self::default();
        let mut segments: Vec<PathBuf> =
            std::fs::read_dir(store.join("commitlog")).unwrap().map(|entry| entry.unwrap().path()).collect();
        segments.sort();
        for segment in segments {
            let mut rest = Bytes::from(std::fs::read(segment).unwrap());
            while rest.get(4..8).is_some_and(|magic| magic != MAGIC_BLANK.to_be_bytes()) {
                let Ok(record) = StoredMessage::decode(&rest) else { break };
                rest = rest.slice(record.size as usize..);
                log.note(&record);
            }
        }
        log
    }

    fn note(&mut self, record: &StoredMessage) {
        let order = || record.message.property("KEYS").unwrap_or_default().to_owned();
        match &*record.message.topic {
            topic::HALF => drop(self.half_messages.insert(record.queue_offset.0)),
            topic::OP_HALF => {
                let body = String::from_utf8_lossy(&record.message.body).into_owned();
                self.ended.extend(body.split_terminator(',').filter_map(|half| half.parse::<u64>().ok()));
            }
            topic::CHECK_MAX_TIME => drop(self.parked.insert(order())),
            TOPIC => *self.visible.entry(order()).or_default() += 1,
            _ => {}
        }
    }
}
