//! Lists the relays, and passes an operator's queries on to them.

use std::time::Duration;

use mq_auth::Action;
use mq_protocol::body::{self, InboxQuery, OutboxId, RelayList, RelayQuery, RelayReport, RelayRequest};

use crate::broker::{Broker, Requirement, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::connection::{ClientCallError, Connection};
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};

/// A relay ends its search after two seconds.
pub(super) const RELAY_TIMEOUT: Duration = Duration::from_secs(4);
/// A longer key cannot be a property of a message.
pub(super) const MAX_QUERY_BYTES: usize = 128 << 10;
/// What a relay's user needs to be asked about a consumer group. Any user may register as a relay, and could otherwise claim that
/// the group has handled a message.
const KNOWS_INBOX: Requirement = Requirement::Group(&[Action::Sub, Action::Get]);

/// What a caller may see of the relays. With Get on the cluster it sees everything, as it does of half messages.
struct RelayView<'b> {
    broker: &'b Broker,
    caller: &'b Connection,
}

impl RelayView<'_> {
    fn sees_all(&self) -> bool {
        self.broker.allows(self.caller, Operation::DescribeCluster.requirement(), Target::Cluster)
    }

    fn sees_group(&self, group: &str) -> bool {
        self.sees_all() || self.broker.allows(self.caller, Operation::DescribeGroup.requirement(), Target::Group(group))
    }

    fn sees_topic(&self, topic: &str) -> bool {
        self.sees_all() || self.broker.allows(self.caller, Operation::FindMessages.requirement(), Target::Topic(topic))
    }

    fn filter(&self, mut report: RelayReport) -> RelayReport {
        for database in &mut report.databases {
            database.rows.retain(|row| self.sees_topic(&row.topic));
            // The backlog of a visible row's group says whether that row has a relay.
            let rows = &database.rows;
            database.backlogs.retain(|group, _| self.sees_group(group) || rows.iter().any(|row| row.group == *group));
        }
        report
    }
}

impl Service {
    /// Lists the relays and the known outboxes of the groups that the caller may describe.
    pub fn relays(&self, from: &Connection) -> PendingResult<'_, RelayList> {
        self.run(from, Operation::List, |broker| {
            let view = RelayView { broker, caller: from };
            let connected = broker.peers.clients.relays().into_iter().map(|(relay, _)| relay);
            let known = broker.metadata.outboxes.list().into_iter();
            ready(RelayList {
                connected: connected.filter(|relay| view.sees_group(&relay.group)).collect(),
                known: known.filter(|known| view.sees_group(&known.outbox.group)).collect(),
                is_restricted: !view.sees_all(),
            })
        })
    }

    /// Asks a connected relay. The report has only the rows of topics in which the caller may search.
    pub fn query_relay(&self, from: &Connection, request: &RelayRequest) -> PendingResult<'_, RelayReport> {
        let inbox_group = match &request.query {
            RelayQuery::Inbox(inbox) => Some(inbox.group.as_str()),
            RelayQuery::OldestRows | RelayQuery::Key(_) => None,
        };
        let view = RelayView { broker: &self.broker, caller: from };
        let admission = if view.sees_all() {
            self.begin(from, Operation::DescribeCluster, [Target::Cluster])
        } else {
            let groups = inbox_group.into_iter().chain([request.group.as_str()]);
            self.begin(from, Operation::DescribeGroup, groups.map(Target::Group))
        };
        admission.run(|broker| {
            let RelayRequest { group, client_id, .. } = request;
            if let RelayQuery::Inbox(InboxQuery { topic, .. }) = &request.query
                && !view.sees_topic(topic)
            {
                return Err(BrokerError::new(
                    ErrorKind::PermissionDenied,
                    format!("this query needs Sub or Get on Topic:{topic}"),
                ));
            }
            let relay = connected_relay(broker, group, client_id)?;
            if let Some(group) = inbox_group
                && !broker.allows(&relay, KNOWS_INBOX, Target::Group(group))
            {
                let reason = format!("the relay's user needs Sub or Get on Group:{group} to report its inbox");
                return Err(BrokerError::new(ErrorKind::PermissionDenied, reason));
            }
            let body = body::to_json(request);
            if body.len() > MAX_QUERY_BYTES {
                return Err(BrokerError::new(ErrorKind::InvalidArgument, "the key is too long for a message"));
            }
            let broker = broker.clone();
            let caller = from.clone();
            Ok(Completion::from_future(async move {
                let report = call(&relay, BrokerToClientRequest::QueryRelay { body }).await?;
                ready(RelayView { broker: &broker, caller: &caller }.filter(report))
            }))
        })
    }

    /// Forgets a retired outbox. Returns false if it is unknown.
    pub fn forget_outbox(&self, from: &Connection, outbox: OutboxId) -> PendingResult<'_, bool> {
        self.begin(from, Operation::ForgetOutbox, [Target::Cluster]).run_blocking(move |broker| {
            let was_known = broker.metadata.outboxes.remove(&outbox);
            broker.metadata.outboxes.save(broker.clock.now())?;
            ready(was_known)
        })
    }
}

/// Fails if several connections match. A client chooses its own id, so the wrong one could respond in the relay's name.
pub(super) fn connected_relay(broker: &Broker, group: &str, client_id: &str) -> Result<Connection, BrokerError> {
    let mut relays = broker.peers.clients.relays();
    relays.retain(|(relay, _)| relay.group == group && relay.client_id == client_id);
    match relays.as_slice() {
        [] => Err(BrokerError::member_not_online(group, client_id)),
        [(_, connection)] => Ok(connection.clone()),
        [(_, one), (_, other), ..] => {
            let reason = format!(
                "several connections claim to be the relay {client_id} of {group}, such as {} and {}: stop the wrong \
                 client, or try again if the relay has just reconnected",
                one.peer(),
                other.peer()
            );
            Err(BrokerError::new(ErrorKind::FailedPrecondition, reason))
        }
    }
}

async fn call(relay: &Connection, request: BrokerToClientRequest) -> Result<RelayReport, BrokerError> {
    let failure = match relay.call(request, RELAY_TIMEOUT).await {
        Ok(response) if response.error_code.is_none() => match body::from_json("relay's report", &response.body) {
            Ok(report) => return Ok(report),
            Err(error) => error.to_string(),
        },
        Ok(response) => format!("the relay has rejected the query: {}", response.remark.unwrap_or_default()),
        Err(ClientCallError::Timeout(within)) => format!("the relay has not responded within {within:?}"),
        Err(ClientCallError::Closed(_)) => "the relay has disconnected".to_owned(),
    };
    Err(BrokerError::new(ErrorKind::FailedPrecondition, failure))
}
