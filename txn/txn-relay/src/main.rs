//! The program `txn-relay`: reads the command line, and runs a [`TxnRelay`] until a signal, or one subcommand.

mod compare;
mod config;
mod database;
mod http;
mod outbox;

use std::io::Write;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use clap::builder::BoolishValueParser;
use clap::{Parser, Subcommand};
use mq_net::{Listener, Probe, SignalPolicy};
use mq_process::log::LogOptions;
use prometheus::Registry;
use txn_sdk::{DEFAULT_GROUP, RelayDatabaseOptions, RelayOptions, TxnRelay, assign_new_identity, migrations};

use crate::compare::CompareArguments;
use crate::config::{ConfiguredDatabase, DatabaseArguments, NameServerArguments};
use crate::database::{Engine, HostPool, with_pool};
use crate::outbox::{DiscardArguments, ListArguments, RetryArguments, SwitchTopicArguments};

/// Publishes the messages that services insert into checkback_outbox, and deletes old marker and inbox rows.
///
/// The user and TLS for brokers come from MQ_ACCESS_KEY, MQ_SECRET_KEY or MQ_SECRET_KEY_FILE, and MQ_CA_FILE.
#[derive(Parser)]
#[command(name = "txn-relay", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The producer group whose rows are published.
    #[arg(long, env = "CHECKBACK_GROUP", default_value = DEFAULT_GROUP, conflicts_with = "config")]
    group: String,
    /// Delete the old inbox rows of only these consumer groups, separated by commas [default: all groups].
    #[arg(long, env = "CHECKBACK_CONSUMER_GROUPS", value_delimiter = ',', value_name = "GROUPS")]
    #[arg(conflicts_with = "config")]
    consumer_groups: Vec<String>,
    /// Create or migrate the checkback_* tables, instead of waiting for the service's migrations.
    #[arg(long, env = "CHECKBACK_CREATE_TABLES", value_parser = BoolishValueParser::new())]
    create_tables: bool,
    #[command(flatten)]
    databases: DatabaseArguments,
    /// The limit of connections to all databases together [default: one for each database, and four more].
    #[arg(long, env = "CHECKBACK_MAX_CONNECTIONS", value_name = "NUMBER")]
    max_connections: Option<NonZeroUsize>,
    #[command(flatten)]
    nameserver: NameServerArguments,
    /// Serve /livez, /readyz and /metrics at this address, in plain HTTP and to everybody.
    #[arg(long, env = "CHECKBACK_LISTEN", value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    /// Only ask the relay at --listen whether it is ready, for a health check.
    #[arg(long, requires = "listen")]
    probe: bool,
    #[command(flatten)]
    log: LogOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Prints the rows that wait in the outbox, oldest first, as tab-separated values.
    List(ListArguments),
    /// Lets the relay try a rejected row again.
    Retry(RetryArguments),
    /// Deletes a row of the outbox. Its message is never published, and the later rows of its order key go on.
    Discard(DiscardArguments),
    /// Changes whether a producer group orders a topic with half messages or through the outbox. Stop its producers first.
    SwitchTopic(SwitchTopicArguments),
    /// Lists committed transactions whose messages are lost, after a restore or a wrong rollback, and published messages whose
    /// transactions the database lacks. It changes nothing.
    ///
    /// The exit status is 0 if both sides agree, 3 if they differ, and 1 if the list may be incomplete or wrong. It reads half
    /// messages, so it needs a Super user or a node's certificate.
    Compare(CompareArguments),
    /// Gives a database that began as a copy an id of its own, and prints that id. Run it on the copy, before its first write.
    ///
    /// Open half messages keep the old id. A relay that has the original and the copy looks for their markers in both.
    NewIdentity {
        /// The URL of the copy.
        #[arg(long, env = "CHECKBACK_DATABASE", hide_env_values = true, value_name = "URL")]
        database: String,
        /// The schema with the checkback_* tables, if it is not the default of the URL.
        #[arg(long, env = "CHECKBACK_SCHEMA")]
        schema: Option<String>,
    },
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

// On one thread, all messages of a batch are encoded before the connection's writer runs, so they share one write.
#[tokio::main(flavor = "current_thread")]
async fn run(mut arguments: Arguments) -> Result<ExitCode> {
    let _guard = mq_process::exit_on_panic();
    match arguments.command.take() {
        Some(Command::Compare(arguments)) => return Box::pin(compare::run(&arguments)).await,
        Some(Command::List(arguments)) => outbox::list(&arguments).await?,
        Some(Command::Retry(arguments)) => outbox::retry(&arguments).await?,
        Some(Command::Discard(arguments)) => outbox::discard(&arguments).await?,
        Some(Command::SwitchTopic(arguments)) => outbox::switch_topic(&arguments).await?,
        Some(Command::NewIdentity { database, schema }) => {
            new_identity(HostPool::new(&database, schema.as_deref())?).await?
        }
        Some(Command::Schema { engine, version, goose }) => print_schema(engine, version, goose)?,
        None => relay(arguments).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn new_identity(hosts: HostPool) -> Result<()> {
    hosts.find_primary().await?;
    let assigned = with_pool!(&hosts.pool, pool => Box::pin(assign_new_identity(pool)).await);
    let id = assigned.context("the id in the table checkback_database cannot be changed")?;
    Ok(writeln!(std::io::stdout(), "{id}")?)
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

async fn relay(arguments: Arguments) -> Result<()> {
    let Arguments {
        group, consumer_groups, create_tables, databases, max_connections, nameserver, listen, probe, ..
    } = arguments;
    if probe && let Some(address) = listen {
        let response = Probe::Ready.send(&address.to_string()).await;
        return response.with_context(|| format!("no relay responds at {address}"))?.map_err(anyhow::Error::msg);
    }
    let flags = RelayDatabaseOptions { groups: vec![group], consumer_groups, create_tables, ..Default::default() };
    let max_connections = max_connections.map(NonZeroUsize::get);
    let options = RelayOptions { name_servers: nameserver.addresses(), security: None, max_connections };
    Box::pin(serve(options, databases.load(flags)?, listen)).await
}

async fn serve(options: RelayOptions, databases: Vec<ConfiguredDatabase>, listen: Option<SocketAddr>) -> Result<()> {
    let shutdown = mq_net::shutdown_on_signals(SignalPolicy::ExitOnSecondSignal)?;
    let databases = databases.into_iter().map(ConfiguredDatabase::into_relay_database).collect::<Result<_>>()?;
    let relay = Arc::new(TxnRelay::start_all(options, databases).context("the relay cannot start")?);
    let registry = Registry::new();
    relay.register_metrics(&registry)?;
    if let Some(address) = listen {
        let listener = Listener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        tracing::info!(address = %listener.local_addr()?, "serving probes and metrics");
        let server = http::serve(listener, relay.clone(), registry, shutdown.clone());
        mq_process::spawn(server);
    }
    shutdown.run_until_cancelled(relay.opened()).await.transpose().context("the relay cannot start")?;
    shutdown.cancelled().await;
    relay.shutdown().await;
    Ok(())
}
