//! `mq admin`: shows and changes the state of brokers, ours and Apache's. A command is a noun and a verb, and prints a table
//! or JSON.
//!
//! The files beside this one turn each verb into calls of `mq-admin`'s `Admin` and a [`OutputTable`]. Only `output_table` formats output.

mod acls;
mod brokers;
mod cluster;
mod dead_letters;
mod drain;
mod explain;
mod group_status;
mod groups;
mod health;
mod kv;
mod layout;
mod lite;
mod messages;
mod name_servers;
mod offsets;
mod outbox;
mod output_table;
mod rates;
mod reader;
mod readiness;
mod relays;
mod repeat;
mod replicas;
mod sender;
mod status;
mod tail;
mod throttle;
mod tier;
mod timeline;
mod timers;
mod timestamp;
mod topics;
mod transactions;
mod user_manifest;
mod user_target;
mod users;

use std::fs;
use std::io::{BufRead, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use mq_admin::Admin;
use mq_client::{CallError, ClientError, ClientOptions, RequestError};
use mq_protocol::body;
use mq_protocol::codes::response;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::credentials::{ClientSecurityFlags, with_credentials_hint};
use crate::output::OutputFormat;
pub(crate) use acls::{AclCommand, acl};
pub(crate) use explain::{ExplainOptions, explain, print_timeline};
pub(crate) use outbox::{OutboxCommand, outbox};
pub(crate) use output_table::OutputTable;
pub(crate) use tier::{TierCommand, tier};
pub(crate) use timeline::TIMER_RULE;
pub(crate) use timestamp::{parse_duration, parse_time};
pub(crate) use users::{UserCommand, user};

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

/// The options that all commands share.
#[derive(Debug, Args)]
pub(crate) struct CommonOptions {
    /// Name servers, `host:port` each, separated by `;`.
    #[arg(
        short,
        long,
        global = true,
        value_name = "ADDRESSES",
        env = "NAMESRV_ADDR",
        default_value = "127.0.0.1:9876"
    )]
    pub(crate) namesrv: String,
    #[command(flatten)]
    pub(crate) security: ClientSecurityFlags,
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

impl CommonOptions {
    async fn connect(&self) -> Result<Admin> {
        let security = self.security.resolve(&self.namesrv).await?;
        Ok(Admin::new(ClientOptions::new(&self.namesrv).security(security))?)
    }

    /// Adds a hint to the error if no name server is at the address, if a broker is, or if credentials are missing.
    fn with_hint(&self, error: anyhow::Error) -> anyhow::Error {
        let error = with_credentials_hint(error);
        let is_configured = |name: &str| self.namesrv.split(';').any(|address| address.trim() == name);
        if let Some(ClientError::Call(CallError::Request(RequestError::Connect { address, .. }))) = error.downcast_ref()
            && is_configured(address)
        {
            let hint = format!(
                "no name server at {address}: give its address with --namesrv or NAMESRV_ADDR, or start one with `mq up`"
            );
            return error.context(hint);
        }
        let rejection = match error.downcast_ref::<ClientError>() {
            Some(ClientError::Call(CallError::Rejected(rejection))) => rejection,
            _ => return error,
        };
        if !is_configured(&rejection.address) || rejection.code != response::REQUEST_CODE_NOT_SUPPORTED {
            return error;
        }
        let hint = format!(
            "{} is not a name server: give the address of one (port 9876 by default) with --namesrv or NAMESRV_ADDR, and that of a \
             broker with --broker",
            rejection.address
        );
        error.context(hint)
    }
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
fn ensure_none_absent(brokers: &[String]) -> Result<()> {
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
            let _ = writeln!(std::io::stderr(), "error: {failure}");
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

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = fs::read(path).with_context(|| format!("{} cannot be read", path.display()))?;
    body::from_json("list", &text).with_context(|| path.display().to_string())
}

/// The confirmation of an action that cannot be undone.
#[derive(Debug, Args)]
struct ConfirmationFlag {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl ConfirmationFlag {
    /// Waits until the user has typed the name once more.
    fn wait_for(&self, action: &str, name: &str) -> Result<()> {
        if self.yes { Ok(()) } else { confirm_name(action, name, "--yes skips the question") }
    }
}

fn confirm_name(action: &str, name: &str, skip: &str) -> Result<()> {
    ensure!(prompt_for_name(action, name)? == name, "nothing was done: {name} was not typed ({skip})");
    Ok(())
}

/// Prompts for the name and returns what the user types.
fn prompt_for_name(action: &str, name: &str) -> Result<String> {
    let mut prompt = std::io::stderr().lock();
    let _ = write!(prompt, "{action}. Type {name} to continue: ");
    let _ = prompt.flush();
    let mut input = String::new();
    std::io::stdin().lock().read_line(&mut input)?;
    Ok(input.trim().to_owned())
}
