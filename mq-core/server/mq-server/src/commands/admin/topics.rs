//! `mq admin topic`: lists, creates, changes and deletes topics.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use clap::Subcommand;
use mq_admin::{Admin, TopicSettings};
use mq_client::{AllocationStrategy, MessageQueue};
use mq_protocol::body::{TopicKind, TopicListQuery, perm};
use mq_protocol::cluster::ORDER_NAMESPACE;
use mq_protocol::header::QueryConsumeQueue;
use mq_protocol::ids::{QueueId, UnixMillis};
use serde_json::Value;

use super::{health, kv, rates};
use crate::commands::apply::{self, LossFlag};
use crate::options::confirmation::ConfirmationFlag;
use crate::options::time::parse_retention_hours;
use crate::output::{OutputTable, note, timestamp};

#[derive(Debug, Subcommand)]
pub(super) enum TopicSubcommand {
    /// Lists topics with their kind, queues, messages on disk and rate.
    List {
        /// Also list system, retry and dead-letter topics.
        #[arg(long)]
        all: bool,
    },
    /// Creates or changes a topic on every broker. Options that are not given leave a setting as it is.
    #[command(visible_alias = "update")]
    Create {
        topic: String,
        /// The number of queues [default: 8 for a new topic].
        #[arg(long)]
        queues: Option<u32>,
        /// Allow fewer queues than before; nobody reads what is left in the removed ones.
        ///
        /// Pending timers and half messages arrive in a remaining queue, but a half message with an order key waits
        /// until you restore its queue.
        #[arg(long)]
        shrink: bool,
        /// What clients may do: r, w or rw [default: rw for a new topic].
        #[arg(long, value_parser = perm::parse)]
        perm: Option<u32>,
        /// How long its messages are kept: whole hours or days such as 12h or 90d, or `default` for the broker's
        /// retention. Without a tier it can be at most fileReservedTime. With a retention of its own, a topic also loses
        /// the messages that a group has not finished.
        ///
        /// A shorter retention only hides messages, within a minute, and archived ones within an hour. It frees no
        /// space. The messages come back if you raise it, and briefly after a restart. Retries and dead letters are in
        /// topics with a retention of their own. Lite topics and system topics ignore this option.
        #[arg(long, value_name = "DURATION", value_parser = parse_retention_hours)]
        retention: Option<u64>,
        /// Attributes to set or remove, such as `+message.type=TRANSACTION,-key`.
        #[arg(long, allow_hyphen_values = true)]
        attributes: Option<String>,
    },
    /// Deletes a topic with all its messages.
    ///
    /// This also drops its timers, delayed messages and retries, and dismisses its dead letters in all groups. A
    /// transaction that commits afterwards still publishes its message.
    Delete {
        topic: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Shows the offsets, the last message and the retention of each queue.
    Status { topic: String },
    /// Shows the brokers of a topic and their queues.
    Route { topic: String },
    /// Changes only what clients may do with a topic.
    Perm {
        topic: String,
        /// What clients may do: r, w or rw.
        #[arg(value_parser = perm::parse)]
        perm: u32,
    },
    /// Creates or changes the topics of a file on every broker. The file is a JSON list, as for `mqadmin updateTopicList`.
    ///
    /// An omitted field gets the default of `mqadmin`, such as 16 queues. Omitted attributes stay.
    Import {
        file: PathBuf,
        #[command(flatten)]
        loss: LossFlag,
    },
    /// Shows, sets or deletes a fixed list of queues, which keeps messages in order while brokers come and go.
    ///
    /// If keys move, the topic is read-only until it is consumed. After an interruption, run the command again, and
    /// then `mq admin topic perm TOPIC rw`: a topic that was read-only stays so.
    Order {
        topic: String,
        /// The list, such as `broker-a:4;broker-b:4`. Name servers use it with orderMessageEnable=true.
        #[arg(long, value_name = "BROKER:QUEUES;…")]
        set: Option<String>,
        /// Spread the keys over all active brokers that have the topic.
        #[arg(long, conflicts_with_all = ["set", "delete"])]
        spread: bool,
        /// Delete the list at the name servers. The keys of gRPC clients keep their queues.
        #[arg(long, conflicts_with = "set")]
        delete: bool,
    },
    /// Shows which queues each of these clients would read if they were one consumer group.
    Allocate {
        topic: String,
        #[arg(required = true)]
        clients: Vec<String>,
    },
    /// Shows the entries of a queue: offset, log offset, size and tags.
    Entries {
        topic: String,
        #[arg(long)]
        queue: u32,
        /// A broker's name or address [default: all brokers].
        #[arg(long)]
        broker: Option<String>,
        /// The first offset to show.
        #[arg(long, default_value_t = 0)]
        from: i64,
        #[arg(long, default_value_t = 10)]
        count: i32,
        /// Also show whether this group's filter accepts the messages.
        #[arg(long)]
        group: Option<String>,
    },
    /// Shows messages in and out by topic and group, of the last minute and of a day.
    Rates {
        /// Only this topic [default: all topics but the system's].
        topic: Option<String>,
    },
}

/// The number of queues of a new topic without `--queues`.
const DEFAULT_QUEUES: u32 = 8;

impl TopicSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        match self {
            Self::Create { .. } | Self::Delete { .. } | Self::Perm { .. } | Self::Import { .. } => true,
            Self::Order { set, spread, delete, .. } => set.is_some() || *spread || *delete,
            _ => false,
        }
    }
}

pub(super) async fn topic(admin: &Admin, command: &TopicSubcommand) -> Result<OutputTable> {
    match command {
        TopicSubcommand::List { all } => list(admin, *all).await,
        TopicSubcommand::Create { topic, queues, shrink, perm, retention, attributes } => {
            let known = admin.topic_settings(topic).await?;
            let before = known.as_ref().map_or(0, |known| known.read_queues);
            let mut settings = known.unwrap_or_else(|| TopicSettings::with_queues(DEFAULT_QUEUES));
            if let Some(queues) = *queues {
                ensure!(
                    queues >= before || *shrink,
                    "topic {topic} has {before} queues, and nobody would read what is left in queues {queues} and up; \
                     transactions of order keys in these queues would fail until their rows in checkback_order are deleted; \
                     use --shrink to remove them anyway"
                );
                settings.read_queues = queues;
                settings.write_queues = queues;
            }
            settings.perm = perm.unwrap_or(settings.perm);
            settings.attributes.clone_from(attributes);
            if let Some(hours) = *retention {
                settings.set_retention_hours(hours);
            }
            let queues = settings.read_queues;
            admin.create_topic(topic, settings).await?;
            let configs = admin.topic_configs(topic).await?;
            let hours = configs.first().and_then(|(_, config)| TopicSettings::retention_hours(config));
            let retention = timestamp::retention_text(hours);
            let mut lines = vec![format!("topic {topic} has {queues} queues on every broker; retention: {retention}")];
            if (1..queues).contains(&before) && admin.placements(topic).await.is_ok_and(|found| !found.is_empty()) {
                lines.push(format!("its keys keep their queues until you run `mq admin topic order {topic} --spread`"));
            }
            Ok(OutputTable::done_lines(lines))
        }
        TopicSubcommand::Delete { topic, confirmation } => {
            confirmation.wait_for(&format!("topic {topic} and all its messages will be deleted"), topic)?;
            let existed = admin.topic_settings(topic).await?.is_some();
            // Name servers may know a topic that no broker has.
            admin.delete_topic(topic).await?;
            Ok(OutputTable::deleted(format!("topic {topic}"), existed))
        }
        TopicSubcommand::Status { topic } => status(admin, topic).await,
        TopicSubcommand::Route { topic } => route(admin, topic).await,
        TopicSubcommand::Perm { topic, perm } => {
            admin.set_topic_perm(topic, *perm).await?;
            Ok(OutputTable::done(format!("topic {topic}: {}", perm::letters(*perm))))
        }
        TopicSubcommand::Import { file, loss } => apply::import_topics(admin, file, loss).await,
        TopicSubcommand::Order { topic, set, spread, .. } if set.is_some() || *spread => {
            let order = Box::pin(admin.place_keys(topic, set.as_deref())).await?;
            if set.is_some() {
                warn_of_ineffective_order(admin).await;
            }
            if admin.topic_configs(topic).await?.iter().any(|(_, config)| !perm::writable(config.perm)) {
                note(format_args!(
                    "warning: topic {topic} is still read-only; open it with `mq admin topic perm {topic} rw`"
                ));
            }
            Ok(OutputTable::done(format!("topic {topic} is ordered: {order}")))
        }
        TopicSubcommand::Order { topic, delete: true, .. } => {
            let existed = kv::contains_key(admin, ORDER_NAMESPACE, topic).await?;
            admin.delete_kv(ORDER_NAMESPACE, topic).await?;
            Ok(OutputTable::done(format!(
                "topic {topic} is not ordered{}",
                if existed { "" } else { ", and was not before" }
            )))
        }
        TopicSubcommand::Order { topic, .. } => {
            let mut table = OutputTable::new(&["topic", "order"]);
            for (name, order) in admin.kv(ORDER_NAMESPACE).await?.into_iter().filter(|(name, _)| name == topic) {
                table.row([name.into(), order.into()]);
            }
            match admin.placements(topic).await?.into_values().max_by_key(|placement| placement.version) {
                Some(placement) => Ok(table.remark(format!("message groups and lite topics are on {placement}"))),
                None => Ok(table),
            }
        }
        TopicSubcommand::Allocate { topic, clients } => allocate(admin, topic, clients).await,
        TopicSubcommand::Entries { topic, queue, broker, from, count, group } => {
            let query = QueryConsumeQueue {
                topic: topic.as_str().into(),
                queue_id: QueueId(*queue),
                index: *from,
                count: *count,
                consumer_group: group.as_deref().map(Into::into),
            };
            entries(admin, broker.as_deref(), &query).await
        }
        TopicSubcommand::Rates { topic } => rates::table(admin, topic.as_deref()).await,
    }
}

async fn allocate(admin: &Admin, topic: &str, clients: &[String]) -> Result<OutputTable> {
    let mut queues: Vec<Arc<MessageQueue>> = admin.readable_queues(topic).await?.into_iter().map(Arc::new).collect();
    queues.sort();
    let mut clients = clients.to_vec();
    clients.sort();
    let mut table = OutputTable::new(&["client", "broker", "queue"]);
    for client in &clients {
        for queue in AllocationStrategy::Average.allocate(client, &queues, &clients) {
            table.row([client.as_str().into(), queue.broker_name.as_str().into(), queue.queue_id.into()]);
        }
    }
    Ok(table)
}

async fn entries(admin: &Admin, broker: Option<&str>, query: &QueryConsumeQueue) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["broker", "offset", "log offset", "bytes", "tags code", "passes"]);
    let mut remark = Vec::new();
    for master in admin.masters_named(broker).await? {
        let view = admin.queue_entries(&master, query).await?;
        let first = query.index.max(view.min_queue_index as i64);
        for (offset, entry) in (first..).zip(view.queue_data) {
            let passes = query.consumer_group.as_ref().map_or(Value::Null, |_| entry.eval.into());
            table.row([
                master.name.as_str().into(),
                offset.into(),
                entry.physic_offset.into(),
                entry.physic_size.into(),
                entry.tags_code.into(),
                passes,
            ]);
        }
        remark.push(format!("{}: offsets {} to {}", master.name, view.min_queue_index, view.max_queue_index));
    }
    Ok(table.remarks(remark))
}

async fn list(admin: &Admin, all: bool) -> Result<OutputTable> {
    let kinds = if all { Vec::new() } else { TopicKind::USER_KINDS.to_vec() };
    let query = TopicListQuery { kinds, limit: u32::MAX, ..TopicListQuery::default() };
    let mut table = OutputTable::new(&["topic", "kind", "queues", "perm", "messages", "in per s"]);
    for topic in admin.topic_page(&admin.masters().await?, &query).await?.rows {
        table.row([
            topic.name.into(),
            serde_json::to_value(topic.kind)?,
            topic.queues.into(),
            perm::letters(topic.perm).into(),
            topic.messages.into(),
            topic.rate.map_or(Value::Null, health::rounded_rate),
        ]);
    }
    Ok(table.remark(health::missing_masters_warning(admin).await?.unwrap_or_default()))
}

/// Warns of name servers that hide a static order from clients, or would forget it. That is no error, because gRPC
/// clients do not need it. The order is already set, so a failed query is ignored.
async fn warn_of_ineffective_order(admin: &Admin) {
    for (address, settings) in admin.name_server_settings().await.unwrap_or_default() {
        if settings.get("orderMessageEnable").is_some_and(|value| value == "false") {
            note(format_args!(
                "warning: remoting clients of {address} ignore this order; run `mq admin namesrv set orderMessageEnable=true`"
            ));
        }
        if !settings.contains_key("configStorePath") {
            note(format_args!(
                "warning: name server {address} forgets this order when it restarts; start it with --kv-config"
            ));
        }
    }
}

async fn status(admin: &Admin, topic: &str) -> Result<OutputTable> {
    let columns = ["broker", "queue", "first", "next", "messages", "last stored", "retention hours"];
    let mut table = OutputTable::new(&columns)
        .times(&["last stored"])
        .retentions(&["retention hours"])
        .title("retention hours", Some("retention".to_owned()));
    let stats = admin.topic_stats(topic).await?;
    let configs = admin.topic_configs(topic).await?;
    for (queue, offsets) in stats.offset_table {
        let config = configs.iter().find(|(master, _)| master.name == queue.0.broker_name);
        let retention = config.and_then(|(_, config)| TopicSettings::retention_hours(config));
        table.row([
            queue.0.broker_name.into(),
            queue.0.queue_id.into(),
            offsets.min_offset.into(),
            offsets.max_offset.into(),
            offsets.max_offset.saturating_sub(offsets.min_offset).into(),
            timestamp::format(UnixMillis(offsets.last_update_timestamp)),
            retention.into(),
        ]);
    }
    Ok(table)
}

async fn route(admin: &Admin, topic: &str) -> Result<OutputTable> {
    let route = admin.route(topic).await?;
    let mut table = OutputTable::new(&["cluster", "broker", "addresses", "read queues", "write queues", "perm"])
        .lists(&["addresses"], " ");
    for queues in route.queue_datas {
        let broker = route.broker_datas.iter().find(|broker| broker.broker_name == queues.broker_name);
        let addresses: Vec<&str> =
            broker.iter().flat_map(|broker| broker.broker_addrs.values()).map(String::as_str).collect();
        table.row([
            broker.map_or(Value::Null, |broker| broker.cluster.as_str().into()),
            queues.broker_name.as_str().into(),
            addresses.into(),
            queues.read_queue_nums.into(),
            queues.write_queue_nums.into(),
            perm::letters(queues.perm).into(),
        ]);
    }
    Ok(table)
}
