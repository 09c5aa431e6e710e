//! Asks the relays about their outboxes and inboxes. Every request goes through a broker to the relay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use mq_client::{ClientError, ReceivedMessage, property};
use mq_protocol::body::{
    ConnectedRelay, DatabaseReport, InboxQuery, InboxStatus, KnownOutbox, OutboxId, OutboxRowChange, OutboxRowReport,
    RelayList, RelayQuery, RelayReport, RelayRequest, to_json,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::fingerprint::inbox_fingerprint;
use mq_protocol::ids::UnixMillis;

use crate::{Admin, Master, from_json, none_if_unsupported};

/// A broker waits four seconds for a relay, and its response says why the relay has failed.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// A broker also waits for its audit, before and after the relay.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const CONCURRENT_QUERIES: usize = 64;

/// What all relays of a cluster have reported for one query.
#[derive(Clone, Debug, Default)]
pub struct RelaySurvey {
    /// One entry for each relay, producer group and database.
    pub outboxes: Vec<RelayedOutbox>,
    /// The relays that have not reported, each with the reason.
    pub silent: Vec<(ConnectedRelay, String)>,
    /// The outboxes that have had a relay, and have none now.
    pub abandoned: Vec<KnownOutbox>,
    /// The user may lack the permission for further relays and rows.
    pub is_restricted: bool,
    /// A broker cannot ask relays, because it is Apache's.
    pub is_unsupported: bool,
    /// The relays that have reported, each with the broker that has asked it.
    responders: Vec<(Master, ConnectedRelay)>,
}

/// One relay's report on a producer group in one database.
#[derive(Clone, Debug, Default)]
pub struct RelayedOutbox {
    pub group: String,
    pub client_id: String,
    pub database: DatabaseReport,
}

impl RelaySurvey {
    /// Returns each reported row once, with the report of a relay that has found it.
    #[must_use]
    pub fn rows(&self) -> Vec<(&DatabaseReport, &OutboxRowReport)> {
        let mut rows = BTreeMap::new();
        for RelayedOutbox { database, .. } in &self.outboxes {
            for row in &database.rows {
                rows.entry((&database.id, row.seq, &row.message_id)).or_insert((database, row));
            }
        }
        rows.into_values().collect()
    }

    /// Returns the reports of the relays that serve a group in this database.
    pub fn relays_of<'s>(
        &'s self,
        database: &'s DatabaseReport,
        group: &'s str,
    ) -> impl Iterator<Item = &'s RelayedOutbox> {
        self.outboxes.iter().filter(move |outbox| outbox.group == group && outbox.database.id == database.id)
    }

    /// Returns the broker through which the relay of this report was reached.
    #[must_use]
    pub fn broker_of(&self, outbox: &RelayedOutbox) -> Option<&Master> {
        let mut responders = self.responders.iter();
        let found = responders.find(|(_, relay)| relay.group == outbox.group && relay.client_id == outbox.client_id);
        found.map(|(master, _)| master)
    }

    /// Returns true if no relay holds the group's lease in this database, and none is connected that could take it.
    #[must_use]
    pub fn is_unserved(&self, database: &DatabaseReport, group: &str) -> bool {
        let has_lease = database.backlogs.get(group).is_some_and(|backlog| backlog.has_relay);
        !has_lease && self.relays_of(database, group).next().is_none()
    }

    /// Returns the steady leaders of each outbox that has several. One of them must have a copy of the database.
    #[must_use]
    pub fn rival_leaders(&self) -> Vec<Vec<&RelayedOutbox>> {
        let mut leaders: BTreeMap<_, Vec<&RelayedOutbox>> = BTreeMap::new();
        for outbox in self.outboxes.iter().filter(|outbox| outbox.database.is_steady_leader) {
            leaders.entry((&outbox.group, &outbox.database.id)).or_default().push(outbox);
        }
        leaders.into_values().filter(|leaders| leaders.len() > 1).collect()
    }
}

impl Admin {
    /// Asks every relay that is connected to one of these brokers. It fails only if a broker does not list its relays.
    pub async fn survey_relays(&self, masters: &[Master], query: &RelayQuery) -> Result<RelaySurvey, ClientError> {
        let mut survey = RelaySurvey::default();
        let mut relays = BTreeMap::new();
        let mut seen: BTreeMap<OutboxId, UnixMillis> = BTreeMap::new();
        let mut served = BTreeSet::new();
        for master in masters {
            let list = match self.read::<RelayList>(master, Command::request(request::LIST_RELAYS)).await {
                Err(ClientError::Call(error)) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => {
                    survey.is_unsupported = true;
                    continue;
                }
                list => list?,
            };
            survey.is_restricted |= list.is_restricted;
            for relay in list.connected {
                served.extend(
                    relay.databases.iter().map(|id| OutboxId { group: relay.group.clone(), database: id.clone() }),
                );
                relays.entry((relay.group.clone(), relay.client_id.clone())).or_insert((master.clone(), relay));
            }
            for KnownOutbox { outbox, seen_at } in list.known {
                let latest = seen.entry(outbox).or_insert(seen_at);
                *latest = seen_at.max(*latest);
            }
        }
        seen.retain(|outbox, _| !served.contains(outbox));
        survey.abandoned = seen.into_iter().map(|(outbox, seen_at)| KnownOutbox { outbox, seen_at }).collect();
        let relays = Vec::from_iter(relays.into_values());
        let reports = self.query_relays(&relays, query).await;
        for ((master, relay), report) in relays.into_iter().zip(reports) {
            match report {
                Ok(RelayReport { databases }) => {
                    let ConnectedRelay { group, client_id, .. } = &relay;
                    let outbox =
                        |database| RelayedOutbox { group: group.clone(), client_id: client_id.clone(), database };
                    survey.outboxes.extend(databases.into_iter().map(outbox));
                    survey.responders.push((master, relay));
                }
                Err(error) => survey.silent.push((relay, error.to_string())),
            }
        }
        // A relay that starts while its database is down does not know that database's id.
        let unopened = Vec::from_iter(survey.outboxes.iter().filter(|outbox| outbox.database.id.is_none()));
        survey.abandoned.retain(|known| unopened.iter().all(|outbox| outbox.group != known.outbox.group));
        Ok(survey)
    }

    /// Asks the relays that have reported in `survey` about the inbox row of a message. `None`: none of their databases has an inbox
    /// of the group. The error says why the row may be in a database that was not searched.
    pub(crate) async fn relayed_inbox(
        &self,
        survey: &RelaySurvey,
        group: &str,
        message: &ReceivedMessage,
    ) -> Result<Option<InboxStatus>, String> {
        let keys = Vec::from_iter(message.keys());
        let query = RelayQuery::Inbox(InboxQuery {
            group: group.to_owned(),
            topic: message.topic.to_string(),
            tag: message.tags().unwrap_or_default().to_owned(),
            message_id: message.message_id.to_string(),
            fingerprint: inbox_fingerprint(message.property(property::KEYS).unwrap_or_default(), &message.body),
            key: if let [key] = keys[..] { Some(key.to_owned()) } else { None },
            stored_at: message.store_timestamp,
        });
        let mut statuses = Vec::new();
        let mut failure = survey.silent.first().map(|(_, reason)| reason.clone());
        if !survey.abandoned.is_empty() {
            failure = Some("the relay of a database that may have it is missing".to_owned());
        }
        let mut denial = None;
        for report in self.query_relays(&survey.responders, &query).await {
            match report {
                Ok(report) => {
                    for database in report.databases {
                        match database.inbox {
                            Some(InboxStatus::Unknown { reason }) => failure = Some(reason),
                            status => statuses.extend(status),
                        }
                        failure = failure.or(database.search_error);
                    }
                }
                // The relays of other teams have no rights on this group.
                Err(error) if error.is_denied() => denial = Some(error.to_string()),
                Err(error) => failure = Some(error.to_string()),
            }
        }
        // Each shard has an inbox, and only one of them has the row.
        let best = statuses.into_iter().max_by_key(|status| match status {
            InboxStatus::Done { .. } => 2,
            InboxStatus::KeyTaken { .. } => 1,
            InboxStatus::NotThere { .. } | InboxStatus::Unknown { .. } => 0,
        });
        match best {
            Some(InboxStatus::Done { .. } | InboxStatus::KeyTaken { .. }) => Ok(best),
            Some(_) => failure.map_or(Ok(best), Err),
            None => denial.or(failure).map_or(Ok(None), Err),
        }
    }

    /// Has a relay that is connected to this broker retry or discard a rejected row. The broker audits it.
    pub async fn change_outbox_row(&self, broker: &Master, change: &OutboxRowChange) -> Result<(), ClientError> {
        let command = Command::request(request::CHANGE_OUTBOX_ROW).with_body(to_json(change));
        let result = self.0.call_broker(&broker.address, command, CHANGE_TIMEOUT).await;
        none_if_unsupported(result.map(drop).map_err(ClientError::from))?.ok_or_else(|| {
            ClientError::Invalid(format!(
                "{} is too old to pass this on to a relay: upgrade it, or use `mq outbox` with the database's URL",
                broker.name
            ))
        })
    }

    /// Has all brokers forget a retired outbox, so that they stop reporting its missing relay. Returns false if none knew it.
    pub async fn forget_outbox(&self, outbox: &OutboxId) -> Result<bool, ClientError> {
        let command = Command::request(request::FORGET_OUTBOX).with_body(to_json(outbox));
        Ok(self.read_all::<bool>(&command, &[]).await?.iter().any(|(_, was_known)| *was_known))
    }

    /// Returns the results in the order of `relays`.
    async fn query_relays(
        &self,
        relays: &[(Master, ConnectedRelay)],
        query: &RelayQuery,
    ) -> Vec<Result<RelayReport, ClientError>> {
        let mut calls = Vec::new();
        for (master, ConnectedRelay { group, client_id, .. }) in relays {
            let body =
                to_json(&RelayRequest { group: group.clone(), client_id: client_id.clone(), query: query.clone() });
            let call = async move {
                let command = Command::request(request::QUERY_RELAY).with_body(body);
                let response = self.0.call_broker(&master.address, command, QUERY_TIMEOUT).await?;
                from_json(&master.address, request::QUERY_RELAY, &response)
            };
            calls.push(call.boxed());
        }
        stream::iter(calls).buffered(CONCURRENT_QUERIES).collect().boxed().await
    }
}
