//! `mq outbox`: the commands that work on a service's database.

use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand, ValueEnum};
use mq_client::UnixMillis;
use serde_json::json;
use txn_commands::{Comparison, ComparisonRequest, ConfiguredDatabase, Difference};
use txn_sdk::{DEFAULT_GROUP, OutboxEntry, OutboxSequence, OutboxTable, PublishMode, RelayDatabaseOptions, migrations};

use super::DIFFERENT;
use crate::options::connection::CommonOptions;
use crate::options::credentials::with_credentials_hint;
use crate::options::databases::DatabaseArguments;
use crate::options::time::parse_time;
use crate::output::{OutputTable, timestamp};

/// Rejected rows that one `retry --all` takes in each database. They are all in memory.
const MAX_RETRIED_ROWS: usize = 100_000;

#[derive(Debug, Subcommand)]
pub(crate) enum OutboxCommand {
    /// Lists the rows that wait in the outbox, oldest first.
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
    ///
    /// For a row of the outbox, the time is when the relay published it. Rows that still wait are not compared, and
    /// need no repair. A lost transaction stays in the list after you publish its message again.
    Compare(CompareArguments),
    /// Gives a database that began as a copy an id of its own, and prints that id. Run it on the copy, before its first write.
    ///
    /// Open half messages keep the old id. A relay that has the original and the copy looks for their markers in both.
    NewIdentity {
        /// The URL of the copy.
        #[arg(long, env = "MQ_DATABASE", value_name = "URL")]
        database: String,
        /// The schema with the checkback_* tables, if it is not the default of the URL.
        #[arg(long, env = "MQ_SCHEMA")]
        schema: Option<String>,
    },
    /// Prints the SQL that creates the checkback_* tables. Redirect it into the next file of your migration tool.
    Schema {
        /// The kind of database. MariaDB takes mysql.
        #[arg(value_enum)]
        engine: Engine,
        /// Print only this migration, which needs those before it. The default is all of them, which also upgrade older tables.
        #[arg(long, value_name = "NUMBER")]
        version: Option<usize>,
        /// Begin with the annotation that goose needs.
        #[arg(long)]
        goose: bool,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Engine {
    Postgres,
    #[value(name = "mysql")]
    MySql,
    Sqlite,
}

#[derive(Debug, Args)]
struct OutboxArguments {
    #[command(flatten)]
    databases: DatabaseArguments,
    /// Use only the database with this name in the file of --config.
    #[arg(long, requires = "config")]
    name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Only the rows of this producer group.
    #[arg(long)]
    group: Option<String>,
    /// Only the rows of this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only the rows with this message key, order key or message id.
    #[arg(long)]
    key: Option<String>,
    /// Only the rows that were rejected.
    #[arg(long)]
    rejected: bool,
    /// The most rows to print for each database.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    outbox: OutboxArguments,
}

#[derive(Debug, Args)]
pub(crate) struct RetryArguments {
    /// The number of the row, as `list` prints it.
    #[arg(required_unless_present = "all")]
    seq: Option<i64>,
    /// Retry all rejected rows.
    #[arg(long, conflicts_with = "seq")]
    all: bool,
    #[command(flatten)]
    outbox: OutboxArguments,
}

#[derive(Debug, Args)]
pub(crate) struct DiscardArguments {
    /// The number of the row, as `list` prints it.
    seq: i64,
    #[command(flatten)]
    outbox: OutboxArguments,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchTopicArguments {
    /// The producer group. Of the databases of --config, only those of this group change.
    #[arg(long, env = "MQ_GROUP")]
    group: String,
    /// The topic that has ordered messages.
    #[arg(long)]
    topic: String,
    /// How the group publishes them from now on.
    #[arg(long, value_enum)]
    to: Mode,
    #[command(flatten)]
    outbox: OutboxArguments,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    Outbox,
    HalfMessages,
}

#[derive(Debug, Args)]
pub(crate) struct CompareArguments {
    /// The producer group. Its service may use half messages or the outbox.
    #[arg(long, env = "MQ_GROUP", default_value = DEFAULT_GROUP)]
    group: String,
    #[command(flatten)]
    databases: DatabaseArguments,
    /// Compare the transactions that began at this time or later, such as 2026-11-21T12:00:00Z, or 2h for two hours ago.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: UnixMillis,
    /// Compare the transactions that began before this time [default: now].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<UnixMillis>,
    /// Compare without this removed broker. Messages that it delivered after --since are listed as possibly lost. Can be repeated.
    ///
    /// Use this instead of a later --since, which could hide a lost message. Do not publish a delayed message again
    /// that is listed as moved, because it is delivered when it is due.
    #[arg(long, value_name = "NAME")]
    ignore_removed: Vec<String>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(crate) async fn run(command: &OutboxCommand) -> Result<OutputTable> {
    match command {
        OutboxCommand::List(arguments) => list(arguments).await,
        OutboxCommand::Retry(arguments) => retry(arguments).await,
        OutboxCommand::Discard(arguments) => discard(arguments).await,
        OutboxCommand::SwitchTopic(arguments) => switch_topic(arguments).await,
        OutboxCommand::Compare(arguments) => Box::pin(compare(arguments)).await,
        OutboxCommand::NewIdentity { database, schema } => {
            let database = ConfiguredDatabase::new(database, schema.as_deref(), RelayDatabaseOptions::default())?;
            let id = database.assign_new_identity().await?;
            Ok(OutputTable::report(&id, json!({ "id": id })))
        }
        OutboxCommand::Schema { engine, version, goose } => schema(*engine, *version, *goose),
    }
}

/// Leaves out the databases of a file that lack the producer group.
fn load_group(databases: &DatabaseArguments, group: &str) -> Result<Vec<ConfiguredDatabase>> {
    let mut databases =
        databases.load(RelayDatabaseOptions { groups: vec![group.to_owned()], ..Default::default() })?;
    databases.retain(|database| database.options.groups.iter().any(|name| name == group));
    ensure!(!databases.is_empty(), "no database of the file has the producer group {group}: check --group");
    Ok(databases)
}

impl OutboxArguments {
    /// Returns the chosen outboxes with the names of their databases. A `group` leaves out the databases that lack it.
    async fn open(&self, group: Option<&String>) -> Result<Vec<(String, OutboxTable)>> {
        let mut databases = match group {
            Some(group) => load_group(&self.databases, group)?,
            None => self.databases.load(RelayDatabaseOptions::default())?,
        };
        databases.retain(|database| self.name.as_ref().is_none_or(|name| *name == database.options.name));
        ensure!(!databases.is_empty(), "the file has no such database: check --name and --group");
        let mut tables = Vec::new();
        for database in databases {
            tables.push((database.options.name.clone(), database.outbox().await?));
        }
        Ok(tables)
    }

    async fn open_one(&self) -> Result<OutboxTable> {
        let mut tables = self.open(None).await?;
        ensure!(tables.len() == 1, "each database numbers its own rows: choose one with --name");
        Ok(tables.remove(0).1)
    }
}

impl ListArguments {
    fn matches(&self, entry: &OutboxEntry) -> bool {
        let has_key = |key: &String| {
            *key == entry.order_key || *key == entry.message_id || entry.keys.split(' ').any(|other| other == key)
        };
        self.group.as_ref().is_none_or(|group| *group == entry.group)
            && self.topic.as_ref().is_none_or(|topic| *topic == entry.topic)
            && self.key.as_ref().is_none_or(has_key)
            && (entry.is_rejected || !self.rejected)
    }
}

async fn list(arguments: &ListArguments) -> Result<OutputTable> {
    let columns =
        ["database", "seq", "state", "created", "group", "topic", "order key", "keys", "message id", "last error"];
    let mut table =
        OutputTable::new(&columns).times(&["created"]).prose(&["keys", "last error"]).optional(&["message id"]);
    let mut remarks = Vec::new();
    for (name, outbox) in arguments.outbox.open(None).await? {
        let entries = outbox.list(|entry| arguments.matches(entry), arguments.limit.saturating_add(1)).await;
        let entries = entries.with_context(|| format!("the outbox of the database {name:?} cannot be read"))?;
        for entry in entries.iter().take(arguments.limit) {
            let state = if entry.is_rejected { "rejected" } else { "waiting" };
            let cells = [name.as_str().into(), entry.seq.0.into(), state.into(), timestamp::format(entry.created)];
            let texts =
                [&entry.group, &entry.topic, &entry.order_key, &entry.keys, &entry.message_id, &entry.last_error];
            table.row(
                cells.into_iter().chain(texts.map(|text| Some(text.as_str()).filter(|text| !text.is_empty()).into())),
            );
        }
        if entries.len() > arguments.limit {
            remarks.push(format!("The database {name:?} has more such rows: raise --limit to see them."));
        }
    }
    Ok(table.remarks(remarks))
}

async fn retry(arguments: &RetryArguments) -> Result<OutputTable> {
    if let Some(seq) = arguments.seq {
        let is_found = arguments.outbox.open_one().await?.retry(OutboxSequence(seq)).await?;
        ensure!(is_found, "the outbox has no rejected row {seq}: `mq outbox list --rejected` shows them");
        return Ok(OutputTable::done(format!("The relay tries row {seq} again.")));
    }
    let retry_all = async |name: &str, table: &OutboxTable| {
        let rejected = table.list(|entry| entry.is_rejected, MAX_RETRIED_ROWS).await?;
        for entry in &rejected {
            table.retry(entry.seq).await?;
        }
        ensure!(
            rejected.len() < MAX_RETRIED_ROWS,
            "{MAX_RETRIED_ROWS} rows are retried, and there may be more: run this command again"
        );
        Ok(format!("The relay tries {} rows of the database {name:?} again.", rejected.len()))
    };
    Ok(change_each(arguments.outbox.open(None).await?, retry_all).await)
}

async fn discard(DiscardArguments { seq, outbox }: &DiscardArguments) -> Result<OutputTable> {
    let is_found = outbox.open_one().await?.discard(OutboxSequence(*seq)).await?;
    ensure!(is_found, "the outbox has no row {seq}: it was published or discarded already, or never existed");
    Ok(OutputTable::done(format!("Row {seq} is deleted, and its message will not be published.")))
}

async fn switch_topic(SwitchTopicArguments { group, topic, to, outbox }: &SwitchTopicArguments) -> Result<OutputTable> {
    let (mode, way) = match to {
        Mode::Outbox => (PublishMode::Outbox, "through the outbox"),
        Mode::HalfMessages => (PublishMode::HalfMessages, "with half messages"),
    };
    let switch = async |name: &str, table: &OutboxTable| {
        table.switch_topic(group, topic, mode).await.context("it is unchanged")?;
        Ok(format!("In the database {name:?}, group {group} orders topic {topic} {way}."))
    };
    Ok(change_each(outbox.open(Some(group)).await?, switch).await)
}

/// Stops at the first failure, and also reports the changes before it.
async fn change_each(
    tables: Vec<(String, OutboxTable)>,
    change: impl AsyncFn(&str, &OutboxTable) -> Result<String>,
) -> OutputTable {
    let mut done = Vec::new();
    let mut outcome = Ok(());
    for (name, table) in &tables {
        match change(name, table).await {
            Ok(sentence) => done.push(sentence),
            Err(error) => {
                outcome = Err(error.context(format!("the database {name:?}")));
                break;
            }
        }
    }
    OutputTable::done_lines(done).with_outcome(outcome)
}

async fn compare(arguments: &CompareArguments) -> Result<OutputTable> {
    let CompareArguments { group, databases, since, until, ignore_removed, common } = arguments;
    let request = ComparisonRequest {
        group: group.clone(),
        databases: load_group(databases, group)?,
        since: *since,
        until: *until,
        ignore_removed: ignore_removed.clone(),
    };
    let compared = txn_commands::compare(&common.connect().await?, &request).await;
    let Comparison { differences, notes, reliability } = compared.map_err(with_credentials_hint)?;
    let mut table =
        OutputTable::new(&["finding", "at", "transaction", "topic", "keys"]).times(&["at"]).prose(&["keys"]);
    let status = if differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(DIFFERENT) };
    for Difference { kind, transaction } in differences {
        let began = timestamp::format(transaction.id.born());
        table.row([
            kind.name().into(),
            began,
            transaction.id.to_string().into(),
            transaction.topic.into(),
            transaction.keys.into(),
        ]);
    }
    Ok(table.remarks(notes).with_outcome(reliability).with_exit_code(status))
}

fn schema(engine: Engine, version: Option<usize>, goose: bool) -> Result<OutputTable> {
    let latest = migrations::ALL.len();
    let chosen = match version {
        None => migrations::ALL,
        Some(number) if (1..=latest).contains(&number) => &migrations::ALL[number - 1..number],
        Some(number) => bail!("there is no migration {number}: the first is 1, and the latest is {latest}"),
    };
    let texts = Vec::from_iter(chosen.iter().map(|migration| match engine {
        Engine::Postgres => migration.postgres,
        Engine::MySql => migration.mysql,
        Engine::Sqlite => migration.sqlite,
    }));
    let sql = format!("{}{}", if goose { "-- +goose Up\n" } else { "" }, texts.join("\n"));
    Ok(OutputTable::report(sql.trim_end(), json!({ "version": version.unwrap_or(latest), "sql": sql })))
}
