//! `mq admin group` and `producer`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Subcommand, ValueEnum};
use mq_admin::Admin;
use mq_client::UnixMillis;
use mq_protocol::body::{Connection, RequestMode, RequestModeSetting, SubscriptionGroupConfig};
use mq_protocol::delivery::{CONSUME_ORDER, ConsumeOrder};
use mq_protocol::lite::BIND_TOPIC;
use mq_protocol::retention::KEEP_UNFINISHED;
use mq_protocol::topic::is_system_group;
use serde_json::Value;

use super::dead_letters::{self, DeadLetterFlags};
use super::{health, held, lite, parse_key_value, status, throttle};
use crate::commands::apply::{self, LossFlag};
use crate::options::confirmation::ConfirmationFlag;
use crate::options::retry_intervals::RetryIntervals;
use crate::options::time::{TimeSpec, parse_future_time};
use crate::output::{OutputTable, timestamp};

#[derive(Debug, Subcommand)]
pub(super) enum GroupSubcommand {
    /// Lists groups with their members, lag, rate, dead letters and settings, and the bytes that they hold beyond the retention.
    List {
        /// Also list the brokers' own groups.
        #[arg(long)]
        all: bool,
    },
    /// Creates or changes a group on every broker. Options that are not given leave a setting as it is.
    #[command(visible_alias = "update")]
    Create {
        group: String,
        /// Retries before a message becomes a dead letter. Remoting consumers may set a number themselves: Apache's Java clients
        /// always do (16), the SDK's only if built so [default: 16 for a new group].
        #[arg(long, allow_negative_numbers = true)]
        retry_max_times: Option<i32>,
        /// The delays before the first retry and the following ones, such as 10s,1m,5m. The last one repeats. Give up to 64,
        /// each of at most 12h [default: growing from 10s to 2h].
        #[arg(long, value_name = "DURATIONS")]
        retry_intervals: Option<RetryIntervals>,
        /// Whether a message waits for the earlier ones of its order key, also in Apache's gRPC clients [default: key,
        /// once a consumer asks for it].
        #[arg(long, value_parser = ConsumeOrder::NAMES.map(|(name, _)| name))]
        order: Option<String>,
        /// Deliver each queue in order to consumers that pop, as gRPC consumers do. `--orderly=false` ends that.
        /// Retries that are already waiting may arrive after later messages.
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        orderly: Option<bool>,
        /// Where the group begins in queues that it has not read yet: start, end (messages from now on), 30m (ago),
        /// or a time such as "2026-11-21 12:00:00". It stays once set [default: each consumer decides].
        #[arg(long)]
        from: Option<TimeSpec>,
        /// Keep the group's unread messages and open dead letters beyond the retention. With false they expire like all
        /// others, and those that are older already are lost [default: true, unless the name begins with anonymous_].
        #[arg(long, value_name = "BOOL")]
        keep_unfinished: Option<bool>,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
        /// Sets an attribute, such as `lite.bind.topic=TOPIC`. Without a value, it removes the attribute.
        #[arg(long = "attribute", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        attributes: Vec<(String, String)>,
    },
    /// Deletes a group with its committed offsets and its retries, and dismisses its dead letters.
    ///
    /// Its %DLQ% topic stays until you delete that topic.
    Delete {
        group: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Deletes a group's offsets in a topic that it no longer reads, so that it has no lag there. It dismisses the group's
    /// dead letters from that topic.
    ///
    /// Its pending retries and unacknowledged messages of that topic are dropped, except the retries of pull consumers.
    /// If the group subscribes again, it starts like a new group.
    Unsubscribe {
        group: String,
        topic: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Limits the messages a second that the whole group gets. Without a rate, shows the limit and the time until the backlog
    /// is drained.
    ///
    /// The rate covers all topics and retries. Consumers still handle what they have fetched. The rate survives
    /// restarts and failovers, and only masters deliver to a limited group.
    ///
    /// Several brokers divide the rate into shares, which follow the backlog within 5 s. A broker gets a share from a
    /// majority of the name servers and brokers, so give all brokers the same name servers. Of the rate, 2.5% is
    /// reserved for brokers without a share. If one broker has a backlog and the others have irregular traffic, about a
    /// quarter can stay unused. Limited groups multiplied by brokers must stay below about 20,000.
    Rate {
        group: String,
        /// A whole number of messages a second, for all consumers and brokers together.
        #[arg(allow_negative_numbers = true)]
        per_second: Option<i64>,
        /// Remove the limit.
        #[arg(long, conflicts_with = "per_second")]
        unlimited: bool,
    },
    /// Stops all deliveries to the group. Its consumers wait, and use up no retries.
    ///
    /// Consumers still handle what they have fetched. The pause survives restarts and failovers. The broker keeps the
    /// backlog beyond the retention, so a long pause needs disk space. A broker that missed this command keeps
    /// delivering until you repeat it, and `mq doctor` reports it.
    Pause {
        group: String,
        /// When the pause ends: 30m (from now), or a time such as "2026-11-21 12:00:00" [default: when it is resumed].
        #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
        until: Option<UnixMillis>,
    },
    /// Ends the group's pause. Its rate stays.
    Resume { group: String },
    /// Shows the group's offset and lag in each queue.
    Progress {
        group: String,
        #[arg(long)]
        topic: Option<String>,
    },
    /// Lists groups with a lag or with messages in flight, by topic; the largest lag comes first.
    ///
    /// The lag counts the messages that a group has not finished, including retries. A message is in flight from its
    /// delivery until it is acknowledged.
    Lag {
        /// Also list groups without a lag, and the brokers' own.
        #[arg(long)]
        all: bool,
    },
    /// Lists the groups with open dead letters, or those of one group by error.
    ///
    /// Errors that differ only in words with digits share a row, in which # stands for those words. Apache's clients
    /// report no error, so read their logs.
    Dead {
        group: Option<String>,
        #[command(flatten)]
        flags: DeadLetterFlags,
    },
    /// Lists the group's connected consumers and their subscriptions.
    ///
    /// A gRPC client that has crashed stays listed for 45 s.
    Clients { group: String },
    /// Shows what the connected consumers report about themselves: queues, rates, times, failures.
    Status {
        group: String,
        /// Only this client.
        #[arg(long)]
        client: Option<String>,
    },
    /// Lists the order keys that wait because the group fails on their next message.
    ///
    /// For an `ordered` consumer in Go, Python, Spring or TypeScript, the key appears only in the consumer's log.
    Stuck { group: String },
    /// Shows the group's settings on each broker, and the messages that it holds beyond the retention.
    Show { group: String },
    /// Creates or changes the groups of a file on every broker. The file is a JSON list, as for `mqadmin updateSubGroupList`.
    ///
    /// An omitted field gets the default of `mqadmin`. Omitted attributes stay.
    Import {
        file: PathBuf,
        #[command(flatten)]
        loss: LossFlag,
    },
    /// Sets whether the group pulls or pops a topic, for clients that leave that to the broker.
    Mode {
        group: String,
        topic: String,
        mode: ConsumeMode,
        /// For pop: with how many of the next members each one shares its queues; 0 means with all.
        #[arg(long, default_value_t = 0)]
        share: i32,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum ConsumeMode {
    Pull,
    Pop,
}

#[derive(Debug, Subcommand)]
pub(super) enum ProducerSubcommand {
    /// Lists the connected producers of a group. The group of a gRPC producer is its topic.
    Clients { group: String },
    /// Lists all connected producers.
    List,
}

impl GroupSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        matches!(
            self,
            Self::Create { .. }
                | Self::Delete { .. }
                | Self::Unsubscribe { .. }
                | Self::Import { .. }
                | Self::Mode { .. }
                | Self::Rate { per_second: Some(_), .. }
                | Self::Rate { unlimited: true, .. }
                | Self::Pause { .. }
                | Self::Resume { .. }
        )
    }
}

/// Returns an attribute in the signed form of a request.
fn attribute_change((key, value): &(String, String)) -> (String, String) {
    (format!("{}{key}", if value.is_empty() { '-' } else { '+' }), value.clone())
}

pub(super) async fn group(admin: &Admin, command: &GroupSubcommand) -> Result<OutputTable> {
    match command {
        GroupSubcommand::List { all } => list(admin, *all).await,
        GroupSubcommand::Create {
            group,
            retry_max_times,
            retry_intervals,
            order,
            orderly,
            from,
            keep_unfinished,
            confirmation,
            attributes,
        } => {
            let known = admin.groups().await?.remove(group).unwrap_or_default();
            let settings = SubscriptionGroupConfig {
                group_name: group.clone(),
                retry_max_times: retry_max_times.unwrap_or(known.retry_max_times),
                group_retry_policy: retry_intervals
                    .as_ref()
                    .map_or(known.group_retry_policy, RetryIntervals::to_policy),
                consume_message_orderly: orderly.unwrap_or(known.consume_message_orderly),
                attributes: from
                    .iter()
                    .map(|from| ("+consume.from".into(), from.to_consume_from(timestamp::now())))
                    .chain(keep_unfinished.map(|keeps| (format!("+{KEEP_UNFINISHED}"), keeps.to_string())))
                    .chain(order.clone().map(|order| (format!("+{CONSUME_ORDER}"), order)))
                    .chain(attributes.iter().map(attribute_change))
                    .collect(),
                ..known
            };
            Box::pin(held::confirm_release(admin, &settings, confirmation)).await?;
            admin.put_group(&settings).await?;
            Ok(OutputTable::done(format!("group {group} is set on every broker")))
        }
        GroupSubcommand::Delete { group, confirmation } => {
            dead_letters::preview_dismissal(admin, group, None).await;
            confirmation
                .wait_for(&format!("group {group}, its committed offsets and its retries will be deleted"), group)?;
            let existed = admin.groups().await?.contains_key(group);
            // Offsets of an unknown group may still exist.
            admin.delete_group(group).await?;
            Ok(OutputTable::deleted(format!("group {group}"), existed))
        }
        GroupSubcommand::Unsubscribe { group, topic, confirmation } => {
            unsubscribe(admin, group, topic, confirmation).await
        }
        GroupSubcommand::Rate { group, per_second, unlimited } => {
            if let Some(per_second) = per_second {
                admin.set_group_rate(group, *per_second).await?;
            } else if *unlimited {
                admin.clear_group_rate(group).await?;
            }
            throttle::status(admin, group).await
        }
        GroupSubcommand::Pause { group, until } => {
            admin.pause_group(group, *until).await?;
            throttle::status(admin, group).await
        }
        GroupSubcommand::Resume { group } => {
            admin.resume_group(group).await?;
            throttle::status(admin, group).await
        }
        GroupSubcommand::Progress { group, topic } => progress(admin, group, topic.as_deref()).await,
        GroupSubcommand::Lag { all } => health::groups(admin, *all).await,
        GroupSubcommand::Dead { group: None, flags } => Box::pin(dead_letters::groups(admin, flags)).await,
        GroupSubcommand::Dead { group: Some(group), flags } => {
            Box::pin(dead_letters::errors(admin, group, flags)).await
        }
        GroupSubcommand::Clients { group } => clients(admin, group).await,
        GroupSubcommand::Status { group, client } => status::table(admin, group, client.as_deref()).await,
        GroupSubcommand::Stuck { group } => status::stuck_keys(admin, group).await,
        GroupSubcommand::Show { group } => show(admin, group).await,
        GroupSubcommand::Import { file, loss } => apply::import_groups(admin, file, loss).await,
        GroupSubcommand::Mode { group, topic, mode, share } => {
            let mode = RequestModeSetting {
                consumer_group: group.clone(),
                topic: topic.clone(),
                mode: match mode {
                    ConsumeMode::Pull => RequestMode::Pull,
                    ConsumeMode::Pop => RequestMode::Pop,
                },
                pop_share_queue_num: *share,
            };
            admin.set_request_mode(&mode).await?;
            let does = if mode.mode == RequestMode::Pop { "pops" } else { "pulls" };
            Ok(OutputTable::done(format!("group {group} {does} {topic}")))
        }
    }
}

async fn unsubscribe(admin: &Admin, group: &str, topic: &str, confirmation: &ConfirmationFlag) -> Result<OutputTable> {
    dead_letters::preview_dismissal(admin, group, Some(topic)).await;
    confirmation.wait_for(&format!("group {group} will lose its offsets and unread messages in {topic}"), group)?;
    let existed = admin.progress(group, None).await?.queues.iter().any(|row| row.queue.topic == topic);
    admin.unsubscribe_group(group, topic).await?;
    Ok(OutputTable::deleted(format!("the subscription of group {group} to {topic}"), existed))
}

async fn show(admin: &Admin, group: &str) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["broker", "key", "value"]);
    for (master, settings) in admin.group(group).await? {
        let order = settings.attributes.get(CONSUME_ORDER).cloned();
        let intervals = RetryIntervals::from_policy(&settings.group_retry_policy).map(|list| list.to_string());
        table.row([master.name.as_str().into(), "order".into(), order.into()]);
        table.row([master.name.as_str().into(), "retryIntervals".into(), intervals.into()]);
        let Value::Object(settings) = serde_json::to_value(settings)? else { continue };
        for (key, value) in settings {
            table.row([master.name.as_str().into(), key.into(), value]);
        }
    }
    let topics = admin.held_messages(&admin.masters().await?, group).await?;
    if !topics.is_empty() {
        table.row([Value::Null, "held".into(), serde_json::to_value(&topics)?]);
    }
    Ok(table.remarks(held::remarks(group, &topics)))
}

async fn list(admin: &Admin, all: bool) -> Result<OutputTable> {
    let stats = ["group", "members", "lag", "in flight", "waiting since", "out per s", "dead letters", "throttled"];
    let settings = ["may consume", "broadcast", "orderly", "retries", "retry queues", "starts from"];
    let retention = ["keeps unfinished", "held"];
    let mut table = OutputTable::new(&[&stats[..], &settings[..], &retention[..]].concat())
        .times(&["waiting since", "starts from"])
        .sizes(&["held"])
        .optional(&[
            "retry queues",
            "broadcast",
            "starts from",
            "may consume",
            "orderly",
            "retries",
            "keeps unfinished",
            "in flight",
            "throttled",
            "held",
        ]);
    let summaries = admin.group_summaries(&admin.masters().await?).await?;
    let holders = held::holders_remark(&summaries);
    let mut summaries: BTreeMap<_, _> = summaries.into_iter().map(|summary| (summary.name.clone(), summary)).collect();
    for (name, group) in admin.groups().await?.into_iter().filter(|(name, _)| all || !is_system_group(name)) {
        let mut summary = summaries.remove(&name).unwrap_or_default();
        summary.name.clone_from(&name);
        admin.complete_summary(&mut summary).await?;
        table.row([
            name.into(),
            summary.members.into(),
            summary.lag.into(),
            summary.in_flight.into(),
            summary.waiting_since.map_or(Value::Null, |since| timestamp::format(UnixMillis(since))),
            health::rounded_rate(summary.rate),
            summary.open_dead_letters.into(),
            summary.is_throttled.into(),
            group.consume_enable.into(),
            group.consume_broadcast_enable.into(),
            group.consume_message_orderly.into(),
            group.retry_max_times.into(),
            group.retry_queue_nums.into(),
            group.attributes.get("consume.from").map_or(Value::Null, |from| timestamp::format_consume_from(from)),
            summary.keeps_unfinished.into(),
            held::bytes(&summary.held).into(),
        ]);
    }
    let remark =
        if table.is_empty() { "there is no group yet; --all shows the brokers' own" } else { holders.as_str() };
    Ok(table.remark(remark))
}

async fn progress(admin: &Admin, group: &str, topic: Option<&str>) -> Result<OutputTable> {
    let progress = admin.progress(group, topic).await?;
    let lag: u64 = progress.queues.iter().map(mq_admin::QueueProgress::lag).sum();
    let is_empty = progress.queues.is_empty() || progress.lite_parent.is_some();
    let columns = ["topic", "broker", "queue", "next", "committed", "lag", "in flight", "last consumed"];
    let mut table = OutputTable::new(&columns).times(&["last consumed"]).optional(&["last consumed"]);
    for queue in progress.queues {
        let lag = queue.lag();
        table.row([
            queue.queue.topic.into(),
            queue.queue.broker_name.into(),
            queue.queue.queue_id.into(),
            queue.end.0.into(),
            queue.committed.0.into(),
            lag.into(),
            queue.in_flight.into(),
            queue.consumed_at.map_or(Value::Null, timestamp::format),
        ]);
    }
    if !is_empty {
        return Ok(table.remark(format!("lag {lag}, {:.1} messages per second", progress.rate)));
    }
    if admin.groups().await?.get(group).is_some_and(|settings| settings.attributes.contains_key(BIND_TOPIC)) {
        return lite::lag(admin, group, lite::DEFAULT_TOP).await;
    }
    let members = admin.consumers(group).await?;
    let online = members.iter().map(|(_, members)| members.connection_set.len()).max().unwrap_or_default();
    if online == 0 {
        ensure_group_exists(admin, group).await?;
    }
    let of_topic = topic.map(|topic| format!(" of {topic}")).unwrap_or_default();
    Ok(table.remark(format!(
        "group {group} has committed nothing{of_topic} yet; {online} of its clients online (a client commits some seconds \
         after it began to read)"
    )))
}

pub(super) async fn ensure_group_exists(admin: &Admin, group: &str) -> Result<()> {
    let is_known = admin.groups().await?.contains_key(group);
    ensure!(is_known, "no broker knows group {group}, and no client of it is online");
    Ok(())
}

/// The remark about a group without connected consumers. Fails if the group does not exist.
pub(super) async fn offline_remark(admin: &Admin, group: &str) -> Result<String> {
    ensure_group_exists(admin, group).await?;
    Ok(format!(
        "group {group} is offline: none of its consumers is connected. Its messages wait until one is started; `mq admin \
         group progress {group}` shows how many"
    ))
}

async fn clients(admin: &Admin, group: &str) -> Result<OutputTable> {
    let columns = ["broker", "client", "address", "protocol", "language", "version", "type", "model", "subscriptions"];
    let mut table = OutputTable::new(&columns)
        .optional(&["version", "language", "protocol", "model", "type"])
        .lists(&["subscriptions"], " ");
    let brokers = admin.consumers(group).await?;
    if brokers.is_empty() {
        return Ok(table.remark(offline_remark(admin, group).await?));
    }
    for (broker, consumers) in brokers {
        for member in consumers.connection_set {
            let mut by_topic = consumers.subscription_table.clone();
            by_topic.extend(member.subscriptions.iter().map(|own| (own.topic.clone(), own.clone())));
            let subscriptions: Vec<String> =
                by_topic.values().map(|one| format!("{}:{}", one.topic, one.sub_string)).collect();
            let [client, address, protocol, language, version] = cells(member);
            table.row([
                broker.as_str().into(),
                client,
                address,
                protocol,
                language,
                version,
                serde_json::to_value(consumers.consume_type)?,
                serde_json::to_value(consumers.message_model)?,
                subscriptions.into(),
            ]);
        }
    }
    Ok(table)
}

fn cells(member: Connection) -> [Value; 5] {
    let (protocol, version) = member.protocol_and_version();
    [member.client_id.into(), member.client_addr.into(), protocol.into(), member.language.into(), version.into()]
}

pub(super) async fn producer(admin: &Admin, command: &ProducerSubcommand) -> Result<OutputTable> {
    match command {
        ProducerSubcommand::Clients { group } => producers(admin, group).await,
        ProducerSubcommand::List => all_producers(admin).await,
    }
}

async fn producers(admin: &Admin, group: &str) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["broker", "client", "address", "protocol", "language", "version"]);
    let brokers = admin.producers(group).await?;
    if brokers.is_empty() {
        let remark = format!("no producer of group {group} is connected; `mq admin producer list` shows all that are");
        return Ok(table.remark(remark));
    }
    for (broker, producers) in brokers {
        for member in producers.connection_set {
            let [client, address, protocol, language, version] = cells(member);
            table.row([broker.as_str().into(), client, address, protocol, language, version]);
        }
    }
    Ok(table)
}

async fn all_producers(admin: &Admin) -> Result<OutputTable> {
    let columns = ["broker", "group", "client", "address", "protocol", "language", "version", "last seen"];
    let optional = ["version", "language", "protocol", "last seen"];
    let mut table = OutputTable::new(&columns).times(&["last seen"]).optional(&optional);
    for master in admin.masters().await? {
        for (group, members) in admin.all_producers(&master).await?.data {
            for member in members {
                let (protocol, version) = member.protocol_and_version();
                table.row([
                    master.name.as_str().into(),
                    group.as_str().into(),
                    member.client_id.into(),
                    member.remote_ip.into(),
                    protocol.into(),
                    member.language.into(),
                    version.into(),
                    timestamp::format(UnixMillis(member.last_update_timestamp)),
                ]);
            }
        }
    }
    Ok(table)
}
