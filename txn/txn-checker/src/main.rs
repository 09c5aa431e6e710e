//! The program `txn-checker`: reads the command line, and runs a [`TxnChecker`] until a signal, or one subcommand.

mod compare;
mod http;

use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::builder::BoolishValueParser;
use clap::{Parser, Subcommand, ValueEnum};
use mq_net::{Listener, Probe, SignalPolicy};
use mq_process::log::LogOptions;
use prometheus::Registry;
use sqlx::pool::PoolOptions;
use sqlx::{ConnectOptions, Connection, MySql, Pool, Postgres, Sqlite};
use txn_sdk::{CheckerOptions, Database, TxnChecker, migrations};

use crate::compare::CompareArguments;

/// sqlx tries a refused connection again for this long, and reports nothing meanwhile.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection stays with its server when a failover moves the address, so connections are replaced after this time.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

/// Responds to the checkbacks of a producer group from its database, and deletes old marker and inbox rows.
///
/// The user and TLS for brokers come from MQ_ACCESS_KEY, MQ_SECRET_KEY or MQ_SECRET_KEY_FILE, and MQ_CA_FILE.
#[derive(Parser)]
#[command(name = "txn-checker", version, subcommand_negates_reqs = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The producer group that the services name. A service that only consumes has none.
    #[arg(long, env = "CHECKBACK_GROUP")]
    group: Option<String>,
    /// Be ready only when registered at all brokers of these topics, separated by commas. Other topics are checked, too.
    #[arg(long, env = "CHECKBACK_TOPICS", value_delimiter = ',', requires = "group")]
    topics: Vec<String>,
    /// Delete the old inbox rows of only these consumer groups, separated by commas [default: all groups].
    #[arg(long, env = "CHECKBACK_CONSUMER_GROUPS", value_delimiter = ',', value_name = "GROUPS")]
    consumer_groups: Vec<String>,
    /// Create or migrate the checkback_* tables, instead of waiting for the service's migrations.
    #[arg(long, env = "CHECKBACK_CREATE_TABLES", value_parser = BoolishValueParser::new())]
    create_tables: bool,
    /// The URL of the services' database, with the scheme postgres, mysql or sqlite. Pass a password in the variable, because
    /// other users can read a command line.
    #[arg(long, env = "CHECKBACK_DATABASE", hide_env_values = true, value_name = "URL")]
    #[arg(required_unless_present = "probe")]
    database: Option<String>,
    /// The name servers, as host:port;host:port.
    #[arg(
        long,
        alias = "namesrv",
        env = "CHECKBACK_NAMESERVER",
        value_name = "ADDRESSES",
        default_value = "127.0.0.1:9876"
    )]
    nameserver: String,
    /// Serve /livez, /readyz and /metrics at this address, in plain HTTP and to everybody.
    #[arg(long, env = "CHECKBACK_LISTEN", value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// Only ask the checker at --listen whether it is ready, for a health check.
    #[arg(long, requires = "listen")]
    probe: bool,
    #[command(flatten)]
    log: LogOptions,
}

#[derive(Subcommand)]
enum Command {
    /// After a restore, lists committed transactions whose messages the brokers lack, and published messages whose transactions
    /// the database lacks. It changes nothing.
    ///
    /// The exit status is 0 if both sides agree, 3 if they differ, and 1 if the list may be incomplete or wrong. It reads half
    /// messages, so it needs a Super user or a node's certificate.
    Compare(CompareArguments),
    /// Prints the SQL that creates the checkback_* tables. Redirect it into the next file of your migration tool.
    Schema {
        /// The kind of database. MariaDB takes mysql.
        #[arg(value_enum)]
        engine: Engine,
        /// The number of the migration. Each one needs those before it.
        #[arg(long, default_value_t = 1, value_name = "NUMBER")]
        version: usize,
        /// Begin with the annotation that goose needs.
        #[arg(long)]
        goose: bool,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::try_parse().unwrap_or_else(|error| mq_process::log::exit_with_usage(&error));
    arguments.log.init();
    match run(arguments) {
        Ok(status) => status,
        Err(error) => {
            mq_process::log::print_error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

// On one thread, all verdicts of a query are encoded before the connection's writer runs, so they share one write.
#[tokio::main(flavor = "current_thread")]
async fn run(mut arguments: Arguments) -> Result<ExitCode> {
    let _guard = mq_process::exit_on_panic();
    match arguments.command.take() {
        Some(Command::Compare(arguments)) => match engine(&arguments.database)? {
            Engine::Postgres => Box::pin(compare::run(pool::<Postgres>(&arguments.database)?, &arguments)).await,
            Engine::MySql => Box::pin(compare::run(pool::<MySql>(&arguments.database)?, &arguments)).await,
            Engine::Sqlite => Box::pin(compare::run(pool::<Sqlite>(&arguments.database)?, &arguments)).await,
        },
        Some(Command::Schema { engine, version, goose }) => {
            print_schema(engine, version, goose).map(|()| ExitCode::SUCCESS)
        }
        None => check(arguments).await.map(|()| ExitCode::SUCCESS),
    }
}

fn print_schema(engine: Engine, version: usize, goose: bool) -> Result<()> {
    let Some(migration) = version.checked_sub(1).and_then(|index| migrations::ALL.get(index)) else {
        bail!("there is no migration {version}: the first is 1, and the latest is {}", migrations::ALL.len());
    };
    let sql = match engine {
        Engine::Postgres => migration.postgres,
        Engine::MySql => migration.mysql,
        Engine::Sqlite => migration.sqlite,
    };
    let annotation = if goose { "-- +goose Up\n" } else { "" };
    Ok(write!(std::io::stdout(), "{annotation}{sql}")?)
}

async fn check(arguments: Arguments) -> Result<()> {
    let Arguments { group, topics, consumer_groups, create_tables, database, nameserver, listen, probe, .. } =
        arguments;
    if probe && let Some(address) = listen {
        let response = Probe::Ready.send(&address.to_string()).await;
        return response.with_context(|| format!("no checker responds at {address}"))?.map_err(anyhow::Error::msg);
    }
    let options =
        CheckerOptions { name_servers: nameserver, security: None, group, topics, consumer_groups, create_tables };
    let url = database.unwrap_or_default();
    match engine(&url)? {
        Engine::Postgres => Box::pin(serve(pool::<Postgres>(&url)?, options, listen)).await,
        Engine::MySql => Box::pin(serve(pool::<MySql>(&url)?, options, listen)).await,
        Engine::Sqlite => Box::pin(serve(pool::<Sqlite>(&url)?, options, listen)).await,
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum Engine {
    Postgres,
    #[value(name = "mysql")]
    MySql,
    Sqlite,
}

fn engine(url: &str) -> Result<Engine> {
    // SQLAlchemy's URLs name a driver, as in postgresql+asyncpg://. sqlx ignores the scheme, except for SQLite.
    match url.split_once([':', '+']).map(|(scheme, _)| scheme) {
        Some("postgres" | "postgresql") => Ok(Engine::Postgres),
        Some("mysql" | "mariadb") => Ok(Engine::MySql),
        Some("sqlite") if url.starts_with("sqlite:") => Ok(Engine::Sqlite),
        _ => bail!("the database URL must begin with postgres://, mysql:// or sqlite://"),
    }
}

/// Returns a pool that has not connected yet. The SDK's own pools copy its options.
fn pool<DB: sqlx::Database>(url: &str) -> Result<Pool<DB>> {
    // The parser's error is left out, because it may quote a part of the password.
    let connect = url.parse::<<DB::Connection as Connection>::Options>().map_err(|_| {
        anyhow!(
            "the database URL is malformed: check its options, and percent-encode special characters in the password"
        )
    })?;
    // A ping before each query would add a round trip to every message. A query on a broken connection is repeated.
    let options = PoolOptions::<DB>::new().test_before_acquire(false);
    let options = options.acquire_timeout(ACQUIRE_TIMEOUT).max_lifetime(MAX_CONNECTION_LIFETIME);
    // sqlx would log each tombstone that waits for an open transaction as a slow statement.
    Ok(options.connect_lazy_with(connect.disable_statement_logging()))
}

async fn serve<D: Database>(database: D, options: CheckerOptions, listen: Option<SocketAddr>) -> Result<()> {
    let shutdown = mq_net::shutdown_on_signals(SignalPolicy::ExitOnSecondSignal)?;
    let slot = Arc::new(OnceLock::new());
    let registry = Registry::new();
    if let Some(address) = listen {
        let listener = Listener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        tracing::info!(address = %listener.local_addr()?, "serving probes and metrics");
        let server = http::serve::<D>(listener, slot.clone(), registry.clone(), shutdown.clone());
        tokio::spawn(mq_process::essential("the HTTP server", server));
    }
    let starting = Box::pin(TxnChecker::start(database, options));
    let Some(started) = shutdown.run_until_cancelled(starting).await else { return Ok(()) };
    let checker = started.context("the checker cannot start")?;
    checker.register_metrics(&registry)?;
    let checker = slot.get_or_init(|| checker);
    shutdown.cancelled().await;
    checker.shutdown().await;
    Ok(())
}
