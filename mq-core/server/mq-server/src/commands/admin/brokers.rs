//! `mq admin cluster list` and `mq admin broker`.

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use mq_admin::{Admin, CleanupTarget, RuntimeStats};
use mq_protocol::body::MASTER_ID;
use mq_protocol::ids::UnixMillis;
use serde_json::{Value, json};

use super::{drain, health, parse_key_value, timers, typed_value};
use crate::output::{OutputTable, timestamp};

#[derive(Debug, Subcommand)]
pub(super) enum BrokerSubcommand {
    /// Shows runtime stats under Apache's names.
    Status {
        /// A broker's name or address [default: all masters].
        #[arg(long)]
        broker: Option<String>,
    },
    /// Shows the most important stats: lag, messages in flight, timers, half messages, dead letters, disk. Fails if a replica is
    /// not ready.
    Health {
        /// A broker's name, or the address of one master, slave or replica [default: all].
        #[arg(long)]
        broker: Option<String>,
        /// Include the brokers' own groups.
        #[arg(long)]
        all: bool,
    },
    /// Shows settings under the names of broker.conf.
    Config {
        /// A broker's name or address [default: all masters].
        #[arg(long)]
        broker: Option<String>,
        /// Only keys that contain this.
        filter: Option<String>,
    },
    /// Shows the next messages that timers and delay levels deliver, and the number of waiting messages by due time.
    ///
    /// The broker rolls a timer that is two days or more ahead: it appends the message to the log again before it is
    /// due. The counts use the next roll, also in the console and the metrics. For example, a timer that is due in 50
    /// hours first counts as within 24 hours.
    ///
    /// Timers fire in slots of one second. This command shows the end of a timer's slot, and `mq explain` its start.
    Timers {
        /// A broker's name or address [default: all masters].
        #[arg(long)]
        broker: Option<String>,
    },
    /// Changes settings of running brokers. They are kept for the next start.
    Set {
        /// A broker's name or address [default: all masters].
        #[arg(long)]
        broker: Option<String>,
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_key_value)]
        settings: Vec<(String, String)>,
    },
    /// Deletes expired and unused files now, without waiting for the scheduled cleanup.
    ///
    /// This goes by the wall clock. The scheduled cleanup instead ignores a forward jump of the clock for one retention
    /// period, and takes a downtime of more than a quarter of that period for a jump.
    Clean {
        target: CleanTarget,
        /// A broker's name or address [default: all masters].
        #[arg(long)]
        broker: Option<String>,
    },
    /// Gives a new broker the cluster's topics and groups, and the rate of each group.
    ///
    /// It skips and lists those on which the other brokers disagree. A group that already consumes a topic reads the
    /// new queues from their start, unless its --from says otherwise.
    Add {
        /// The broker's name.
        broker: String,
        /// Create its replica group from this many empty replicas, unless the group exists.
        #[arg(long)]
        replicas: Option<usize>,
    },
    /// Stops new messages to a broker, moves its keys and timers to another one, and waits until it can be removed.
    ///
    /// You can drain one broker at a time. When you add an --ignore option, repeat the earlier ones.
    ///
    /// The drain waits for groups that have an offset in the topic on any broker, and for groups that were created with
    /// --from but never ran. It also waits for clients to refresh their routes: raise drainRouteRefreshMs if yours do
    /// that less often than every 30 s.
    ///
    /// After a queue of `topic order` has moved, Apache's remoting clients fail to send to it for up to 30 s. Their
    /// one-way sends still reach the old broker, and can arrive out of order.
    Drain(drain::DrainArguments),
    /// Removes a drained broker for good. Fails while anything would be lost.
    Remove {
        /// The broker's name.
        broker: String,
        /// Give up all messages of a broker that has no running replica.
        #[arg(long, requires = "to")]
        accept_loss: bool,
        /// The broker that inherits the keys of the lost broker.
        #[arg(long, value_name = "NAME", requires = "accept_loss")]
        to: Option<String>,
    },
    /// Makes a broker reject sends until allow-writes.
    ///
    /// That includes consumers' retries of failed messages. Reads, verdicts and acknowledgements still work.
    StopWrites {
        /// The broker's name.
        broker: String,
    },
    /// Lets producers send to a broker again after stop-writes.
    AllowWrites {
        /// The broker's name.
        broker: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum CleanTarget {
    /// Commit log segments that are older than fileReservedTime, or with a tier the archived ones that are due.
    /// The messages that a group keeps are not lost.
    Log,
    /// Queue and index files whose messages are no longer in the log.
    Queues,
    /// Messages of deleted topics.
    Topics,
}

pub(super) async fn clusters(admin: &Admin) -> Result<OutputTable> {
    let clusters = admin.clusters().await?;
    let mut table = OutputTable::new(&[
        "cluster",
        "broker",
        "id",
        "address",
        "version",
        "in per second",
        "out per second",
        "in today",
        "out today",
        "in yesterday",
        "out yesterday",
    ]);
    for broker in clusters.broker_addr_table.values() {
        for (id, address) in &broker.broker_addrs {
            let runtime = match admin.runtime_at(address).await {
                // `cluster status` says what is wrong with a slave.
                Err(_) if *id != MASTER_ID => Default::default(),
                stats => stats?,
            };
            let stats = RuntimeStats(&runtime);
            let rate = |name| Value::from(stats.rate(name).map(|rate| (rate * 10.0).round() / 10.0));
            let since = |from, to| Value::from(stats.difference(from, to));
            table.row([
                broker.cluster.as_str().into(),
                broker.broker_name.as_str().into(),
                (*id).into(),
                address.as_str().into(),
                stats.text("brokerVersionDesc").into(),
                rate("putTps"),
                rate("getTransferredTps"),
                since("msgPutTotalTodayMorning", "msgPutTotalTodayNow"),
                since("msgGetTotalTodayMorning", "msgGetTotalTodayNow"),
                since("msgPutTotalYesterdayMorning", "msgPutTotalTodayMorning"),
                since("msgGetTotalYesterdayMorning", "msgGetTotalTodayMorning"),
            ]);
        }
    }
    Ok(table)
}

impl BrokerSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        match self {
            Self::Status { .. } | Self::Health { .. } | Self::Config { .. } | Self::Timers { .. } => false,
            Self::Drain(arguments) => !arguments.status,
            _ => true,
        }
    }
}

pub(super) async fn broker(admin: &Admin, command: &BrokerSubcommand) -> Result<OutputTable> {
    match command {
        BrokerSubcommand::Status { broker } => status(admin, broker.as_deref()).await,
        BrokerSubcommand::Health { broker, all } => health::brokers(admin, broker.as_deref(), *all).await,
        BrokerSubcommand::Timers { broker } => timers::table(admin, broker.as_deref()).await,
        BrokerSubcommand::Config { broker, filter } => {
            let mut table = OutputTable::new(&["broker", "key", "value"]);
            for master in admin.masters_named(broker.as_deref()).await? {
                let settings = admin.settings(&master).await?;
                let wanted = |key: &str| filter.as_ref().is_none_or(|part| key.contains(part.as_str()));
                for (key, value) in settings.into_iter().filter(|(key, _)| wanted(key)) {
                    table.row([master.name.as_str().into(), key.into(), typed_value(value)]);
                }
            }
            Ok(table)
        }
        BrokerSubcommand::Set { broker, settings } => {
            let mut lines = Vec::new();
            for master in admin.masters_named(broker.as_deref()).await? {
                let change = admin.change_settings(&master, settings).await;
                let remark = change.with_context(|| format!("broker {}", master.name))?;
                lines.push(format!("{}: changed. {remark}", master.name).trim_end().to_owned());
            }
            Ok(OutputTable::done_lines(lines))
        }
        BrokerSubcommand::Clean { target, broker } => clean(admin, *target, broker.as_deref()).await,
        BrokerSubcommand::Add { broker, replicas } => drain::add(admin, broker, *replicas).await,
        BrokerSubcommand::Drain(arguments) => Box::pin(drain::drain(admin, arguments)).await,
        BrokerSubcommand::Remove { broker, to, .. } => drain::remove(admin, broker, to.as_deref()).await,
        BrokerSubcommand::StopWrites { broker } => set_writable(admin, broker, false).await,
        BrokerSubcommand::AllowWrites { broker } => set_writable(admin, broker, true).await,
    }
}

/// The table has the stats as the brokers send them. JSON has numbers, booleans and times.
async fn status(admin: &Admin, broker: Option<&str>) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["broker", "stat", "value"]);
    let mut document = Vec::new();
    for master in admin.masters_named(broker).await? {
        for (name, text) in admin.runtime(&master).await? {
            table.row([master.name.as_str().into(), name.as_str().into(), text.as_str().into()]);
            let value = match text.parse::<i64>() {
                Ok(millis) if name.to_lowercase().ends_with("timestamp") => timestamp::format(UnixMillis(millis)),
                _ => typed_value(text),
            };
            document.push(json!({"broker": master.name, "stat": name, "value": value}));
        }
    }
    Ok(table.document(document.into()))
}

async fn clean(admin: &Admin, target: CleanTarget, broker: Option<&str>) -> Result<OutputTable> {
    let target = match target {
        CleanTarget::Log => CleanupTarget::Log,
        CleanTarget::Queues => CleanupTarget::Queues,
        CleanTarget::Topics => CleanupTarget::Topics,
    };
    let mut lines = Vec::new();
    for master in admin.masters_named(broker).await? {
        let remark = admin.clean(&master, target).await.with_context(|| format!("broker {}", master.name))?.remark;
        lines.push(format!("{}: cleaned. {remark}", master.name).trim_end().to_owned());
    }
    Ok(OutputTable::done_lines(lines))
}

async fn set_writable(admin: &Admin, broker: &str, allow: bool) -> Result<OutputTable> {
    let access = if allow { "are writable" } else { "are read only" };
    let responses = admin.allow_writes(broker, allow).await?.into_iter();
    let lines = responses.map(|(address, topics)| format!("{address}: {topics} topics of {broker} {access}"));
    Ok(OutputTable::done_lines(lines.collect()))
}
