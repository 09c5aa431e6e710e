//! Decides what needs an operator's attention. It does no IO and reads no clock.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use mq_admin::{RelaySurvey, RelayedOutbox};
use mq_protocol::body::{GroupSummary, HalfMessageRow, KnownOutbox, OutboxRowState};
use mq_protocol::cluster::{BrokerRecord, BrokerState, ClusterView};
use mq_protocol::retention::HeldMessages;
use schemars::JsonSchema;
use serde::Serialize;

use super::held::release_command;
use super::nodes::{BrokerNodeRow, NodeStatus};
use crate::command_lines::CommandLineFactory;

/// Limit of the items of one kind, so that a thousand lagging groups do not hide a full disk.
pub(super) const MAX_ITEMS_PER_KIND: usize = 20;
/// A disk that is this full is reported before sends are rejected.
const FILLING_PERCENT: u64 = 85;
/// Timers are delivered within a second unless something is wrong.
const LATE_SECONDS: u64 = 10;
/// By default a message is uploaded within 30 s.
const UPLOAD_LATE_MS: u64 = 300_000;

/// What the overview has gathered.
#[derive(Debug, Default)]
pub(super) struct AttentionInputs {
    pub(super) now: i64,
    /// A lag or a pending half message is normal until it is this old.
    pub(super) threshold: Duration,
    /// Ordered by name.
    pub(super) nodes: Vec<NodeStatus>,
    /// The brokers of the cluster of which no node is listed.
    pub(super) absent_brokers: Vec<String>,
    pub(super) view: ClusterView,
    /// The groups of users.
    pub(super) groups: Vec<GroupSummary>,
    /// The oldest pending half message of each broker that has one.
    pub(super) oldest_half_messages: Vec<(String, HalfMessageRow)>,
    /// The masters whose `fileReservedTime` is 0.
    pub(super) without_retention: Vec<String>,
    /// The oldest rows of the relays' outboxes.
    pub(super) relays: RelaySurvey,
    /// Why some of these facts are missing.
    pub(super) errors: Vec<String>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct AttentionItem {
    kind: AttentionKind,
    severity: Severity,
    broker: Option<String>,
    /// A consumer group. For `pendingLong`, relays and outboxes, it is a producer group.
    group: Option<String>,
    /// The topics whose messages the group holds beyond the retention.
    topics: Vec<String>,
    /// The name of a relay's database, or its id if no relay is there to name it.
    database: Option<String>,
    /// A key by which `mq explain` finds the message.
    key: Option<String>,
    /// Messages, rows, percent of the disk, bytes that are held or missing, failed reads, or seconds that timers are late.
    count: Option<u64>,
    /// The time of the oldest message or row that waits, or the last heartbeat of a missing relay.
    since: Option<i64>,
    detail: Option<String>,
    /// The command that shows more.
    command: String,
}

// Items of equal severity are listed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum AttentionKind {
    NoMaster,
    BrokerDown,
    DiskFull,
    ArchiveConflict,
    ArchiveDamaged,
    Expiring,
    DeadLettersExpiring,
    Parked,
    RelayMissing,
    RelayFailing,
    RivalRelays,
    RowRejected,
    GroupUnserved,
    Stuck,
    RowWaiting,
    MessagesHeld,
    TopicAbandoned,
    DeadLetters,
    NoConsumer,
    Throttled,
    NoRetention,
    ReplicaBehind,
    ArchiveBehind,
    BrokerWarning,
    DiskFilling,
    TimersLate,
    PendingLong,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum Severity {
    Critical,
    Warning,
}

impl AttentionItem {
    fn new(kind: AttentionKind, command: String) -> Self {
        use AttentionKind::*;
        let severity = match kind {
            NoMaster | BrokerDown | DiskFull | ArchiveConflict | ArchiveDamaged | Expiring | DeadLettersExpiring
            | Parked | RelayMissing | RelayFailing | RowRejected | GroupUnserved | Stuck => Severity::Critical,
            _ => Severity::Warning,
        };
        Self {
            kind,
            severity,
            broker: None,
            group: None,
            topics: Vec::new(),
            database: None,
            key: None,
            count: None,
            since: None,
            detail: None,
            command,
        }
    }
}

impl AttentionInputs {
    fn is_overdue(&self, since: i64) -> bool {
        u128::try_from(self.now.saturating_sub(since)).unwrap_or(0) >= self.threshold.as_millis()
    }
}

/// Returns the items, worst first, and the number of those that are left out.
pub(super) fn attention(facts: &AttentionInputs, lines: &CommandLineFactory) -> (Vec<AttentionItem>, usize) {
    let cluster = |kind| AttentionItem::new(kind, lines.admin("cluster status").end());
    let mut items = Vec::new();
    if facts.nodes.is_empty() {
        let detail =
            Some("no broker is registered at the name servers: start one, and check its namesrvAddr".to_owned());
        items.push(AttentionItem { detail, ..cluster(AttentionKind::BrokerDown) });
    }
    for nodes in facts.nodes.chunk_by(|one, next| one.row.name == next.row.name) {
        if !nodes.iter().any(|node| node.row.is_master) {
            items.push(AttentionItem { broker: Some(nodes[0].row.name.clone()), ..cluster(AttentionKind::NoMaster) });
        }
    }
    for BrokerRecord { name, state, successor, .. } in facts.view.brokers.values() {
        let successor = successor.as_deref().unwrap_or_default();
        let detail = match state {
            BrokerState::Draining => format!("it is draining to {successor}"),
            BrokerState::Moved => format!("its keys have moved to {successor}; remove it once nothing remains"),
            BrokerState::Removed if facts.view.masters.contains_key(name) => {
                "it is removed; stop its processes".to_owned()
            }
            BrokerState::Active | BrokerState::Removed => continue,
        };
        let item =
            AttentionItem::new(AttentionKind::BrokerWarning, lines.admin("broker drain --status").argument(name).end());
        items.push(AttentionItem { broker: Some(name.clone()), detail: Some(detail), ..item });
    }
    for name in &facts.absent_brokers {
        items.push(AttentionItem { broker: Some(name.clone()), ..cluster(AttentionKind::NoMaster) });
    }
    items.extend(
        facts
            .errors
            .iter()
            .map(|error| AttentionItem { detail: Some(error.clone()), ..cluster(AttentionKind::BrokerWarning) }),
    );
    items.extend(facts.nodes.iter().flat_map(|node| node_items(&node.row, lines)));
    items.extend(
        facts.nodes.iter().filter(|node| node.row.is_master).flat_map(|master| master_items(master, facts, lines)),
    );
    for nodes in facts.nodes.chunk_by(|one, next| one.row.name == next.row.name) {
        items.extend(archive_items(nodes, facts.now, lines));
    }
    items.extend(facts.groups.iter().flat_map(|group| group_items(group, facts, lines)));
    items.extend(facts.groups.iter().flat_map(|group| held_items(group, lines)));
    items.extend(relay_items(&facts.relays, lines));
    items.extend(outbox_items(facts, lines));
    items.extend(unlisted_backlog_items(facts, lines));
    items.sort_by_key(|item| (item.severity, item.kind, Reverse(item.count)));
    let kinds = items.chunk_by(|one, next| one.kind == next.kind);
    let shown: Vec<AttentionItem> = kinds.flat_map(|same| same.iter().take(MAX_ITEMS_PER_KIND)).cloned().collect();
    let left_out = items.len() - shown.len();
    (shown, left_out)
}

fn node_items(node: &BrokerNodeRow, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let item = |kind, words| AttentionItem {
        broker: Some(node.name.clone()),
        ..AttentionItem::new(kind, lines.admin(words).end())
    };
    let address = Some(node.address.clone());
    if !node.is_reachable {
        let severity = if node.is_master { Severity::Critical } else { Severity::Warning };
        return vec![AttentionItem {
            severity,
            detail: node.problem.clone(),
            ..item(AttentionKind::BrokerDown, "cluster status")
        }];
    }
    let mut items = Vec::new();
    if let Some(store) =
        node.store.as_ref().filter(|store| store.is_full || store.disk_used_percent >= Some(FILLING_PERCENT))
    {
        let kind = if store.is_full { AttentionKind::DiskFull } else { AttentionKind::DiskFilling };
        items.push(AttentionItem {
            count: store.disk_used_percent,
            detail: address.clone(),
            ..item(kind, "broker health")
        });
    }
    if node.in_sync == Some(false) {
        items.push(AttentionItem {
            count: node.lag_bytes,
            detail: address,
            ..item(AttentionKind::ReplicaBehind, "cluster status")
        });
    }
    if node.problem.is_some() {
        items.push(AttentionItem {
            detail: node.problem.clone(),
            ..item(AttentionKind::BrokerWarning, "cluster status")
        });
    }
    items
}

/// Reports each problem once for the nodes of one broker, because they share an archive.
fn archive_items(nodes: &[NodeStatus], now: i64, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let name = &nodes[0].row.name;
    let item = |kind| AttentionItem {
        broker: Some(name.clone()),
        ..AttentionItem::new(kind, lines.mq("tier status").option("broker", name).end())
    };
    let archives = || nodes.iter().filter_map(|node| node.row.archive.as_ref());
    let of_master = nodes.iter().find(|node| node.row.is_master).and_then(|master| master.row.archive.as_ref());
    let mut items = Vec::new();
    if let Some(archive) = archives().find(|archive| archive.is_conflict) {
        items.push(AttentionItem { detail: archive.error.clone(), ..item(AttentionKind::ArchiveConflict) });
    } else if let Some(archive) = of_master.filter(|archive| archive.pending_ms >= UPLOAD_LATE_MS) {
        items.push(AttentionItem {
            count: Some(archive.pending_bytes),
            since: Some(now.saturating_sub_unsigned(archive.pending_ms)),
            detail: archive.error.clone(),
            ..item(AttentionKind::ArchiveBehind)
        });
    }
    let damaged_reads: u64 = archives().map(|archive| archive.damaged_reads).sum();
    if damaged_reads > 0 {
        items.push(AttentionItem { count: Some(damaged_reads), ..item(AttentionKind::ArchiveDamaged) });
    }
    items
}

fn master_items(master: &NodeStatus, facts: &AttentionInputs, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let name = &master.row.name;
    let item = |kind, words, count| AttentionItem {
        broker: Some(name.clone()),
        count,
        ..AttentionItem::new(kind, lines.admin(words).option("broker", name).end())
    };
    let mut items = Vec::new();
    let parked = master.number("parkedHalfMessages");
    if parked > Some(0) {
        items.push(item(AttentionKind::Parked, "txn list --parked --waiting", parked));
    }
    if facts.without_retention.contains(name) {
        items.push(item(AttentionKind::NoRetention, "broker config", None));
    }
    let late = master.number("timerReadBehind");
    if late >= Some(LATE_SECONDS) {
        items.push(item(AttentionKind::TimersLate, "broker health", late));
    }
    let oldest = facts.oldest_half_messages.iter().find(|(broker, _)| broker == name).map(|(_, half)| half);
    if let Some(half) = oldest.filter(|half| facts.is_overdue(half.stored_at)) {
        let pending = item(AttentionKind::PendingLong, "txn list", master.number("pendingHalfMessages"));
        items.push(AttentionItem { group: Some(half.group.clone()), since: Some(half.stored_at), ..pending });
    }
    items
}

fn relay_items(relays: &RelaySurvey, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let item = |kind, group: &str, database: Option<&String>, detail: String| AttentionItem {
        group: Some(group.to_owned()),
        database: database.cloned(),
        detail: Some(detail),
        ..AttentionItem::new(kind, lines.admin("relay list").end())
    };
    let mut items = Vec::new();
    for KnownOutbox { outbox, seen_at } in &relays.abandoned {
        let forget = lines.admin("relay forget").argument(&outbox.group).argument(&outbox.database).end();
        let missing = item(AttentionKind::RelayMissing, &outbox.group, Some(&outbox.database), forget);
        items.push(AttentionItem { since: Some(seen_at.0), ..missing });
    }
    for (relay, error) in &relays.silent {
        items.push(item(AttentionKind::RelayFailing, &relay.group, None, format!("{}: {error}", relay.client_id)));
    }
    for RelayedOutbox { group, client_id, database } in &relays.outboxes {
        if let Some(error) = database.error.as_ref().or(database.search_error.as_ref()) {
            items.push(item(AttentionKind::RelayFailing, group, Some(&database.name), format!("{client_id}: {error}")));
        }
    }
    for leaders in relays.rival_leaders() {
        let clients = Vec::from_iter(leaders.iter().map(|leader| leader.client_id.as_str())).join(", ");
        items.push(item(AttentionKind::RivalRelays, &leaders[0].group, Some(&leaders[0].database.name), clients));
    }
    items
}

/// Lists the oldest rejected rows, and the oldest other row of each producer group if it is overdue or has no relay.
fn outbox_items(facts: &AttentionInputs, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let mut items = Vec::new();
    let mut listed = BTreeSet::new();
    for (database, row) in facts.relays.rows() {
        let backlog = database.backlogs.get(&row.group).copied().unwrap_or_default();
        let waiting_rows = backlog.rows.saturating_sub(backlog.rejected_rows);
        let (kind, count, reason) = match &row.state {
            OutboxRowState::Rejected { reason } => (AttentionKind::RowRejected, backlog.rejected_rows, reason.clone()),
            _ if !listed.insert((&database.id, &row.group)) => continue,
            _ if facts.relays.is_unserved(database, &row.group) => {
                (AttentionKind::GroupUnserved, waiting_rows, String::new())
            }
            _ if !facts.is_overdue(row.created_at.0) => continue,
            OutboxRowState::Ready => (AttentionKind::RowWaiting, waiting_rows, String::new()),
            OutboxRowState::Waiting { reason } => (AttentionKind::RowWaiting, waiting_rows, reason.clone()),
            OutboxRowState::Blocked { by, .. } => {
                (AttentionKind::RowWaiting, waiting_rows, format!("it is behind the rejected row {by}"))
            }
        };
        let key = row.keys.split(' ').find(|key| !key.is_empty()).unwrap_or(&row.message_id);
        let separator = if reason.is_empty() { "" } else { ": " };
        items.push(AttentionItem {
            group: Some(row.group.clone()),
            database: Some(database.name.clone()),
            key: Some(key.to_owned()),
            // The relay counts every few seconds, and the row may be newer.
            count: Some(count.max(1)),
            since: Some(row.created_at.0),
            detail: Some(format!("row {} for {}, key {key}{separator}{reason}", row.seq, row.topic)),
            ..AttentionItem::new(kind, lines.mq("explain").argument(key).end())
        });
    }
    items
}

/// A relay lists rows from the head of its outbox only. The counts reveal the problems behind a large backlog.
fn unlisted_backlog_items(facts: &AttentionInputs, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let mut items = Vec::new();
    let mut seen = BTreeSet::new();
    for RelayedOutbox { database, .. } in &facts.relays.outboxes {
        for (group, backlog) in database.backlogs.iter().filter(|(group, _)| seen.insert((&database.id, *group))) {
            let rows = || database.rows.iter().filter(|row| row.group == *group);
            let item = |kind, count| AttentionItem {
                group: Some(group.clone()),
                database: Some(database.name.clone()),
                count: Some(count),
                since: Some(facts.now.saturating_sub_unsigned(backlog.oldest_row_age_ms)),
                ..AttentionItem::new(kind, lines.admin("relay list").end())
            };
            if backlog.rejected_rows > 0 && !rows().any(|row| matches!(row.state, OutboxRowState::Rejected { .. })) {
                items.push(item(AttentionKind::RowRejected, backlog.rejected_rows));
            }
            let waiting_rows = backlog.rows.saturating_sub(backlog.rejected_rows);
            // Without any listed row, the outbox has been emptied since the count.
            if waiting_rows == 0 || rows().next().is_some() || database.rows.is_empty() {
                continue;
            }
            if facts.relays.is_unserved(database, group) {
                items.push(item(AttentionKind::GroupUnserved, waiting_rows));
            } else if Duration::from_millis(backlog.oldest_row_age_ms) >= facts.threshold {
                items.push(item(AttentionKind::RowWaiting, waiting_rows));
            }
        }
    }
    items
}

/// Has an item for each topic that a running group has left, and one for all other topics that the group holds.
fn held_items(group: &GroupSummary, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let item = |kind, held: &[&HeldMessages]| AttentionItem {
        group: Some(group.name.clone()),
        topics: held.iter().map(|held| held.topic.clone()).collect(),
        count: Some(held.iter().map(|held| held.bytes).sum()),
        detail: held.first().map(|held| release_command(&group.name, held, lines)),
        ..AttentionItem::new(kind, lines.admin("group show").argument(&group.name).end())
    };
    let (abandoned, others): (Vec<&HeldMessages>, Vec<&HeldMessages>) =
        group.held.iter().partition(|held| held.is_abandoned);
    let mut items: Vec<_> = abandoned.chunks(1).map(|held| item(AttentionKind::TopicAbandoned, held)).collect();
    if !others.is_empty() {
        items.push(item(AttentionKind::MessagesHeld, others.as_slice()));
    }
    items
}

fn group_items(group: &GroupSummary, facts: &AttentionInputs, lines: &CommandLineFactory) -> Vec<AttentionItem> {
    let item = |kind, count, command| AttentionItem {
        group: Some(group.name.clone()),
        count: Some(count),
        ..AttentionItem::new(kind, command)
    };
    let mut items = Vec::new();
    if group.waiting_since.is_some_and(|since| facts.is_overdue(since)) {
        let kind = if group.members == Some(0) {
            AttentionKind::NoConsumer
        } else if group.is_throttled {
            AttentionKind::Throttled
        } else {
            AttentionKind::Stuck
        };
        let command = lines.admin("group progress").argument(&group.name).end();
        items.push(AttentionItem { since: group.waiting_since, ..item(kind, group.lag, command) });
    }
    if group.expiring > 0 {
        let command = lines.admin("group progress").argument(&group.name).end();
        items.push(item(AttentionKind::Expiring, group.expiring, command));
    }
    if group.expiring_dead_letters > 0 {
        let command = lines.admin("group dead").end();
        items.push(item(AttentionKind::DeadLettersExpiring, group.expiring_dead_letters, command));
    }
    if group.open_dead_letters > 0 {
        items.push(item(AttentionKind::DeadLetters, group.open_dead_letters, lines.admin("group dead").end()));
    }
    items
}

#[cfg(test)]
mod tests {
    use mq_protocol::body::{BacklogReport, DatabaseReport, OutboxRowReport, TierStatus};
    use mq_protocol::ids::UnixMillis;

    use super::AttentionKind::*;
    use super::*;
    use crate::api::nodes::{ArchiveStatus, StoreStatus};

    const NOW: i64 = 1_000_000;

    fn node(is_master: bool, change: impl FnOnce(&mut NodeStatus)) -> NodeStatus {
        let mut node = NodeStatus::default();
        node.row = BrokerNodeRow {
            name: "broker-a".into(),
            is_master,
            is_reachable: true,
            store: Some(StoreStatus::default()),
            ..node.row
        };
        change(&mut node);
        node
    }

    fn facts(nodes: Vec<NodeStatus>, groups: Vec<GroupSummary>) -> AttentionInputs {
        AttentionInputs { now: NOW, threshold: Duration::from_secs(30), nodes, groups, ..AttentionInputs::default() }
    }

    fn group(members: u32, lag: u64, waits_ms: i64) -> GroupSummary {
        GroupSummary { members: Some(members), lag, waiting_since: Some(NOW - waits_ms), ..GroupSummary::default() }
    }

    fn kinds(facts: &AttentionInputs) -> Vec<AttentionKind> {
        attention(facts, &CommandLineFactory { name_servers: String::new() }).0.iter().map(|item| item.kind).collect()
    }

    #[test]
    fn a_lag_needs_attention_by_its_age_and_not_by_its_size() {
        let closed_dead_letters = GroupSummary { dead_letters: 3, ..GroupSummary::default() };
        for (group, expected) in [
            (group(1, 1_000_000, 29_999), vec![]),
            (group(1, 1, 30_000), vec![Stuck]),
            (group(0, 1, 30_000), vec![NoConsumer]),
            (GroupSummary { is_throttled: true, ..group(1, 1, 30_000) }, vec![Throttled]),
            (group(0, 1, -5_000), vec![]),
            (closed_dead_letters.clone(), vec![]),
            (GroupSummary { open_dead_letters: 1, ..closed_dead_letters }, vec![DeadLetters]),
        ] {
            assert_eq!(kinds(&facts(vec![node(true, |_| ())], vec![group.clone()])), expected, "{group:?}");
        }
    }

    #[test]
    fn messages_and_dead_letters_that_expire_soon_come_before_other_items_of_groups() {
        let group = GroupSummary { expiring: 1, open_dead_letters: 2, expiring_dead_letters: 1, ..group(0, 5, 60_000) };
        let expected = [Expiring, DeadLettersExpiring, DeadLetters, NoConsumer];
        assert_eq!(kinds(&facts(vec![node(true, |_| ())], vec![group])), expected);
    }

    #[test]
    fn a_drained_broker_is_listed_until_it_is_removed() {
        for (state, items) in
            [(BrokerState::Active, 0), (BrokerState::Draining, 1), (BrokerState::Moved, 1), (BrokerState::Removed, 0)]
        {
            let mut facts = facts(vec![node(true, |_| ())], Vec::new());
            facts.view.merge([BrokerRecord { state, ..BrokerRecord::active("a") }]);
            assert_eq!(kinds(&facts), vec![BrokerWarning; items], "{state:?}");
        }
    }

    #[test]
    fn each_broker_problem_has_its_item() {
        let master = || node(true, |_| ());
        let disk = |percent, is_full| {
            node(true, |node| {
                node.row.store =
                    Some(StoreStatus { disk_used_percent: Some(percent), is_full, ..StoreStatus::default() })
            })
        };
        let stat = |is_master, name: &str, value: u64| {
            node(is_master, |node| node.stats = [(name.into(), value.to_string())].into())
        };
        for (nodes, expected) in [
            (vec![], vec![BrokerDown]),
            (vec![disk(84, false)], vec![]),
            (vec![disk(85, false)], vec![DiskFilling]),
            (vec![disk(40, true)], vec![DiskFull]),
            (vec![node(false, |_| ())], vec![NoMaster]),
            (vec![node(true, |node| node.row.is_reachable = false)], vec![BrokerDown]),
            (vec![node(true, |node| node.row.problem = Some("too few replicas".into()))], vec![BrokerWarning]),
            (vec![master(), node(false, |node| node.row.in_sync = Some(false))], vec![ReplicaBehind]),
            (vec![master(), node(false, |node| node.row.in_sync = Some(true))], vec![]),
            (vec![stat(true, "parkedHalfMessages", 2), stat(false, "parkedHalfMessages", 2)], vec![Parked]),
            (vec![stat(true, "timerReadBehind", 9)], vec![]),
            (vec![stat(true, "timerReadBehind", 10)], vec![TimersLate]),
        ] {
            assert_eq!(kinds(&facts(nodes.clone(), Vec::new())), expected, "{nodes:?}");
        }
    }

    #[test]
    fn each_archive_problem_has_one_item_for_all_replicas() {
        let late = TierStatus { pending_ms: UPLOAD_LATE_MS, ..TierStatus::default() };
        for (status, expected) in [
            (TierStatus { pending_ms: 30_000, ..TierStatus::default() }, vec![]),
            (late.clone(), vec![ArchiveBehind]),
            (TierStatus { is_conflict: true, ..late }, vec![ArchiveConflict]),
            (TierStatus { damaged_reads: 1, ..TierStatus::default() }, vec![ArchiveDamaged]),
        ] {
            let replica =
                |is_master| node(is_master, |node| node.row.archive = Some(ArchiveStatus::from(status.clone())));
            assert_eq!(kinds(&facts(vec![replica(true), replica(false)], Vec::new())), expected, "{status:?}");
        }
    }

    #[test]
    fn each_problem_of_an_outbox_has_one_item_for_all_its_relays() {
        let row = |age: i64, state| OutboxRowReport {
            group: "orders".into(),
            created_at: UnixMillis(NOW - age),
            state,
            ..OutboxRowReport::default()
        };
        let unlisted = BacklogReport { rows: 1, rejected_rows: 1, ..BacklogReport::default() };
        let with_row = |row| DatabaseReport { rows: vec![row], ..DatabaseReport::default() };
        for (database, expected) in [
            (with_row(row(29_000, OutboxRowState::Ready)), vec![]),
            (with_row(row(31_000, OutboxRowState::Ready)), vec![RowWaiting]),
            (with_row(row(0, OutboxRowState::Rejected { reason: "too large".into() })), vec![RowRejected]),
            (
                with_row(OutboxRowReport { group: "odrers".into(), ..row(0, OutboxRowState::Ready) }),
                vec![GroupUnserved],
            ),
            (
                DatabaseReport { backlogs: [("orders".into(), unlisted)].into(), ..DatabaseReport::default() },
                vec![RowRejected],
            ),
            (DatabaseReport { is_steady_leader: true, ..DatabaseReport::default() }, vec![RivalRelays]),
            // Each relay has its own error.
            (DatabaseReport { error: Some("denied".into()), ..DatabaseReport::default() }, vec![RelayFailing; 2]),
        ] {
            let mut facts = facts(vec![node(true, |_| ())], Vec::new());
            let outbox =
                |id: &str| RelayedOutbox { group: "orders".into(), client_id: id.into(), database: database.clone() };
            facts.relays.outboxes = vec![outbox("first"), outbox("second")];
            assert_eq!(kinds(&facts), expected, "{database:?}");
        }
    }

    #[test]
    fn a_pending_half_needs_attention_once_it_is_old() {
        for (age, expected) in [(29_000, vec![]), (31_000, vec![PendingLong])] {
            let oldest_half_messages =
                vec![("broker-a".to_owned(), HalfMessageRow { stored_at: NOW - age, ..HalfMessageRow::default() })];
            assert_eq!(
                kinds(&AttentionInputs { oldest_half_messages, ..facts(vec![node(true, |_| ())], Vec::new()) }),
                expected
            );
        }
    }

    #[test]
    fn a_thousand_stuck_groups_hide_nothing_else_and_the_largest_lag_comes_first() {
        let full = node(true, |node| node.row.store = Some(StoreStatus { is_full: true, ..StoreStatus::default() }));
        let groups = (1..=1000).map(|lag| group(1, lag, 60_000)).chain([group(0, 5000, 60_000)]).collect();
        let (items, left_out) =
            attention(&facts(vec![full], groups), &CommandLineFactory { name_servers: String::new() });
        let listed: Vec<_> = items.iter().map(|item| (item.kind, item.count)).collect();
        assert_eq!(listed[..2], [(DiskFull, None), (Stuck, Some(1000))]);
        assert_eq!(listed[20..], [(Stuck, Some(981)), (NoConsumer, Some(5000))]);
        assert_eq!(left_out, 980);
    }
}
