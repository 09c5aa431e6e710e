//! Decides what has to change, from a file and the brokers' state. It sends nothing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use mq_broker::{BrokerError, check_group_request, check_topic_request};
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use serde::Serialize;
use serde_json::Value;

use super::definition::{Definition, Tables, Wanted, copies, merged, request};
use super::manifest::Desired;
use super::settings::{Difference, Settings, differences};
use super::state::ClusterState;
use super::users::{self, UserRequests};

/// An error lists at most this many problems, because one mistake in a generated file can affect every entry.
const MAX_PROBLEMS: usize = 20;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    /// The requests that make the changes.
    pub(super) topics: Vec<TopicConfig>,
    pub(super) groups: Vec<SubscriptionGroupConfig>,
    pub(super) users: UserRequests,
    /// By kind, what the brokers have and the file does not name. A kind of which the file names nothing is left out.
    pub(super) unlisted: BTreeMap<&'static str, Vec<String>>,
    problems: Vec<String>,
}

/// What happens to one topic, group or user on some brokers.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) action: Action,
    pub(super) brokers: Vec<String>,
    pub(super) settings: Vec<Difference>,
    /// How it can lose messages.
    pub(super) losses: Vec<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Create,
    Update,
}

impl Plan {
    /// Fails with every entry that a broker would reject.
    pub(super) fn new(desired: &Desired, state: &ClusterState) -> Result<Self> {
        let mut plan = Self::default();
        plan.topics = plan.add_definitions(&desired.topics, &state.topics, |topic, _| {
            check_topic_request(topic, state.max_retention)
        });
        plan.groups = plan.add_definitions(&desired.groups, &state.groups, check_group_request);
        plan.add_users(desired, state);
        if !plan.problems.is_empty() {
            let more = plan.problems.len().saturating_sub(MAX_PROBLEMS);
            plan.problems.truncate(MAX_PROBLEMS);
            if more > 0 {
                plan.problems.push(format!("and {more} more"));
            }
            bail!("{}", plan.problems.join("\n"));
        }
        plan.add_unlisted(TopicConfig::KIND, state.topic_names(), &desired.topics);
        plan.add_unlisted(SubscriptionGroupConfig::KIND, state.group_names(), &desired.groups);
        plan.add_unlisted(users::KIND, state.user_names(), &desired.users);
        Ok(plan)
    }

    pub(super) fn can_lose_messages(&self) -> bool {
        self.changes.iter().any(|change| !change.losses.is_empty())
    }

    /// Returns the requests. `check` validates one for a broker with the given copy.
    fn add_definitions<T: Definition>(
        &mut self,
        wanted: &BTreeMap<String, Wanted<T>>,
        tables: &Tables<T>,
        check: impl Fn(&T, Option<&T>) -> Result<(), BrokerError>,
    ) -> Vec<T> {
        let mut requests = Vec::new();
        for (name, wanted) in wanted {
            match plan_definition(name, wanted, tables, &check) {
                Ok((_, changes)) if changes.is_empty() => {}
                Ok((request, changes)) => {
                    requests.push(request);
                    self.changes.extend(changes);
                }
                Err(error) => self.problems.push(format!("{} {name} is invalid: {error:#}", T::KIND)),
            }
        }
        requests
    }

    fn add_users(&mut self, desired: &Desired, state: &ClusterState) {
        for (name, wanted) in &desired.users {
            let to = users::settings(&wanted.details);
            let mut changes = Vec::new();
            for (broker, held) in copies(&state.users, name) {
                let from = held.map(users::settings).unwrap_or_default();
                add(&mut changes, Change::new(users::KIND, name, broker, held.is_some(), &from, &to));
            }
            self.changes.extend(changes);
        }
        match UserRequests::new(&desired.users, &state.users) {
            Ok(requests) => self.users = requests,
            Err(error) => self.problems.push(format!("{error:#}")),
        }
    }

    fn add_unlisted<W>(&mut self, kind: &'static str, held: BTreeSet<&str>, wanted: &BTreeMap<String, W>) {
        let names: Vec<String> =
            held.into_iter().filter(|name| !wanted.contains_key(*name)).map(str::to_owned).collect();
        if !wanted.is_empty() && !names.is_empty() {
            self.unlisted.insert(kind, names);
        }
    }
}

/// Returns the request for all brokers, and what it changes on each.
fn plan_definition<T: Definition>(
    name: &str,
    wanted: &Wanted<T>,
    tables: &Tables<T>,
    check: &impl Fn(&T, Option<&T>) -> Result<(), BrokerError>,
) -> Result<(T, Vec<Change>)> {
    let blank = T::blank(name);
    let target = wanted.resolve(merged(tables, name).unwrap_or_else(|| blank.clone()))?;
    let to = target.settings();
    let copies = copies(tables, name);
    let request = request(target.clone(), &copies);
    let mut changes = Vec::new();
    for (broker, held) in copies {
        check(&request, held)?;
        let change = Change::new(T::KIND, name, broker, held.is_some(), &held.unwrap_or(&blank).settings(), &to);
        add(&mut changes, Change { losses: target.losses(held), ..change });
    }
    Ok((request, changes))
}

impl Change {
    /// For a broker on which it does not exist, `from` has the defaults.
    fn new(kind: &'static str, name: &str, broker: &str, exists: bool, from: &Settings, to: &Settings) -> Self {
        let mut settings = differences(from, to);
        if !exists {
            for difference in &mut settings {
                difference.from = Value::Null;
            }
        }
        let action = if exists { Action::Update } else { Action::Create };
        Self { kind, name: name.to_owned(), action, brokers: vec![broker.to_owned()], settings, losses: Vec::new() }
    }
}

/// Adds one broker's change of an entry to those of the other brokers, unless it changes nothing.
fn add(changes: &mut Vec<Change>, change: Change) {
    if change.action == Action::Update && change.settings.is_empty() {
        return;
    }
    match changes.iter_mut().find(|other| other.action == change.action && other.settings == change.settings) {
        Some(same) => same.brokers.extend(change.brokers),
        None => changes.push(change),
    }
}
