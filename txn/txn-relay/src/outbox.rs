//! The subcommands for the rows of an outbox: `list`, `retry`, `discard` and `switch-topic`.

use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use txn_sdk::{OutboxEntry, OutboxSequence, OutboxTable, PublishMode, RelayDatabaseOptions};

use crate::compare::format_time;
use crate::config::DatabaseArguments;
use crate::database::with_pool;

/// Rejected rows that one `retry --all` takes in each database. They are all in memory.
const MAX_RETRIED_ROWS: usize = 100_000;

#[derive(Args)]
pub(crate) struct OutboxArguments {
    #[command(flatten)]
    databases: DatabaseArguments,
    /// Use only the database with this name in the file of --config.
    #[arg(long, requires = "config")]
    name: Option<String>,
}

#[derive(Args)]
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

#[derive(Args)]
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

#[derive(Args)]
pub(crate) struct DiscardArguments {
    /// The number of the row, as `list` prints it.
    seq: i64,
    #[command(flatten)]
    outbox: OutboxArguments,
}

#[derive(Args)]
pub(crate) struct SwitchTopicArguments {
    /// The producer group. Of the databases of --config, only those of this group change.
    #[arg(long, env = "CHECKBACK_GROUP")]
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

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    Outbox,
    HalfMessages,
}

impl OutboxArguments {
    /// Returns the chosen outboxes with the names of their databases. A `group` leaves out the databases that lack it.
    async fn open(&self, group: Option<&String>) -> Result<Vec<(String, OutboxTable)>> {
        let mut databases = match group {
            Some(group) => self.databases.load_group(group)?,
            None => self.databases.load(RelayDatabaseOptions::default())?,
        };
        databases.retain(|database| self.name.as_ref().is_none_or(|name| *name == database.options.name));
        ensure!(!databases.is_empty(), "the file has no such database: check --name and --group");
        let mut tables = Vec::new();
        for database in databases {
            let name = database.options.name;
            database.hosts.find_primary().await.with_context(|| name.clone())?;
            tables.push((name, with_pool!(&database.hosts.pool, pool => OutboxTable::new(pool))?));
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

pub(crate) async fn list(arguments: &ListArguments) -> Result<()> {
    let tables = arguments.outbox.open(None).await?;
    writeln!(
        std::io::stderr(),
        "database\tseq\tstate\tcreated\tgroup\ttopic\torder key\tkeys\tmessage id\tlast error"
    )?;
    for (name, table) in tables {
        let entries = table.list(|entry| arguments.matches(entry), arguments.limit.saturating_add(1)).await;
        let entries = entries.with_context(|| format!("the outbox of the database {name:?} cannot be read"))?;
        for entry in entries.iter().take(arguments.limit) {
            let state = if entry.is_rejected { "rejected" } else { "waiting" };
            let texts =
                [&entry.group, &entry.topic, &entry.order_key, &entry.keys, &entry.message_id, &entry.last_error];
            // A service chooses the keys, and must not be able to add a line.
            let texts = texts.map(|text| text.replace(char::is_control, " ")).join("\t");
            writeln!(std::io::stdout(), "{name}\t{}\t{state}\t{}\t{texts}", entry.seq.0, format_time(entry.created))?;
        }
        if entries.len() > arguments.limit {
            writeln!(std::io::stderr(), "The database {name:?} has more such rows: raise --limit to see them.")?;
        }
    }
    Ok(())
}

pub(crate) async fn retry(arguments: &RetryArguments) -> Result<()> {
    if let Some(seq) = arguments.seq {
        let is_found = arguments.outbox.open_one().await?.retry(OutboxSequence(seq)).await?;
        ensure!(is_found, "the outbox has no rejected row {seq}: `txn-relay list --rejected` shows them");
        return Ok(writeln!(std::io::stdout(), "The relay tries row {seq} again.")?);
    }
    for (name, table) in arguments.outbox.open(None).await? {
        let rejected = table.list(|entry| entry.is_rejected, MAX_RETRIED_ROWS).await.with_context(|| name.clone())?;
        for entry in &rejected {
            table.retry(entry.seq).await.with_context(|| name.clone())?;
        }
        writeln!(std::io::stdout(), "The relay tries {} rows of the database {name:?} again.", rejected.len())?;
        if rejected.len() == MAX_RETRIED_ROWS {
            bail!("the database {name:?} has more rejected rows: run this command again");
        }
    }
    Ok(())
}

pub(crate) async fn discard(DiscardArguments { seq, outbox }: &DiscardArguments) -> Result<()> {
    let is_found = outbox.open_one().await?.discard(OutboxSequence(*seq)).await?;
    ensure!(is_found, "the outbox has no row {seq}: it was published or discarded already, or never existed");
    Ok(writeln!(std::io::stdout(), "Row {seq} is deleted, and its message will not be published.")?)
}

pub(crate) async fn switch_topic(
    SwitchTopicArguments { group, topic, to, outbox }: &SwitchTopicArguments,
) -> Result<()> {
    let (mode, way) = match to {
        Mode::Outbox => (PublishMode::Outbox, "through the outbox"),
        Mode::HalfMessages => (PublishMode::HalfMessages, "with half messages"),
    };
    for (name, table) in outbox.open(Some(group)).await? {
        table.switch_topic(group, topic, mode).await.with_context(|| format!("the database {name:?} is unchanged"))?;
        writeln!(std::io::stdout(), "In the database {name:?}, group {group} orders topic {topic} {way}.")?;
    }
    Ok(())
}
