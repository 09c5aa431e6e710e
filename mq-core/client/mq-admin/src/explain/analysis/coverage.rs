//! Says what the search has covered, and what it has not.

use std::collections::{BTreeMap, BTreeSet};

use mq_protocol::body::{ConnectedRelay, KnownOutbox};

use super::super::facts::MessageKeyFacts;
use super::format_duration;
use crate::messages::MAX_RESULTS;
use crate::{RelayedOutbox, shell};

const MAX_LISTED_NAMES: usize = 5;

pub(super) fn list(names: &[String]) -> String {
    let listed = names[..names.len().min(MAX_LISTED_NAMES)].join(", ");
    match names.len().saturating_sub(MAX_LISTED_NAMES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

pub(super) fn searched(facts: &MessageKeyFacts) -> Vec<String> {
    let complete = facts.relays.outboxes.iter().filter(|outbox| outbox.database.search_error.is_none());
    let databases = BTreeSet::from_iter(complete.map(|outbox| format!("{:?}", outbox.database.name)));
    let describe = |one: &str, several: &str, names: &[String]| match names.len() {
        0 => None,
        1 => Some(format!("{one} {}", list(names))),
        _ => Some(format!("{several} {}", list(names))),
    };
    let topics = describe("the topic", "the topics", &facts.topics);
    let outboxes = describe("the outbox of the database", "the outboxes of the databases", &Vec::from_iter(databases));
    topics.into_iter().chain(outboxes).collect()
}

pub(super) fn unsearched(
    facts: &MessageKeyFacts,
    unconfirmed_groups: &BTreeMap<String, Option<String>>,
) -> Vec<String> {
    let mut places = unsearched_outboxes(facts);
    places.extend(unsearched_inboxes(unconfirmed_groups));
    for topic in &facts.truncated_topics {
        places.push(format!("older messages in {topic}: a search returns the newest {MAX_RESULTS} of each broker"));
    }
    if facts.has_start_time {
        places.push("messages from before the start time of this search".to_owned());
    }
    if facts.relays.is_restricted {
        places.push("the topics and relays on which your user lacks Get".to_owned());
    }
    places
}

/// Many groups with the same reason share one entry.
fn unsearched_inboxes(unconfirmed_groups: &BTreeMap<String, Option<String>>) -> Vec<String> {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (group, error) in unconfirmed_groups {
        let reason = error.as_deref().unwrap_or("no consumer or relay reports one");
        by_reason.entry(reason).or_default().push(group.clone());
    }
    let mut places = Vec::new();
    for (reason, groups) in by_reason {
        if groups.len() > MAX_LISTED_NAMES {
            places.push(format!("the inboxes of {}, which may have skipped a message: {reason}", list(&groups)));
        } else {
            let place = |group: &String| format!("the inbox of {group}, which may have skipped a message: {reason}");
            places.extend(groups.iter().map(place));
        }
    }
    places
}

fn unsearched_outboxes(facts: &MessageKeyFacts) -> Vec<String> {
    let relays = &facts.relays;
    let is_searched = |id: &str| {
        let mut databases = relays.outboxes.iter().map(|outbox| &outbox.database);
        databases.any(|database| database.id.as_deref() == Some(id) && database.search_error.is_none())
    };
    let mut places = BTreeSet::new();
    for RelayedOutbox { database, .. } in &relays.outboxes {
        if let Some(error) = &database.search_error
            && !database.id.as_deref().is_some_and(is_searched)
        {
            places.insert(format!("all of the outbox of the database {:?}: {error}", database.name));
        }
    }
    for (ConnectedRelay { group, client_id, databases }, error) in &relays.silent {
        if databases.is_empty() || !databases.iter().all(|id| is_searched(id)) {
            places.insert(format!("the outboxes of the relay {client_id} of {group}: {error}"));
        }
    }
    for KnownOutbox { outbox, seen_at } in relays.abandoned.iter().filter(|known| !is_searched(&known.outbox.database))
    {
        let ago = format_duration(facts.now.since(*seen_at));
        places.insert(format!(
            "the outbox of {} in a database: its relay was last seen {ago} ago; if the database is retired, run \
             `mq admin relay forget {} {}`",
            outbox.group,
            shell::quoted(&outbox.group),
            shell::quoted(&outbox.database)
        ));
    }
    if places.is_empty() && relays.outboxes.is_empty() && !relays.is_restricted {
        let reason = if relays.is_unsupported { "Apache's broker cannot ask a relay" } else { "no relay is connected" };
        places.insert(format!("outboxes, if your services use any: {reason}"));
    }
    let more = places.len().saturating_sub(MAX_LISTED_NAMES);
    let rest = (more > 0).then(|| format!("{more} more outboxes: `mq admin relay list` shows them"));
    places.into_iter().take(MAX_LISTED_NAMES).chain(rest).collect()
}
