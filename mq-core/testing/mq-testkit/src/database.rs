//! Real database servers for tests, each with its own temporary directory and Unix socket. PostgreSQL and MariaDB come
//! from the system's packages. MySQL comes from conda-forge, because Debian stable lacks it.
//!
//! A [`DatabaseServer`] ends with the process that started it, and a [`SharedDatabaseServer`] with the test run. A
//! shell around the server waits for the end of its standard input, then ends the server by its process id and removes
//! the directory. Other ways fail: a killed test drops nothing, and a death signal would arrive when the starting
//! thread ends.

use std::fs::{File, Permissions};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use anyhow::{Context, Result, bail};
use mq_test_support::try_eventually_blocking;
use tempfile::TempDir;

use crate::certificate::TestCertificate;
use crate::process::free_ports;
use crate::programs::{conda_program, ensure_declared, system_program};

/// The user `nobody` of every system. PostgreSQL refuses to run as root, and MariaDB advises against it.
pub(crate) const NOBODY: u32 = 65534;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DatabaseKind {
    Postgres,
    MariaDb,
    MySql,
}

impl DatabaseKind {
    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::MariaDb => "MariaDB",
            Self::MySql => "MySQL",
        }
    }
}

pub struct DatabaseServer {
    kind: DatabaseKind,
    directory: PathBuf,
    /// The shell's standard input stays open while the server is needed.
    supervisor: Child,
    tcp: Option<TcpEndpoint>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    UnixSocket,
    UnixSocketAndTcp,
}

/// A server's port on 127.0.0.1. It offers TLS and does not require it.
#[derive(Clone, Debug)]
pub struct TcpEndpoint {
    pub port: u16,
    pub tls: TestCertificate,
}

impl TcpEndpoint {
    fn create(directory: &Path) -> Result<Self> {
        let [port] = free_ports()?;
        Ok(Self { port, tls: TestCertificate::generate(directory)? })
    }

    /// These arguments override earlier ones of the server's command.
    fn arguments(&self, kind: DatabaseKind) -> Vec<String> {
        let (switches, certificate, key) = match kind {
            DatabaseKind::Postgres => (["--listen_addresses=127.0.0.1", "--ssl=on"], "ssl_cert_file", "ssl_key_file"),
            DatabaseKind::MariaDb | DatabaseKind::MySql => {
                (["--bind-address=127.0.0.1", "--skip-networking=OFF"], "ssl-cert", "ssl-key")
            }
        };
        let values = [
            format!("--port={}", self.port),
            format!("--{certificate}={}", self.tls.certificate.display()),
            format!("--{key}={}", self.tls.key.display()),
        ];
        switches.map(String::from).into_iter().chain(values).collect()
    }
}

/// The arguments are `directory` and the server's command. The input line `start` starts the server, and any other
/// names a signal that stops it.
/// The end of the input ends the server. A process that still creates files may outlive it for a moment, so the
/// removal is tried several times.
const SUPERVISOR_SCRIPT: &str = r#"
    trap '' INT TERM HUP
    directory=$1; shift
    server=
    while read -r command; do
        if [ "$command" = start ]; then
            "$@" </dev/null >"$directory/log" 2>&1 &
            server=$!
            echo $server >"$directory/started"
        else
            kill -$command $server
            wait $server
            server=
        fi
    done
    if [ -n "$server" ]; then
        kill -QUIT $server 2>/dev/null
        for wait in 1 2 3 4 5 6 7 8 9 10; do kill -0 $server 2>/dev/null || break; sleep 0.1; done
        kill -KILL $server 2>/dev/null
        wait $server
    fi
    for attempt in 1 2 3 4 5 6 7 8 9 10; do rm -rf "$directory" && [ ! -e "$directory" ] && break; sleep 1; done
"#;

/// Where Debian's package `galera-4` has the library.
const GALERA_PROVIDER: &str = "/usr/lib/galera/libgalera_smm.so";

/// Copies the first Galera node's files to the second. Each node runs it in its data directory. MariaDB's own scripts come in a
/// package that also starts a system service.
const STATE_TRANSFER_SCRIPT: &str = r#"#!/bin/sh
set -e
shared=$(dirname "$0")
wait_for() { until [ -s "$1" ]; do test -d "$shared"; sleep 0.1; done; }
if [ "$2" = joiner ]; then
    ln -s "$PWD" "$shared/joiner"
    echo ready 127.0.0.1
    wait_for "$shared/tables_flushed"
    cat "$shared/tables_flushed"
else
    echo flush tables
    wait_for tables_flushed
    cp -R ib* aria_log* ./*/ "$shared/joiner/"
    mv tables_flushed "$shared"
    echo continue
    echo done "$(cat "$shared/tables_flushed")"
fi
"#;

impl DatabaseServer {
    /// Starts a server. `settings` are added to its own, for example `("fsync", "off")`.
    pub fn start(kind: DatabaseKind, settings: &[(&str, &str)]) -> Result<Self> {
        Self::create(kind, Transport::UnixSocket, settings, |directory| setup_commands(kind, directory))
    }

    /// Starts a server that also has a [`TcpEndpoint`]. Create users through [`DatabaseServer::url`], and connect as
    /// them through [`DatabaseServer::tcp_url`].
    pub fn start_with_tcp(kind: DatabaseKind, settings: &[(&str, &str)]) -> Result<Self> {
        Self::create(kind, Transport::UnixSocketAndTcp, settings, |directory| setup_commands(kind, directory))
    }

    /// Starts a streaming standby of this PostgreSQL server. It has a [`TcpEndpoint`] if this server has one.
    pub fn start_standby(&self) -> Result<Self> {
        let transport = if self.tcp.is_some() { Transport::UnixSocketAndTcp } else { Transport::UnixSocket };
        Self::create(DatabaseKind::Postgres, transport, &[], |directory| {
            let mut copy = unprivileged(&system_program("pg_basebackup")?);
            copy.args(["--no-sync", "--write-recovery-conf", "--checkpoint=fast", "--username=root"]);
            copy.arg("--host").arg(&self.directory).arg("--pgdata").arg(directory.join("data"));
            copy.args(self.tcp.as_ref().map(|tcp| format!("--port={}", tcp.port)));
            Ok((copy, postgres(directory)?.1))
        })
    }

    /// Starts two MySQL servers that are both primaries of one replication group. This crate has no database driver, so `execute`
    /// runs statements at a URL, and returns whether they succeeded.
    pub async fn start_group_replication(execute: impl AsyncFn(String, String) -> bool) -> Result<[Self; 2]> {
        let start = |id| {
            let settings = [
                ("server-id", id),
                ("gtid-mode", "ON"),
                ("enforce-gtid-consistency", "ON"),
                ("report-host", "127.0.0.1"),
                ("plugin-load-add", "group_replication.so"),
                ("group-replication-group-name", "00000000-0000-0000-0000-000000000001"),
                ("group-replication-start-on-boot", "OFF"),
                ("group-replication-single-primary-mode", "OFF"),
                // The other stack would listen on all addresses.
                ("group-replication-communication-stack", "MYSQL"),
                // The long timeout keeps the members together on a busy machine.
                ("group-replication-member-expel-timeout", "180"),
            ];
            Self::start_with_tcp(DatabaseKind::MySql, &settings)
        };
        let members = [start("1")?, start("2")?];
        let seed = members[0].tcp().port;
        for member in &members {
            let port = member.tcp().port;
            let join = format!(
                "SET GLOBAL group_replication_local_address = '127.0.0.1:{port}',
                    GLOBAL group_replication_group_seeds = '127.0.0.1:{seed}', GLOBAL group_replication_bootstrap_group = {};
                START GROUP_REPLICATION USER = 'root'",
                port == seed
            );
            if !execute(member.url(None), join).await {
                bail!("the member at port {port} has not joined its group");
            }
            let write = async || execute(member.url(None), "DROP DATABASE IF EXISTS no_such_database".to_owned()).await;
            mq_test_support::eventually("the member is a primary", write).await;
        }
        Ok(members)
    }

    /// Starts a Galera cluster of two MariaDB nodes. They cannot be resumed after a stop.
    pub fn start_galera() -> Result<[Self; 2]> {
        let scripts = TempDir::with_prefix("checkback-galera-")?;
        if is_root() {
            chown(scripts.path(), Some(NOBODY), Some(NOBODY))?;
        }
        let script = scripts.path().join("wsrep_sst_copy");
        std::fs::write(&script, STATE_TRANSFER_SCRIPT)?;
        std::fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let [first, second] = free_ports::<2>()?.map(|port| format!("127.0.0.1:{port}"));
        let donor = Self::start_galera_node(scripts.path(), &first, "")?;
        let joiner = Self::start_galera_node(scripts.path(), &second, &first)?;
        donor.wait_for_log("State transfer to")?;
        Ok([donor, joiner])
    }

    fn start_galera_node(scripts: &Path, address: &str, peer: &str) -> Result<Self> {
        let [transfer_port] = free_ports()?;
        let cluster = format!("gcomm://{peer}");
        // The long timeouts keep the nodes together on a busy machine.
        let options = format!(
            "gmcast.listen_addr=tcp://{address};ist.recv_addr=127.0.0.1:{transfer_port};gcache.size=8M;\
             evs.suspect_timeout=PT2M;evs.inactive_timeout=PT3M"
        );
        let settings = [
            ("binlog-format", "ROW"),
            ("wsrep-on", "ON"),
            ("wsrep-provider", GALERA_PROVIDER),
            ("wsrep-provider-options", options.as_str()),
            ("wsrep-sst-method", "copy"),
            ("wsrep-cluster-address", cluster.as_str()),
            ("wsrep-node-address", address),
        ];
        let node = Self::create(DatabaseKind::MariaDb, Transport::UnixSocket, &settings, |directory| {
            let (create, serve) = mariadb(directory)?;
            let with_scripts = vec!["env".to_owned(), format!("PATH={}:/usr/bin:/bin", scripts.display())];
            Ok((create, [with_scripts, serve].concat()))
        })?;
        // These two lines come in either order, and both end with "ready for connections".
        node.wait_for_log("mariadbd: ready")?;
        node.wait_for_log("Synchronized with group")?;
        Ok(node)
    }

    /// Stops the server and keeps its files. For PostgreSQL this is a crash: the next start recovers from the log.
    pub fn stop(&self) -> Result<()> {
        self.stop_with("QUIT")
    }

    /// Kills a MySQL or MariaDB server with SIGKILL, and keeps its files.
    pub fn kill(&self) -> Result<()> {
        self.stop_with("KILL")
    }

    fn stop_with(&self, signal: &str) -> Result<()> {
        self.send(signal)?;
        try_eventually_blocking(format!("the {:?} server stops", self.kind), || self.has_ended())?;
        ["log", "started"].iter().try_for_each(|file| Ok(std::fs::remove_file(self.directory.join(file))?))
    }

    /// Starts the server after [`DatabaseServer::stop`], at the same URL.
    pub fn resume(&self) -> Result<()> {
        self.send("start")?;
        self.wait_until_ready()
    }

    /// Starts a stopped PostgreSQL server as a standby without a primary, as a failover manager does when it demotes one.
    pub fn resume_as_standby(&self) -> Result<()> {
        let signal = self.directory.join("data/standby.signal");
        File::create(&signal)?.set_permissions(Permissions::from_mode(0o666))?;
        self.resume()
    }

    fn send(&self, command: &str) -> Result<()> {
        let mut input = self.supervisor.stdin.as_ref().expect("it is piped");
        Ok(writeln!(input, "{command}")?)
    }

    fn create(
        kind: DatabaseKind,
        transport: Transport,
        settings: &[(&str, &str)],
        commands: impl FnOnce(&Path) -> Result<DatabaseSetupCommands>,
    ) -> Result<Self> {
        ensure_declared(kind.name())?;
        let temporary = TempDir::with_prefix("checkback-db-")?;
        if is_root() {
            chown(temporary.path(), Some(NOBODY), Some(NOBODY))?;
        }
        let tcp =
            (transport == Transport::UnixSocketAndTcp).then(|| TcpEndpoint::create(temporary.path())).transpose()?;
        let (mut create, serve) = commands(temporary.path())?;
        // A MariaDB server that starts deletes the temporary tables of all others in the same temporary directory.
        create.env("TMPDIR", temporary.path());
        let supervisor = Command::new("sh")
            .args(["-c", SUPERVISOR_SCRIPT, "sh"])
            .arg(temporary.path())
            .args(serve)
            .args(tcp.iter().flat_map(|tcp| tcp.arguments(kind)))
            .args(settings.iter().map(|(name, value)| format!("--{name}={value}")))
            .env("TMPDIR", temporary.path())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        // From here on the shell removes the directory.
        let server = Self { kind, directory: temporary.keep(), supervisor, tcp };
        let created = create.output().with_context(|| format!("{create:?} does not start"))?;
        if !created.status.success() {
            // mariadb-install-db reports its errors on standard output.
            bail!("{create:?} failed:\n{}", String::from_utf8_lossy(&[created.stdout, created.stderr].concat()));
        }
        server.resume()?;
        Ok(server)
    }

    /// The superuser's URL of a database, on the Unix socket. Without a name, that of the default database.
    #[must_use]
    pub fn url(&self, database: Option<&str>) -> String {
        let url = url(self.kind, &self.directory, database);
        match (&self.tcp, self.kind) {
            // The name of PostgreSQL's socket contains the port.
            (Some(tcp), DatabaseKind::Postgres) => format!("{url}&port={}", tcp.port),
            _ => url,
        }
    }

    #[must_use]
    pub fn tcp(&self) -> &TcpEndpoint {
        self.tcp.as_ref().expect("the server was started with `start_with_tcp`")
    }

    /// The URL of a database on TCP, without a query. `credentials` is `user:password`.
    #[must_use]
    pub fn tcp_url(&self, credentials: &str, database: &str) -> String {
        let scheme = if self.kind == DatabaseKind::Postgres { "postgres" } else { "mysql" };
        format!("{scheme}://{credentials}@127.0.0.1:{}/{database}", self.tcp().port)
    }

    pub(crate) fn socket_directory(&self) -> &Path {
        &self.directory
    }

    fn wait_until_ready(&self) -> Result<()> {
        let ready = match self.kind {
            DatabaseKind::Postgres => "database system is ready to accept",
            DatabaseKind::MariaDb | DatabaseKind::MySql => "ready for connections",
        };
        self.wait_for_log(ready)
    }

    fn wait_for_log(&self, ready: &str) -> Result<()> {
        let log = || std::fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        let waited = try_eventually_blocking("the server is ready", || log().contains(ready) || self.has_ended());
        if waited.is_err() || !log().contains(ready) {
            bail!("the {:?} server does not start:\n{}", self.kind, log());
        }
        Ok(())
    }

    /// The id of the server's main process, once it has started.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        std::fs::read_to_string(self.directory.join("started")).ok()?.trim().parse().ok()
    }

    fn has_ended(&self) -> bool {
        self.process_id().is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists())
    }
}

impl Drop for DatabaseServer {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        let _ = self.supervisor.wait();
    }
}

/// A server that all tests of a run use, also those in other processes. Each test creates a database of its own in it.
pub struct SharedDatabaseServer {
    kind: DatabaseKind,
    directory: PathBuf,
}

impl SharedDatabaseServer {
    /// Returns the run's server with these settings. The first caller starts it, and the others wait for that.
    pub fn get(kind: DatabaseKind, settings: &[(&str, &str)]) -> Result<Self> {
        ensure_declared(kind.name())?;
        let run = TestRunIdentity::current();
        let key = BuildHasherDefault::<DefaultHasher>::default().hash_one((kind, settings));
        // This file names the server's directory once the server is ready.
        let path = std::env::temp_dir().join(format!("checkback-db-{}-{key:x}", run.id));
        let mut file = File::options().append(true).create(true).open(&path)?;
        file.lock()?;
        let known = std::fs::read_to_string(&path)?;
        if !known.is_empty() {
            return Ok(Self { kind, directory: known.into() });
        }
        let mut server = DatabaseServer::start(kind, settings)?;
        let directory = server.directory.clone();
        run.hold_open(server.supervisor.stdin.take().expect("it is piped").into(), &path)?;
        // The server must outlive this test, and dropping it would block until the whole test run ends.
        std::mem::forget(server);
        file.write_all(directory.as_os_str().as_encoded_bytes())?;
        Ok(Self { kind, directory })
    }

    /// The URL of a database. Without a name, that of the default database.
    #[must_use]
    pub fn url(&self, database: Option<&str>) -> String {
        url(self.kind, &self.directory, database)
    }

    pub(crate) fn socket_directory(&self) -> &Path {
        &self.directory
    }
}

/// A run of nextest, which starts a process for each test, or one test program of `cargo test`.
struct TestRunIdentity {
    id: String,
    /// The process that lives as long as the run.
    process_id: u32,
}

impl TestRunIdentity {
    fn current() -> Self {
        static OWN_ID: LazyLock<u64> = LazyLock::new(rand::random);
        match std::env::var("NEXTEST_RUN_ID") {
            Ok(id) => Self { id, process_id: parent_id() },
            Err(_) => Self { id: OWN_ID.to_string(), process_id: std::process::id() },
        }
    }

    /// Hands the pipe to a process that closes it and removes `file` when the run is over.
    fn hold_open(&self, pipe: Stdio, file: &Path) -> Result<()> {
        Command::new("sh")
            .args(["-c", r#"tail --pid="$1" --sleep-interval=0.2 --follow /dev/null; rm -f "$2""#, "sh"])
            .arg(self.process_id.to_string())
            .arg(file)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(pipe)
            .stderr(Stdio::null())
            .spawn()?;
        Ok(())
    }
}

fn url(kind: DatabaseKind, directory: &Path, database: Option<&str>) -> String {
    let directory = directory.display();
    match kind {
        DatabaseKind::Postgres => {
            format!("postgres://root@localhost/{}?host={directory}", database.unwrap_or("postgres"))
        }
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            format!("mysql://root@localhost/{}?socket={directory}/socket", database.unwrap_or("mysql"))
        }
    }
}

/// The command that creates the database files, and the one that serves them.
type DatabaseSetupCommands = (Command, Vec<String>);

fn setup_commands(kind: DatabaseKind, directory: &Path) -> Result<DatabaseSetupCommands> {
    match kind {
        DatabaseKind::Postgres => postgres(directory),
        DatabaseKind::MariaDb => mariadb(directory),
        DatabaseKind::MySql => mysql(directory),
    }
}

fn postgres(directory: &Path) -> Result<DatabaseSetupCommands> {
    let data = directory.join("data").display().to_string();
    let mut create = unprivileged(&system_program("initdb")?);
    create.args(["--no-sync", "--username=root", "--locale=C", "--encoding=UTF8", "--pgdata", &data]);
    create.args(["--auth-local=trust", "--auth-host=scram-sha-256"]);
    let mut serve = unprivileged_prefix();
    serve.extend([system_program("postgres")?, "-D".into(), data, "-k".into(), directory.display().to_string()]);
    serve.extend(["--listen_addresses=", "--max_connections=300", "--shared_buffers=64MB"].map(Into::into));
    Ok((create, serve))
}

fn mariadb(directory: &Path) -> Result<DatabaseSetupCommands> {
    let data = format!("--datadir={}", directory.join("data").display());
    let mut create = unprivileged(&system_program("mariadb-install-db")?);
    create.args(["--no-defaults", &data, "--auth-root-authentication-method=normal", "--skip-test-db"]);
    // These settings only apply to the creation.
    create.args(["--innodb-flush-method=nosync", "--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=16M"]);
    let mut serve = unprivileged_prefix();
    serve.extend([system_program("mariadbd")?, "--no-defaults".into(), data]);
    serve.push(format!("--socket={}", directory.join("socket").display()));
    serve.extend(["--skip-networking", "--skip-ssl", "--max-connections=300"].map(Into::into));
    serve.push("--innodb-buffer-pool-size=64M".into());
    Ok((create, serve))
}

/// MySQL runs as the user of the tests, because other users may be unable to read `target`.
fn mysql(directory: &Path) -> Result<DatabaseSetupCommands> {
    let mut words = vec![conda_program("mysqld")?];
    words.extend(["--no-defaults", "--user=root", "--secure-file-priv=NULL"].map(Into::into));
    // With a certificate, clients would also encrypt the Unix socket, whose bytes some tests read.
    words.push("--auto-generate-certs=OFF".into());
    words.push(format!("--datadir={}", directory.join("data").display()));
    let mut create = Command::new(&words[0]);
    create.args(&words[1..]).args(["--initialize-insecure", "--innodb-flush-log-at-trx-commit=0", "--disable-log-bin"]);
    create.current_dir("/").stdin(Stdio::null());
    let mut serve = words;
    serve.push(format!("--socket={}", directory.join("socket").display()));
    serve.extend(["--skip-networking", "--mysqlx=OFF", "--max-connections=300"].map(Into::into));
    serve.extend(["--innodb-buffer-pool-size=64M", "--performance-schema=OFF"].map(Into::into));
    Ok((create, serve))
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn unprivileged_prefix() -> Vec<String> {
    if !is_root() {
        return Vec::new();
    }
    let nobody = NOBODY.to_string();
    ["setpriv", "--reuid", &nobody, "--regid", &nobody, "--clear-groups", "--"].map(Into::into).into()
}

fn unprivileged(program: &str) -> Command {
    let mut words = unprivileged_prefix();
    words.push(program.to_owned());
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).current_dir("/").stdin(Stdio::null());
    command
}
