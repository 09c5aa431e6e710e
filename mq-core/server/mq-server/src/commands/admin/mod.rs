//! `mq admin`: shows and changes the state of brokers, ours and Apache's. A command is a noun and a verb, and prints a table
//! or JSON.
//!
//! The files beside this one turn each verb into calls of `mq-admin`'s `Admin` and an [`OutputTable`].

mod brokers;
mod cluster;
mod dead_letters;
mod drain;
mod group_status;
mod groups;
mod health;
mod held;
mod kv;
mod lite;
mod messages;
mod name_servers;
mod offsets;
mod rates;
mod reader;
pub(super) mod readiness;
mod relays;
mod repeat;
mod replicas;
mod sender;
mod status;
mod tail;
mod throttle;
mod timers;
mod topics;
mod transactions;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use mq_admin::Admin;
use serde_json::Value;

use crate::options::connection::CommonOptions;
use crate::output::{OutputFormat, OutputTable, note};

#[derive(Debug, Args)]
pub(crate) struct AdminOptions {
    #[command(flatten)]
    common: CommonOptions,
    /// Repeat the command every SECONDS (2 if not given) until Ctrl-C. `message read` shows each message as it arrives.
    #[arg(
        long,
        global = true,
        value_name = "SECONDS",
        num_args = 0..=1,
        default_missing_value = "2",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    watch: Option<u64>,
    #[command(subcommand)]
    command: AdminSubcommand,
}

#[derive(Debug, Subcommand)]
enum AdminSubcommand {
    /// Clusters and their brokers: message rates, masters and slaves, replica groups.
    #[command(subcommand)]
    Cluster(cluster::ClusterSubcommand),
    /// Brokers: runtime stats, settings, cleanup.
    #[command(subcommand)]
    Broker(brokers::BrokerSubcommand),
    /// Topics: their queues, permissions, routes and rates.
    #[command(subcommand)]
    Topic(topics::TopicSubcommand),
    /// Consumer groups: settings, progress, members.
    #[command(subcommand)]
    Group(groups::GroupSubcommand),
    /// The offsets from which a group continues.
    #[command(subcommand)]
    Offset(offsets::OffsetSubcommand),
    /// Lite topics: their parents, offsets, subscribers and lag.
    #[command(subcommand)]
    Lite(lite::LiteSubcommand),
    /// Producer groups.
    #[command(subcommand)]
    Producer(groups::ProducerSubcommand),
    /// Relays: their databases, backlogs and errors.
    #[command(subcommand)]
    Relay(relays::RelaySubcommand),
    /// Messages: send, read, look up by id or key, trace.
    #[command(subcommand)]
    Message(messages::MessageSubcommand),
    /// Key-value configuration of the name servers.
    #[command(subcommand)]
    Kv(kv::KvSubcommand),
    /// Transactions: half messages without a verdict, and parked ones.
    #[command(subcommand)]
    Txn(transactions::TxnSubcommand),
    /// The name servers' own settings, and which of them are the controller.
    #[command(subcommand)]
    Namesrv(name_servers::NamesrvSubcommand),
}

impl AdminSubcommand {
    /// True if the command changes or sends something. `--watch` must not repeat it.
    fn is_mutating(&self) -> bool {
        match self {
            Self::Lite(_) | Self::Producer(_) => false,
            Self::Relay(command) => !matches!(command, relays::RelaySubcommand::List),
            Self::Cluster(command) => command.is_mutating(),
            Self::Broker(command) => command.is_mutating(),
            Self::Topic(command) => command.is_mutating(),
            Self::Group(command) => command.is_mutating(),
            Self::Offset(command) => command.is_mutating(),
            Self::Message(command) => command.is_mutating(),
            Self::Kv(command) => !matches!(command, kv::KvSubcommand::List { .. }),
            Self::Txn(command) => command.is_mutating(),
            Self::Namesrv(command) => !matches!(command, name_servers::NamesrvSubcommand::Config { .. }),
        }
    }

    /// True if the command is complete only when every broker has its change.
    fn changes_every_broker(&self) -> bool {
        use brokers::BrokerSubcommand::{Clean, Set};
        match self {
            Self::Topic(_) | Self::Group(_) => self.is_mutating(),
            Self::Offset(command) => command.changes_every_broker(),
            Self::Broker(Set { broker, .. } | Clean { broker, .. }) => broker.is_none(),
            _ => false,
        }
    }
}

/// Fails if a change has missed brokers that have no registered master. Such a master may only be cut off from the name
/// servers, and still serve its clients without the change.
pub(super) fn ensure_none_absent(brokers: &[String]) -> Result<()> {
    ensure!(
        brokers.is_empty(),
        "the change has not reached {}, which has no registered master: if clients still reach that broker, stop it",
        brokers.join(", ")
    );
    Ok(())
}

pub(crate) async fn run(options: &AdminOptions, output: OutputFormat) -> Result<()> {
    ensure!(
        options.watch.is_none() || !options.command.is_mutating(),
        "--watch cannot repeat a command that changes something: nothing was done"
    );
    let admin = options.common.connect().await?;
    if let (Some(_), AdminSubcommand::Message(messages::MessageSubcommand::Read(read))) =
        (options.watch, &options.command)
    {
        let result = tail::follow(&admin, read, output).await;
        return result.map_err(|error| options.common.with_hint(error));
    }
    loop {
        let result = execute(&admin, &options.command).await;
        let table = result.map_err(|error| options.common.with_hint(error))?;
        table.print(output)?;
        if options.command.changes_every_broker() {
            // The change has been made, so the command succeeds even if the brokers cannot be listed.
            ensure_none_absent(&admin.brokers_without_master().await.unwrap_or_default())?;
        }
        let Some(seconds) = options.watch else { return table.outcome() };
        if let Err(failure) = table.outcome() {
            note(format_args!("error: {failure}"));
        }
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
}

async fn execute(admin: &Admin, command: &AdminSubcommand) -> Result<OutputTable> {
    match command {
        AdminSubcommand::Cluster(command) => cluster::cluster(admin, command).await,
        AdminSubcommand::Broker(command) => brokers::broker(admin, command).await,
        AdminSubcommand::Topic(command) => topics::topic(admin, command).await,
        AdminSubcommand::Group(command) => groups::group(admin, command).await,
        AdminSubcommand::Offset(command) => offsets::offset(admin, command).await,
        AdminSubcommand::Lite(command) => lite::lite(admin, command).await,
        AdminSubcommand::Producer(command) => groups::producer(admin, command).await,
        AdminSubcommand::Relay(command) => relays::relay(admin, command).await,
        AdminSubcommand::Message(command) => messages::message(admin, command).await,
        AdminSubcommand::Kv(command) => kv::kv(admin, command).await,
        AdminSubcommand::Txn(command) => transactions::txn(admin, command).await,
        AdminSubcommand::Namesrv(command) => name_servers::namesrv(admin, command).await,
    }
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("KEY=VALUE is expected")?;
    Ok((key.trim().into(), value.trim().into()))
}

/// Converts a setting or a statistic, which servers send as text, to a number or a boolean if it is written as one.
fn typed_value(text: String) -> Value {
    match serde_json::from_str(&text) {
        Ok(Value::Bool(flag)) => flag.into(),
        Ok(Value::Number(number)) => number.into(),
        _ => text.into(),
    }
}
