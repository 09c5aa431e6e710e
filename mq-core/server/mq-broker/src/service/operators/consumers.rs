//! Passes an operator's requests on to connected consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::body::{self, ConsumerOffsetsByClient, QueueKey};
use mq_protocol::ext::ExtFields;
use mq_protocol::header::{ConsumeMessageDirectly, ConsumerRunningInfo, ConsumerStatus};
use mq_protocol::message_id::parse_offset_id;
use tokio::task::JoinSet;

use super::transactions::audit_repeat;
use crate::broker::Target;
use crate::error::BrokerError;
use crate::limits::CLIENT_RESPONSE_TIMEOUT;
use crate::peers::client_request::{BrokerToClientRequest, ClientResponse};
use crate::peers::clients::{Clients, ConsumerGroup, RegisteredClient};
use crate::peers::connection::{CheckScope, ClientCallError, ClientProtocol, Connection};
use crate::service::access::with_authorized_message;
use crate::service::completion::ready;
use crate::service::queries::encode_record;
use crate::service::{Completion, Operation, PendingResult, Service};

/// The timeout for the positions of one member.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Asks one consumer to describe itself. It gets the operator's `fields`, which must have no credentials.
    pub fn consumer_running_info(
        &self,
        from: &Connection,
        header: &ConsumerRunningInfo,
        fields: ExtFields,
    ) -> PendingResult<'_, ClientResponse> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(&header.consumer_group)]).run(|broker| {
            let member = member(&broker.peers.clients, &header.consumer_group, &header.client_id)?;
            Ok(call_member(member, &header.consumer_group, BrokerToClientRequest::RunningInfo { fields }))
        })
    }

    /// Has one consumer process a stored message. It gets the operator's `fields`, which must have no credentials.
    pub fn consume_directly(
        &self,
        from: &Connection,
        header: ConsumeMessageDirectly,
        fields: ExtFields,
    ) -> PendingResult<'_, ClientResponse> {
        let operator = from.clone();
        self.begin(from, Operation::ConsumeDirectly, [Target::Record { group: Some(&*header.consumer_group) }])
            .run_blocking(move |broker| {
                let client_id = header.client_id.as_deref().unwrap_or_default();
                let member = member(&broker.peers.clients, &header.consumer_group, client_id)?;
                let id = header.msg_id.as_deref().unwrap_or_default();
                let (_, offset) = parse_offset_id(id).ok_or_else(|| BrokerError::not_an_offset_id(id))?;
                let id = id.to_owned();
                let group = Some(header.consumer_group.to_string());
                let caller = operator.clone();
                with_authorized_message(
                    broker,
                    &caller,
                    Operation::ConsumeDirectly,
                    group,
                    offset,
                    move |broker, stored| {
                        if header.repeats == Some(true) {
                            let by = header.by.as_deref().unwrap_or_default();
                            audit_repeat(broker.audit_trail(), &header.consumer_group, &id, by, &operator)?;
                        }
                        let broker_name = broker.settings.config.broker_name.as_str().into();
                        let record = encode_record(&stored);
                        let request = BrokerToClientRequest::ConsumeDirectly { fields, broker_name, record };
                        Ok(call_member(member, &header.consumer_group, request))
                    },
                )
            })
    }

    /// Returns the positions of each member, by client id. Members that do not respond are omitted.
    pub fn consumer_positions(
        &self,
        from: &Connection,
        header: ConsumerStatus,
    ) -> PendingResult<'_, ConsumerOffsetsByClient> {
        self.begin(from, Operation::DescribeGroup, [Target::Group(&header.group)]).run(|broker| {
            let mut members = broker.peers.clients.consumer(&header.group, ConsumerGroup::members).unwrap_or_default();
            if members.is_empty() {
                return Err(BrokerError::no_members(&header.group));
            }
            let wanted = header.client_addr.as_deref().unwrap_or_default().trim();
            members.retain(|member| wanted.is_empty() || member.id == wanted);
            // gRPC clients pop, so they have no positions.
            members.retain(|member| member.connection.protocol() == ClientProtocol::Remoting);
            let request = BrokerToClientRequest::Positions(header);
            Ok(Completion::from_future(async move {
                let mut calls: JoinSet<_> =
                    members.into_iter().map(|member| positions_of(member, request.clone())).collect();
                let mut consumer_table = BTreeMap::new();
                while let Some(positions) = calls.join_next().await {
                    consumer_table.extend(positions.ok().flatten());
                }
                ready(ConsumerOffsetsByClient { consumer_table, ..ConsumerOffsetsByClient::default() })
            }))
        })
    }
}

async fn positions_of(
    member: RegisteredClient,
    request: BrokerToClientRequest,
) -> Option<(String, BTreeMap<QueueKey, i64>)> {
    let response = member.connection.call(request, POSITIONS_TIMEOUT).await.ok()?;
    let positions: ConsumerOffsetsByClient = body::from_json("consumer's positions", &response.body).ok()?;
    Some((member.id, positions.message_queue_table))
}

/// Finds a member that a request can reach.
fn member(clients: &Clients, group: &str, client_id: &str) -> Result<RegisteredClient, BrokerError> {
    let members = clients.consumer(group, ConsumerGroup::members).unwrap_or_default();
    let found = members.into_iter().find(|member| member.id == client_id);
    let member = found.ok_or_else(|| BrokerError::member_not_online(group, client_id))?;
    let connection = &member.connection;
    if connection.protocol() == ClientProtocol::Grpc && connection.check_scope() == CheckScope::Unreachable {
        return Err(BrokerError::member_without_stream(group, client_id));
    }
    Ok(member)
}

fn call_member(member: RegisteredClient, group: &str, request: BrokerToClientRequest) -> Completion<ClientResponse> {
    let group = group.to_owned();
    Completion::from_future(async move {
        match member.connection.call(request, CLIENT_RESPONSE_TIMEOUT).await {
            Ok(response) => ready(response),
            Err(ClientCallError::Timeout(within)) => Err(BrokerError::member_timeout(&group, &member.id, within)),
            Err(ClientCallError::Closed(_)) => Err(BrokerError::member_not_online(&group, &member.id)),
        }
    })
}
