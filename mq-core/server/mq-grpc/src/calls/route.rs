//! QueryRoute and QueryAssignment: the queues of a topic, and the address at which a client reaches each broker.
//!
//! Brokers are named by the address that the client has dialled, so that a port mapping or a proxy works. A client that
//! has dialled a registered address can reach the other masters, too, and gets their addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mq_broker::{ErrorKind, MasterQueues, Route};
use mq_grpc_api::v2::{self, AddressScheme, Code, Permission};
use mq_protocol::body::{QueueData, perm};
use mq_protocol::cluster::{BrokerState, ClusterView};
use mq_protocol::lite;
use prost::Message as _;

use crate::call::Call;
use crate::message::message_type::accepted_types;
use crate::rejection::{Rejection, ok_status};
use crate::resource::{group_name, topic_name};

/// The queue id that stands for all queues of a topic on one broker.
const ALL_QUEUES: i32 = -1;
/// Limit of a request's endpoints and namespace together, because the response repeats them for each queue.
const MAX_REPEATED_BYTES: usize = 4096;

/// The addresses at which this broker is known to be reached.
pub(crate) struct OwnAddresses {
    /// The address at which the call has arrived.
    pub(crate) local: SocketAddr,
    /// Each `host:port` that the replicas of its group have registered.
    pub(crate) replicas: BTreeSet<String>,
}

impl OwnAddresses {
    fn contains(&self, address: &v2::Address) -> bool {
        (address.port == i32::from(self.local.port()) && address.host.parse() == Ok(self.local.ip().to_canonical()))
            || self.replicas.iter().any(|replica| self.is_broker_at(replica, address))
    }

    /// Brokers do not register their gRPC ports, so each is taken to have the port at which the call has arrived.
    fn is_broker_at(&self, registered: &str, address: &v2::Address) -> bool {
        let has_local_port = address.port == i32::from(self.local.port());
        let is_same = |broker: &v2::Address| broker == address || (has_local_port && broker.host == address.host);
        endpoints_of(registered).addresses.iter().any(is_same)
    }
}

/// The endpoints that one client gets for each broker.
struct ClientEndpoints {
    own: v2::Endpoints,
    /// True if the client has dialled a registered address.
    is_direct: bool,
    view: Arc<ClusterView>,
}

impl ClientEndpoints {
    fn new(dialled: Option<v2::Endpoints>, addresses: &OwnAddresses, view: Arc<ClusterView>) -> Self {
        let own = own_endpoints(dialled, addresses);
        let is_dialled = |broker: &String| own.addresses.iter().any(|address| addresses.is_broker_at(broker, address));
        let is_direct = addresses.replicas.iter().chain(view.masters.values()).any(is_dialled);
        Self { own, is_direct, view }
    }

    /// Returns the endpoints at which the client reaches this master's queues. A draining broker will be stopped, so
    /// the client gets the address that it has dialled instead.
    fn for_master(&self, master: &MasterQueues) -> v2::Endpoints {
        let record = self.view.brokers.get(&master.queues.broker_name);
        let is_active = record.is_none_or(|record| record.state == BrokerState::Active);
        // The route may be older than the view, and Java's client does not start if its route has a dead address.
        match (&master.address, self.view.masters.get(&master.queues.broker_name)) {
            (Some(address), _) if master.is_foreign => endpoints_of(address),
            (Some(_), Some(address)) if self.is_direct && is_active => endpoints_of(address),
            _ => self.own.clone(),
        }
    }
}

/// Serves a routed QueryRoute, by which another broker reports that the client uses a topic. A producer then gets this
/// broker's checks for the topic too. If a proxy later sends the client's route refresh here, it does not count as a
/// first query, which could recreate a deleted topic.
pub(crate) async fn join_topic(
    call: &Call,
    request: v2::QueryRouteRequest,
) -> Result<v2::QueryRouteResponse, Rejection> {
    let topic = topic_name(request.topic.as_ref())?;
    call.session.note_route(topic);
    call.join_if_producer(topic).await;
    Ok(v2::QueryRouteResponse { status: Some(ok_status()), message_queues: Vec::new() })
}

pub(crate) async fn query_route(
    call: &Call,
    request: v2::QueryRouteRequest,
    own: &OwnAddresses,
) -> Result<v2::QueryRouteResponse, Rejection> {
    check_repeated_size(request.topic.as_ref(), request.endpoints.as_ref())?;
    let route = find_route(call, request.topic.as_ref()).await?;
    call.join_if_producer(topic_name(request.topic.as_ref())?).await;
    let endpoints = ClientEndpoints::new(request.endpoints, own, call.broker.view());
    let mut message_queues = Vec::new();
    for master in &route.masters {
        let template = queue_template(request.topic.as_ref(), &route, master, endpoints.for_master(master));
        let queue = |(id, permission): (i32, Permission)| v2::MessageQueue {
            id,
            permission: permission.into(),
            ..template.clone()
        };
        message_queues.extend((0..).zip(permissions(&master.queues)).map(queue));
    }
    Ok(v2::QueryRouteResponse { status: Some(ok_status()), message_queues })
}

/// Every consumer gets all queues, because a receive pops. An orderly consumer works through one batch for each entry
/// at a time, so it gets an entry for each queue.
pub(crate) async fn query_assignment(
    call: &Call,
    request: v2::QueryAssignmentRequest,
    own: &OwnAddresses,
) -> Result<v2::QueryAssignmentResponse, Rejection> {
    let group = group_name(request.group.as_ref())?;
    let topic = topic_name(request.topic.as_ref())?;
    let group = match call.service().group_for_consumer(call.connection(), group, Some(topic)) {
        Err(error) if error.kind() == ErrorKind::GroupNotFound => None,
        found => Some(found?),
    };
    let is_by_queue =
        group.is_some_and(|group| group.consume_message_orderly && !group.attributes.contains_key(lite::BIND_TOPIC));
    check_repeated_size(request.topic.as_ref(), request.endpoints.as_ref())?;
    let route = find_route(call, request.topic.as_ref()).await?;
    let endpoints = ClientEndpoints::new(request.endpoints, own, call.broker.view());
    let mut assignments = Vec::new();
    for master in route.masters.iter().filter(|master| perm::readable(master.queues.perm)) {
        let template = queue_template(request.topic.as_ref(), &route, master, endpoints.for_master(master));
        let ids = if is_by_queue { 0..master.queues.read_queue_nums.cast_signed() } else { ALL_QUEUES..0 };
        let assignment = |id| v2::Assignment { message_queue: Some(v2::MessageQueue { id, ..template.clone() }) };
        assignments.extend(ids.map(assignment));
    }
    if assignments.is_empty() {
        return Err(Rejection::new(Code::Forbidden, format!("reading topic[{topic}] is forbidden by its permissions")));
    }
    Ok(v2::QueryAssignmentResponse { status: Some(ok_status()), assignments })
}

fn check_repeated_size(topic: Option<&v2::Resource>, dialled: Option<&v2::Endpoints>) -> Result<(), Rejection> {
    let bytes = topic.map_or(0, |topic| topic.resource_namespace.len()) + dialled.map_or(0, v2::Endpoints::encoded_len);
    if bytes > MAX_REPEATED_BYTES {
        let message = format!(
            "the endpoints and the namespace take {bytes} bytes, the limit is {MAX_REPEATED_BYTES}; name fewer addresses"
        );
        return Err(Rejection::new(Code::IllegalAccessPoint, message));
    }
    Ok(())
}

/// Only a client's first query may create the topic, so that its refreshes do not undo an operator's deletion. These
/// get a route nevertheless, because Node's client refreshes no further topic after an error.
async fn find_route(call: &Call, topic: Option<&v2::Resource>) -> Result<Route, Rejection> {
    let topic = topic_name(topic)?;
    let route = if call.session.has_route(topic) {
        call.service().preview_route(call.connection(), topic)
    } else {
        call.service().route(call.connection(), topic)
    };
    let route = route.await.map_err(|error| match error.kind() {
        ErrorKind::TopicNotFound => Rejection::new(
            Code::TopicNotFound,
            format!("topic[{topic}] does not exist; check its name, or run: mq admin topic create {topic}"),
        ),
        _ => error.into(),
    })?;
    call.session.note_route(topic);
    // Clients reject a message whose type the route lacks, also if only another broker has the topic.
    Ok(Route { config: call.service().topic_config_of(&route, topic).await, ..route })
}

/// Returns what all queues of one broker have in common.
fn queue_template(
    topic: Option<&v2::Resource>,
    route: &Route,
    master: &MasterQueues,
    endpoints: v2::Endpoints,
) -> v2::MessageQueue {
    let accepted = accepted_types(route.config.as_deref());
    v2::MessageQueue {
        topic: topic.cloned(),
        id: ALL_QUEUES,
        permission: if perm::writable(master.queues.perm) { Permission::ReadWrite } else { Permission::Read }.into(),
        broker: Some(v2::Broker { name: master.queues.broker_name.clone(), id: 0, endpoints: Some(endpoints) }),
        accept_message_types: accepted.iter().map(|accepted| i32::from(*accepted)).collect(),
    }
}

/// Returns the permission of each queue, in the order of Apache's proxy. A closed topic lists its queues, too.
fn permissions(queues: &QueueData) -> impl Iterator<Item = Permission> {
    let read = if perm::readable(queues.perm) { queues.read_queue_nums } else { 0 };
    let write = if perm::writable(queues.perm) { queues.write_queue_nums } else { 0 };
    let both = read.min(write);
    let closed = if read.max(write) == 0 { queues.read_queue_nums.max(1) } else { 0 };
    [
        (Permission::Read, read - both),
        (Permission::Write, write - both),
        (Permission::ReadWrite, both),
        (Permission::None, closed),
    ]
    .into_iter()
    .flat_map(|(permission, count)| std::iter::repeat_n(permission, count as usize))
}

/// Leaves out the dialled addresses of other brokers. Those of all replicas stay, so that the client survives the loss
/// of one. If none is known, the client reaches this broker through a mapping, and keeps them all.
fn own_endpoints(dialled: Option<v2::Endpoints>, own: &OwnAddresses) -> v2::Endpoints {
    let Some(mut dialled) = dialled.filter(|dialled| !dialled.addresses.is_empty()) else {
        return endpoints_of(&SocketAddr::new(own.local.ip().to_canonical(), own.local.port()).to_string());
    };
    if dialled.addresses.iter().any(|address| own.contains(address)) {
        dialled.addresses.retain(|address| own.contains(address));
    }
    dialled
}

/// `address` is `host:port`.
fn endpoints_of(address: &str) -> v2::Endpoints {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_matches(['[', ']']);
    let scheme = match host.parse() {
        Ok(IpAddr::V4(_)) => AddressScheme::IPv4,
        Ok(IpAddr::V6(_)) => AddressScheme::IPv6,
        Err(_) => AddressScheme::DomainName,
    };
    let address = v2::Address { host: host.to_owned(), port: port.parse().unwrap_or(0) };
    v2::Endpoints { scheme: scheme.into(), addresses: vec![address] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_listed_by_permission() {
        use Permission::{None, Read, ReadWrite, Write};
        for (perm, read_queue_nums, write_queue_nums, expected) in [
            (6, 2, 2, &[ReadWrite, ReadWrite][..]),
            (6, 2, 1, &[Read, ReadWrite]),
            (6, 1, 2, &[Write, ReadWrite]),
            (4, 2, 1, &[Read, Read]),
            (2, 2, 1, &[Write]),
            (0, 2, 1, &[None, None]),
        ] {
            let queues = QueueData { perm, read_queue_nums, write_queue_nums, ..QueueData::default() };
            assert_eq!(permissions(&queues).collect::<Vec<_>>(), expected, "{queues:?}");
        }
    }

    #[test]
    fn broker_is_named_by_the_dialled_address() {
        let list = |addresses: &[&str]| {
            let all = addresses.iter().flat_map(|address| endpoints_of(address).addresses).collect();
            v2::Endpoints { scheme: AddressScheme::IPv4.into(), addresses: all }
        };
        let local = "[::ffff:10.0.0.2]:8081".parse().unwrap();
        let own = OwnAddresses { local, replicas: ["10.0.0.3:10911".to_owned()].into() };
        for (dialled, expected) in [
            (&[][..], &["10.0.0.2:8081"][..]),
            (&["192.0.2.1:30081"], &["192.0.2.1:30081"]),
            (&["10.0.0.1:8081", "10.0.0.2:8081", "10.0.0.2:8082"], &["10.0.0.2:8081"]),
            (&["10.0.0.2:8081", "10.0.0.3:8081", "10.0.0.3:8082"], &["10.0.0.2:8081", "10.0.0.3:8081"]),
            (&["10.0.0.2:8081", "10.0.0.3:10911"], &["10.0.0.2:8081", "10.0.0.3:10911"]),
            (&["192.0.2.1:1", "192.0.2.2:1"], &["192.0.2.1:1", "192.0.2.2:1"]),
        ] {
            assert_eq!(own_endpoints(Some(list(dialled)), &own), list(expected), "{dialled:?}");
        }
    }

    #[test]
    fn request_is_rejected_if_its_response_would_multiply_a_long_text() {
        let long = "x".repeat(MAX_REPEATED_BYTES);
        let topic = v2::Resource { resource_namespace: long.clone(), name: "orders".into() };
        assert!(check_repeated_size(Some(&topic), None).is_ok());
        assert!(check_repeated_size(Some(&topic), Some(&endpoints_of("b:1"))).is_err());
        assert!(check_repeated_size(None, Some(&endpoints_of(&long))).is_err());
    }

    #[test]
    fn scheme_follows_from_the_host() {
        use AddressScheme::{DomainName, IPv4, IPv6};
        for (address, scheme, host) in
            [("10.0.0.1:1", IPv4, "10.0.0.1"), ("[::1]:1", IPv6, "::1"), ("b:1", DomainName, "b")]
        {
            let endpoints = endpoints_of(address);
            assert_eq!((endpoints.scheme(), &*endpoints.addresses[0].host), (scheme, host));
        }
    }
}
