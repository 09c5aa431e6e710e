//! Tests of heartbeats, departures and expiry with connections without sockets.

use mq_auth::Principal;
use mq_protocol::body::{ConsumerData, MessageModel, ProducerData, Subscription};

use super::*;
use crate::peers::connection::{CheckScope, ConnectionEvent};

fn connection(id: u64) -> Connection {
    Connection::new(ConnectionId(id), "127.0.0.1:1".parse().expect("an address"))
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn consumer(client: &str, group: &str, topics: &[&str], sub_version: i64) -> HeartbeatData {
    let subscriptions = topics.iter().map(|topic| Subscription::tags(topic, "*", sub_version)).collect();
    HeartbeatData {
        client_id: client.into(),
        consumer_data_set: vec![ConsumerData {
            group_name: group.into(),
            subscription_data_set: subscriptions,
            ..ConsumerData::default()
        }],
        ..HeartbeatData::default()
    }
}

fn producer(client: &str, group: &str, topics: &[&str]) -> HeartbeatData {
    let checkback_topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
    HeartbeatData {
        client_id: client.into(),
        producer_data_set: vec![ProducerData { group_name: group.into(), checkback_topics, ..ProducerData::default() }],
        ..HeartbeatData::default()
    }
}

fn send_heartbeat(clients: &Clients, connection: &Connection, data: &HeartbeatData, at: u64) -> ChangedGroups {
    let heartbeat =
        Heartbeat { connection, language: Language::JAVA, version: 493, grpc_version: None, data, now: seconds(at) };
    clients.heartbeat(&heartbeat).expect("valid")
}

/// Returns the candidates for a half message that does not name its sender.
fn candidates_of(
    clients: &Clients,
    group: &str,
    topic: &str,
    name: Option<&str>,
    priority: CheckbackSenderPriority,
) -> Vec<CheckCandidate> {
    let sender = CheckbackSender { name, identity: None, priority };
    let recipients = clients.check_recipients(group, topic, "", sender, |_| true);
    assert!(recipients.copies.is_empty());
    recipients.candidates
}

fn ids(clients: &Clients, group: &str) -> Vec<String> {
    clients.consumer(group, ConsumerGroup::client_ids).unwrap_or_default()
}

#[test]
fn group_changes_only_when_members_or_subscriptions_change() {
    let clients = Clients::default();
    let one = connection(1);
    let two = connection(2);
    for (connection, client, topics, version, changed) in [
        (&one, "c1", &["t"][..], 1, true),
        (&one, "c1", &["t"], 1, false),
        (&two, "c2", &["t"], 1, true),
        (&two, "c2", &["t"], 2, true),
        (&one, "c1", &["t"], 1, false),
        (&one, "c1", &["t", "u"], 1, true),
        (&one, "c1", &["u"], 1, true),
    ] {
        let groups = send_heartbeat(&clients, connection, &consumer(client, "g", topics, version), 0);
        assert_eq!(!groups.is_empty(), changed, "{client} {topics:?} {version}");
    }
    assert_eq!(ids(&clients, "g"), ["c1", "c2"]);
    assert!(clients.subscription("g", "t").is_some(), "c2 still subscribes to it");
    assert_eq!(clients.groups_of_topic("u"), ["g"]);
}

#[test]
fn older_subscription_does_not_replace_a_newer_one() {
    let clients = Clients::default();
    send_heartbeat(&clients, &connection(1), &consumer("c1", "g", &["t"], 7), 0);
    send_heartbeat(&clients, &connection(2), &consumer("c2", "g", &["t"], 3), 0);
    let held = clients.subscription("g", "t").expect("held");
    assert_eq!(held.sub_version, 7);
}

#[test]
fn broadcast_groups_are_not_notified_of_changes() {
    let clients = Clients::default();
    let mut data = consumer("c1", "g", &["t"], 1);
    data.consumer_data_set[0].message_model = MessageModel::Broadcasting;
    assert!(send_heartbeat(&clients, &connection(1), &data, 0).is_empty());
    assert!(clients.connection_closed(ConnectionId(1)).is_empty());
    assert!(ids(&clients, "g").is_empty());
}

#[test]
fn clients_are_removed_when_their_connection_closes() {
    let clients = Clients::default();
    send_heartbeat(&clients, &connection(1), &consumer("c1", "g", &["t"], 1), 0);
    send_heartbeat(&clients, &connection(2), &consumer("c2", "g", &["t"], 1), 0);
    send_heartbeat(&clients, &connection(1), &consumer("c1", "h", &["t"], 1), 0);
    send_heartbeat(&clients, &connection(1), &producer("c1", "p", &[]), 0);
    let mut changed = clients.connection_closed(ConnectionId(1));
    changed.sort();
    assert_eq!(changed, ["g", "h"]);
    assert_eq!(ids(&clients, "g"), ["c2"]);
    assert!(clients.producers("p").is_empty());
    assert!(clients.connection_closed(ConnectionId(1)).is_empty());
}

#[test]
fn silent_clients_are_dropped_and_disconnected_after_two_minutes() {
    let clients = Clients::default();
    let silent = connection(1);
    let lively = connection(2);
    send_heartbeat(&clients, &silent, &consumer("c1", "g", &["t"], 1), 0);
    send_heartbeat(&clients, &silent, &producer("c1", "p", &[]), 0);
    send_heartbeat(&clients, &lively, &consumer("c2", "g", &["t"], 1), 30);
    assert!(clients.expire(seconds(120)).is_empty());
    assert_eq!(clients.expire(seconds(121)), ["g"]);
    assert_eq!(ids(&clients, "g"), ["c2"]);
    assert!(clients.producers("p").is_empty());
    assert!(silent.is_closed());
    assert!(!lively.is_closed());
}

#[test]
fn members_are_notified_by_a_oneway_request() {
    let clients = Clients::default();
    let one = connection(1);
    let two = connection(2);
    let other = connection(3);
    send_heartbeat(&clients, &one, &consumer("c1", "g", &["t"], 1), 0);
    send_heartbeat(&clients, &two, &consumer("c2", "g", &["t"], 1), 0);
    send_heartbeat(&clients, &other, &consumer("c3", "h", &["t"], 1), 0);
    two.close();
    clients.notify("g");
    clients.notify("nobody");
    let posted = one.take_posted();
    let [ConnectionEvent::Push(push)] = &posted[..] else { panic!("one request") };
    assert!(!push.expects_response);
    assert_eq!(push.request, BrokerToClientRequest::Rebalance { group: "g".into() });
    assert!(other.take_posted().is_empty());
}

#[test]
fn heartbeat_without_subscriptions_keeps_those_that_are_known() {
    let clients = Clients::default();
    let one = connection(1);
    let full = HeartbeatData { heartbeat_fingerprint: 77, ..consumer("c1", "g", &["t"], 1) };
    let mut light = HeartbeatData { without_sub: true, ..full.clone() };
    light.consumer_data_set[0].subscription_data_set.clear();
    assert!(!clients.knows_subscriptions(one.id(), &light), "a broker that restarted asks for them");
    send_heartbeat(&clients, &one, &full, 0);
    assert!(clients.knows_subscriptions(one.id(), &light));
    assert!(send_heartbeat(&clients, &one, &light, 100).is_empty());
    assert!(clients.subscription("g", "t").is_some());
    assert!(clients.expire(seconds(200)).is_empty(), "it is a sign of life");
    assert!(!clients.knows_subscriptions(one.id(), &HeartbeatData { heartbeat_fingerprint: 78, ..light }));
}

#[test]
fn check_goes_to_sender_then_topic_declarer_then_round_robin() {
    let clients = Clients::default();
    let connections: Vec<_> = (0..4).map(connection).collect();
    for (connection, (client, topics)) in connections.iter().zip([
        ("plain", &[][..]),
        ("declared", &["orders"][..]),
        ("sender", &[]),
        ("plain2", &["other"]),
    ]) {
        send_heartbeat(&clients, connection, &producer(client, "p", topics), 0);
    }
    let order_of = |sender: Option<&str>, priority: CheckbackSenderPriority| -> Vec<u64> {
        let candidates = candidates_of(&clients, "p", "orders", sender, priority);
        candidates.iter().map(|candidate| candidate.connection.id().0).collect()
    };
    let order = |sender: Option<&str>| order_of(sender, CheckbackSenderPriority::First);
    let others = order_of(Some("sender"), CheckbackSenderPriority::Last);
    assert_eq!((others[0], others[3]), (1, 2), "or last, when it did not know");
    let candidates_in_order = order(Some("sender"));
    assert_eq!(candidates_in_order[..2], [2, 1]);
    let firsts: HashSet<_> = (0..12).map(|_| order(Some("gone"))[1]).collect();
    assert_eq!(firsts, HashSet::from([0, 2, 3]), "after the one that declared the topic, all take turns");
    connections[2].close();
    assert_eq!(order(Some("sender"))[0], 1);
    assert!(candidates_of(&clients, "nobody", "orders", None, CheckbackSenderPriority::First).is_empty());
}

#[test]
fn client_that_may_have_no_checker_is_asked_only_if_nobody_else_is_reachable() {
    use CheckScope::{Topics, Unreachable};
    let clients = Clients::default();
    let connections = [connection(0), connection(1), connection(2)];
    let members = [("plain", &[][..]), ("declared", &["orders"]), ("sender", &[])];
    for (connection, (client, topics)) in connections.iter().zip(members) {
        send_heartbeat(&clients, connection, &producer(client, "orders", topics), 0);
    }
    for (scopes, topic, expected) in [
        ([Topics, Topics, Topics], "orders", &[("sender", true), ("declared", true)][..]),
        ([Topics, Topics, Unreachable], "orders", &[("declared", true)]),
        ([Topics, Unreachable, Unreachable], "orders", &[("plain", false)]),
        ([Unreachable, Unreachable, Unreachable], "orders", &[]),
        // A remoting producer's group happens to have the name of a topic.
        ([Topics, Topics, Topics], "payments", &[]),
    ] {
        connections.iter().zip(scopes).for_each(|(connection, scope)| connection.set_check_scope(scope));
        let candidates = candidates_of(&clients, "orders", topic, Some("sender"), CheckbackSenderPriority::First);
        let asked: Vec<_> = candidates.iter().map(|asked| (asked.client_id.as_str(), asked.has_checker)).collect();
        assert_eq!(asked, expected, "{scopes:?} {topic}");
    }
}

#[test]
fn invalid_heartbeat_is_rejected_with_its_reason() {
    let many: Vec<String> = (0..5_000).map(|n| format!("t{n}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let mut groups = consumer("c", "g", &["t"], 1);
    groups.consumer_data_set = vec![groups.consumer_data_set[0].clone(); 5_000];
    for (data, bytes, error) in [
        (consumer("", "g", &["t"], 1), 100, "the heartbeat has no clientID"),
        (consumer("c", "g 1", &["t"], 1), 100, "the group name \"g 1\" may only have letters, digits and % | _ -"),
        (producer("c", "", &[]), 100, "the group name is empty"),
        (consumer("c", "g", &many, 1), 100, "the heartbeat names 5000 topics of a group, the limit is 1024"),
        (producer("c", "p", &many), 100, "the heartbeat names 5000 checkback topics, the limit is 1024"),
        (groups, 100, "the heartbeat names 5000 groups, the limit is 1024"),
        (consumer("c", "g", &["t"], 1), 2_000_000, "the heartbeat takes 2000000 bytes, the limit is 1048576"),
    ] {
        assert_eq!(check(&data, bytes).expect_err(error).to_string(), error);
    }
    assert!(check(&consumer("c", "g", &["t"], 1), 100).is_ok());
}

#[test]
fn other_connection_keeps_its_id_when_a_client_id_changes() {
    let clients = Clients::default();
    let old = connection(1);
    let new = connection(2);
    send_heartbeat(&clients, &old, &producer("a", "p", &[]), 0);
    send_heartbeat(&clients, &new, &producer("a", "p", &[]), 0);
    send_heartbeat(&clients, &old, &producer("b", "p", &[]), 0);
    for (id, expected) in [("a", Some(&new)), ("b", Some(&old)), ("c", None)] {
        assert_eq!(clients.by_id(id).as_ref(), expected, "{id}");
    }
    clients.connection_closed(old.id());
    assert_eq!((clients.by_id("a").as_ref(), clients.by_id("b")), (Some(&new), None));
}

#[test]
fn closed_connection_leaves_no_membership_behind() {
    let clients = Clients::default();
    let leaving = connection(1);
    let staying = connection(2);
    for group in ["g1", "g2", "g3"] {
        send_heartbeat(&clients, &leaving, &consumer("a", group, &["t"], 1), 0);
        send_heartbeat(&clients, &leaving, &producer("a", group, &[]), 0);
    }
    send_heartbeat(&clients, &staying, &consumer("b", "g2", &["t"], 1), 100);
    send_heartbeat(&clients, &staying, &producer("b", "g2", &[]), 100);
    clients.unregister_consumer("g1", leaving.id());
    clients.unregister_producer("g1", leaving.id());
    let mut notified = clients.connection_closed(leaving.id());
    notified.sort_unstable();
    assert_eq!(notified, ["g2", "g3"]);
    assert_eq!(clients.all_consumers().len(), 1);
    assert_eq!(clients.all_producers().keys().collect::<Vec<_>>(), ["g2"]);
    assert_eq!(clients.expire(seconds(300)), ["g2"]);
    assert!(clients.connection_closed(staying.id()).is_empty(), "it is forgotten already");
    let registry = clients.0.lock();
    assert!(registry.consumers.memberships.is_empty() && registry.producers.memberships.is_empty());
}

#[test]
fn reply_never_goes_to_another_user_with_the_same_client_id() {
    let clients = Clients::default();
    let [alice, mallory] = [(1, "alice"), (2, "mallory")].map(|(id, user)| {
        let connection = connection(id);
        connection.bind(Principal::User(user.into()), None);
        connection
    });
    for connection in [&mallory, &alice, &mallory] {
        send_heartbeat(&clients, connection, &producer("a", "p", &[]), 0);
    }
    clients.register_requester("a", &alice);
    assert_eq!(clients.by_id("a").as_ref(), Some(&alice));
    clients.register_requester("a", &mallory);
    assert_eq!(clients.by_id("a"), None, "both users claim the replies");
    clients.connection_closed(mallory.id());
    assert_eq!(clients.by_id("a").as_ref(), Some(&alice));
}
