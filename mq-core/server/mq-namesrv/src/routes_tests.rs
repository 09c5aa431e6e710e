//! Tests of registration, expiry and removal on the table itself. The time is a parameter.

use super::*;

const EXPIRY: Duration = Duration::from_secs(120);

fn identity(name: &str, id: u64, addr: &str) -> BrokerNodeIdentity {
    BrokerNodeIdentity { cluster: "C".into(), name: name.into(), id, addr: addr.into() }
}

fn registration(broker: BrokerNodeIdentity, counter: i64, topics: &[&str]) -> BrokerRegistration {
    BrokerRegistration {
        broker,
        ha_addr: Some("ha".into()),
        zone: None,
        acting_master: false,
        timeout: None,
        version: DataVersion { counter, ..DataVersion::default() },
        topics: topics
            .iter()
            .map(|topic| ((*topic).to_owned(), TopicConfig::new(*topic, 4, perm::READ_WRITE)))
            .collect(),
        removed_topics: Vec::new(),
    }
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A table with master a (connection 1), topics T and U, and a heartbeat at second 0.
fn with_master() -> RouteTable {
    let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
    let whole = registration(identity("a", 0, "a:1"), 1, &["T", "U"]);
    routes.register(whole, ConnectionId(1), seconds(0)).expect("registers");
    routes
}

fn perm_of(routes: &RouteTable, topic: &str) -> Option<u32> {
    routes.route(topic).map(|route| route.queue_datas[0].perm)
}

#[test]
fn a_new_broker_must_register_its_whole_table_and_may_then_add_single_topics() {
    let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
    let single = |counter| registration(identity("a", 0, "a:1"), counter, &["X"]);
    let rejected = routes.register(single(1), ConnectionId(1), seconds(0));
    assert_eq!(rejected, Err(RegistrationRejection::SingleTopicFirst("a".into())));
    assert_eq!(routes.clusters(), ClusterInfo::default());
    let mut routes = with_master();
    routes.register(single(2), ConnectionId(1), seconds(1)).expect("an increment");
    assert_eq!(routes.topics(), ["T", "U", "X"]);
}

#[test]
fn increment_is_accepted_only_on_top_of_the_same_registration() {
    type Event = fn(&mut RouteTable);
    let cases: [(&str, Event, u64, bool); 5] = [
        ("nothing", |_| {}, 1, true),
        ("another connection", |_| {}, 2, false),
        ("an expiry", |routes| assert_eq!(routes.expire(seconds(500)).len(), 1), 1, false),
        ("a deleted route", |routes| routes.delete_topic("T", None), 1, true),
        (
            "a rival",
            |routes| {
                let rival = registration(identity("a", 0, "a:2"), 1, &["T", "U"]);
                routes.register(rival, ConnectionId(3), seconds(0)).expect("registers");
            },
            1,
            false,
        ),
    ];
    for (name, event, connection, is_accepted) in cases {
        let mut routes = with_master();
        event(&mut routes);
        let increment = registration(identity("a", 0, "a:1"), 2, &["X", "Y"]);
        let outcome = routes.register_increment(increment, ConnectionId(connection), seconds(1));
        assert_eq!((outcome.is_ok(), routes.route("X").is_some()), (is_accepted, is_accepted), "after {name}");
    }
}

#[test]
fn periodic_registration_must_be_whole_after_a_route_was_deleted() {
    let mut routes = with_master();
    let increment = |routes: &mut RouteTable, counter| {
        let empty = registration(identity("a", 0, "a:1"), counter, &[]);
        routes.register_increment(empty, ConnectionId(1), seconds(1)).is_ok()
    };
    assert!(increment(&mut routes, 1));
    routes.delete_topic("T", None);
    assert!(increment(&mut routes, 2), "a change");
    assert!(!increment(&mut routes, 2), "no change");
}

#[test]
fn deleted_route_is_restored_although_topics_keep_changing() {
    let mut routes = with_master();
    routes.delete_topic("T", None);
    for (counter, at, is_accepted) in [(2, 30, true), (3, 59, true), (4, 60, false)] {
        let change = registration(identity("a", 0, "a:1"), counter, &["X"]);
        assert_eq!(routes.register_increment(change, ConnectionId(1), seconds(at)).is_ok(), is_accepted, "at {at} s");
    }
}

#[test]
fn a_silent_broker_leaves_the_routes_after_its_timeout_and_not_before() {
    for (timeout, at, alive) in [
        (None, 120, true),
        (None, 121, false),
        (Some(Duration::from_secs(3)), 3, true),
        (Some(Duration::from_secs(3)), 4, false),
    ] {
        let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
        let registration = BrokerRegistration { timeout, ..registration(identity("a", 0, "a:1"), 1, &["T", "U"]) };
        routes.register(registration, ConnectionId(1), seconds(0)).expect("registers");
        routes.expire(seconds(at));
        assert_eq!(routes.route("T").is_some(), alive, "{timeout:?} at {at}");
        assert_eq!(routes.topics().is_empty(), !alive);
    }
    let mut routes = with_master();
    routes.touch("C", "a:1", seconds(100));
    assert!(routes.expire(seconds(200)).is_empty(), "a heartbeat is a sign of life");
    assert_eq!(routes.expire(seconds(221)).len(), 1);
}

#[test]
fn a_closed_connection_removes_its_broker_unless_it_came_back_over_another() {
    let mut routes = with_master();
    let again = registration(identity("a", 0, "a:1"), 1, &["T", "U"]);
    routes.register(again, ConnectionId(2), seconds(1)).expect("registers");
    assert!(routes.connection_closed(ConnectionId(1)).is_empty());
    assert!(routes.route("T").is_some());
    assert_eq!(routes.connection_closed(ConnectionId(2)), [identity("a", 0, "a:1")]);
    assert!(routes.route("T").is_none());
}

#[test]
fn a_broker_that_restarts_with_another_permission_changes_its_routes_without_a_new_version() {
    let mut routes = with_master();
    let mut restarted = registration(identity("a", 0, "a:1"), 1, &["T", "U"]);
    restarted.topics.values_mut().for_each(|topic| topic.perm = perm::READ);
    routes.register(restarted, ConnectionId(2), seconds(1)).expect("registers");
    assert_eq!(perm_of(&routes, "T"), Some(perm::READ));
}

#[test]
fn a_slave_learns_its_master_and_keeps_one_row_when_it_is_promoted() {
    let mut routes = with_master();
    let slave = registration(identity("a", 1, "a:2"), 1, &["T", "OnlyOnSlave"]);
    let result = routes.register(slave, ConnectionId(2), seconds(0)).expect("registers");
    let expected = RegistrationResult { master_addr: Some("a:1".into()), ha_addr: Some("ha".into()), rival: None };
    assert_eq!(result, expected);
    assert!(routes.route("OnlyOnSlave").is_none(), "topics come from the master");
    routes.connection_closed(ConnectionId(1));
    assert!(routes.route("T").is_some(), "the slave still serves reads");
    let promoted = registration(identity("a", 0, "a:2"), 2, &["T", "U"]);
    routes.register(promoted, ConnectionId(2), seconds(1)).expect("registers");
    let addrs = &routes.broker("a").expect("known").broker_addrs;
    assert_eq!(addrs.iter().collect::<Vec<_>>(), [(&0, &"a:2".to_owned())]);
}

#[test]
fn an_older_state_does_not_take_over_a_live_address() {
    let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
    let with_state = |addr: &str, state_version| BrokerRegistration {
        version: DataVersion { state_version, ..DataVersion::default() },
        ..registration(identity("a", 0, addr), 0, &["T", "U"])
    };
    routes.register(with_state("a:1", 5), ConnectionId(1), seconds(0)).expect("registers");
    assert!(matches!(
        routes.register(with_state("a:2", 4), ConnectionId(2), seconds(0)),
        Err(RegistrationRejection::Outdated { .. })
    ));
    routes.register(with_state("a:3", 5), ConnectionId(3), seconds(0)).expect("an equal state takes over");
    assert_eq!(routes.broker("a").expect("known").broker_addrs[&0], "a:3");
}

#[test]
fn deleting_a_topic_may_be_limited_to_a_cluster() {
    let mut routes = with_master();
    let other = BrokerNodeIdentity { cluster: "D".into(), ..identity("b", 0, "b:1") };
    routes.register(registration(other, 1, &["T", "V"]), ConnectionId(2), seconds(0)).expect("registers");
    assert_eq!(routes.topics_of_cluster("D"), ["T", "V"]);
    routes.delete_topic("T", Some("D"));
    let route = routes.route("T").expect("still in C");
    assert_eq!(route.broker_datas.iter().map(|broker| &*broker.broker_name).collect::<Vec<_>>(), ["a"]);
    routes.delete_topic("T", None);
    assert!(routes.route("T").is_none());
    assert_eq!(routes.topics(), ["U", "V"]);
}

#[test]
fn unregistering_one_broker_leaves_the_others_of_its_topic() {
    let mut routes = with_master();
    routes
        .register(registration(identity("b", 0, "b:1"), 1, &["T", "V"]), ConnectionId(2), seconds(0))
        .expect("registers");
    routes.unregister(&identity("a", 0, "a:1"));
    let route = routes.route("T").expect("b serves it");
    assert_eq!((route.broker_datas.len(), &*route.queue_datas[0].broker_name), (1, "b"));
    assert_eq!(routes.topics(), ["T", "V"]);
    let moved = identity("b", 0, "elsewhere:1");
    routes.unregister(&moved);
    assert!(routes.route("T").is_some(), "an address that is not held removes nothing");
}

#[test]
fn two_brokers_that_take_turns_under_one_name_are_reported_and_one_that_moved_is_not() {
    let rival = |addr: &str, rival: &str| Some((addr.to_owned(), rival.to_owned()));
    // Each turn: the broker's address and id, its connection, and the expected rival.
    type RegistrationStep = (&'static str, u64, u64, Option<(String, String)>);
    let check = |name: &str, gone: Option<u64>, turns: &[RegistrationStep]| {
        let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
        for (nth, (addr, id, connection, expected)) in turns.iter().enumerate() {
            let broker = registration(identity("a", *id, addr), 1, &["T", "U"]);
            let result = routes.register(broker, ConnectionId(*connection), seconds(0)).expect("registers");
            let found = result.rival.map(|rival| (rival.addr, rival.rival));
            assert_eq!(found, *expected, "{name}, turn {nth}");
            if let Some(gone) = gone {
                routes.connection_closed(ConnectionId(gone));
            }
        }
    };
    let turns = [
        ("a:1", 0, 1, None),
        ("b:1", 0, 2, None),
        ("a:1", 0, 1, rival("a:1", "b:1")),
        ("b:1", 0, 2, rival("b:1", "a:1")),
    ];
    check("two brokers", None, &turns);
    check("a restart elsewhere", None, &[("a:1", 0, 1, None), ("b:1", 0, 2, None), ("b:1", 0, 2, None)]);
    let back = [("a:1", 0, 1, None), ("b:1", 0, 2, None), ("a:1", 0, 3, None), ("a:1", 0, 3, None)];
    check("a restart elsewhere and back", Some(1), &back);
    check("master and slave", None, &[("a:1", 0, 1, None), ("b:1", 1, 2, None), ("a:1", 0, 1, None)]);
    check("a slave that became the master", None, &[("a:1", 0, 1, None), ("b:1", 1, 2, None), ("b:1", 0, 2, None)]);
}

#[test]
fn broker_and_topic_limits_count_only_present_entries() {
    let mut routes = RouteTable::new(EXPIRY, 2, 4);
    let mut register = |name: &str, addr: &str, topics: &[&str]| {
        let outcome = routes.register(registration(identity(name, 0, addr), 1, topics), ConnectionId(1), seconds(0));
        let rows: usize = routes.topics.values().map(BTreeMap::len).sum();
        assert_eq!((routes.rows, routes.brokers.len()), (rows, routes.alive.len()), "{name} {addr}");
        outcome.map(drop)
    };
    let too_many_topics = |count| Err(RegistrationRejection::TooManyTopics { count, limit: 4 });
    let too_many_brokers = Err(RegistrationRejection::TooManyBrokers { limit: 2 });
    let long = "x".repeat(MAX_NAME_BYTES + 1);
    for (name, addr, topics, expected) in [
        ("a", "a:1", &["T", "U"][..], Ok(())),
        ("b", "b:1", &["T", "V", "W"], too_many_topics(5)),
        ("b", "b:1", &["T", "V"], Ok(())),
        ("c", "c:1", &["T", "U"], too_many_brokers.clone()),
        ("b", "b:1", &["X"], too_many_topics(5)),
        ("a", "a:1", &["T", "U"], Ok(())),
        ("c", "a:1", &["T", "U"], Ok(())),
        ("a", "d:1", &["T", "U"], too_many_brokers),
        (
            "b",
            &long,
            &["T"],
            Err(RegistrationRejection::NameTooLong { what: "broker's address", bytes: MAX_NAME_BYTES + 1 }),
        ),
    ] {
        assert_eq!(register(name, addr, topics), expected, "{name} {addr} {topics:?}");
    }
    assert!(routes.broker("a").is_none(), "its address has another name now");
    let queue = |broker: &str| queue_data(broker, &TopicConfig::new("X", 1, perm::READ_WRITE));
    assert_eq!(routes.add_topic("X", vec![queue("b")]), too_many_topics(5));
    routes.delete_topic("V", None);
    assert_eq!(routes.add_topic("X", vec![queue("b")]), Ok(()));
    routes.unregister(&identity("b", 0, "b:1"));
    assert_eq!(routes.rows, 2);
}

/// A replica of the group `a` registers with the epoch as its state version.
fn replica(id: u64, addr: &str, epoch: i64) -> BrokerRegistration {
    let version = DataVersion { state_version: epoch, ..DataVersion::default() };
    BrokerRegistration { version, ..registration(identity("a", id, addr), 0, &["T", "U"]) }
}

/// The master of epoch 1 is paused at `old:1` (connection 1). Its slave at `new:1` has become the master of epoch 2.
fn after_failover() -> RouteTable {
    let mut routes = RouteTable::new(EXPIRY, 1_000, 1_000_000);
    routes.register(replica(0, "old:1", 1), ConnectionId(1), seconds(0)).expect("the old master");
    routes.register(replica(2, "new:1", 1), ConnectionId(2), seconds(0)).expect("its slave");
    routes.register(replica(0, "new:1", 2), ConnectionId(2), seconds(100)).expect("the new master");
    routes
}

fn addresses(routes: &RouteTable) -> Vec<(u64, String)> {
    routes.route("T").expect("a route").broker_datas[0].broker_addrs.clone().into_iter().collect()
}

#[test]
fn nothing_that_an_old_master_does_late_removes_the_new_one() {
    type Event = (&'static str, fn(&mut RouteTable));
    let events: [Event; 4] = [
        ("registration", |routes| {
            let rejected = routes.register(replica(0, "old:1", 1), ConnectionId(1), seconds(101));
            assert!(matches!(rejected, Err(RegistrationRejection::Outdated { .. })));
        }),
        ("unregistration", |routes| routes.unregister(&identity("a", 0, "old:1"))),
        ("closed connection", |routes| assert_eq!(routes.connection_closed(ConnectionId(1)).len(), 1)),
        ("expiry", |routes| assert_eq!(routes.expire(seconds(121)).len(), 1)),
    ];
    for (name, event) in events {
        let mut routes = after_failover();
        event(&mut routes);
        assert_eq!(addresses(&routes), [(0, "new:1".into())], "{name}");
    }
}

#[test]
fn master_releases_id_0_when_it_registers_under_its_replica_id() {
    let mut routes = after_failover();
    routes.register(replica(1, "old:1", 2), ConnectionId(1), seconds(101)).expect("the old master follows");
    assert_eq!(addresses(&routes), [(0, "new:1".into()), (1, "old:1".into())]);
    routes.register(replica(2, "new:1", 2), ConnectionId(2), seconds(102)).expect("the new master steps down");
    assert_eq!(addresses(&routes), [(1, "old:1".into()), (2, "new:1".into())]);
}

#[test]
fn a_replica_that_unregisters_under_its_former_id_leaves_no_row_behind() {
    let mut routes = after_failover();
    routes.register(replica(1, "old:1", 2), ConnectionId(1), seconds(101)).expect("the old master follows");
    routes.unregister(&identity("a", 0, "old:1"));
    assert_eq!(addresses(&routes), [(0, "new:1".into())]);
}

#[test]
fn a_master_that_is_elected_again_has_no_rival() {
    let registered = after_failover().register(replica(0, "old:1", 3), ConnectionId(1), seconds(101));
    assert_eq!(registered, Ok(RegistrationResult::default()));
}

#[test]
fn a_new_master_brings_its_topics_although_it_has_registered_their_version_as_a_slave() {
    let mut routes = after_failover();
    let read_only = |id| BrokerRegistration {
        topics: ["T", "U"].map(|topic| (topic.to_owned(), TopicConfig::new(topic, 4, perm::READ))).into(),
        ..replica(id, "old:1", 3)
    };
    routes.register(read_only(1), ConnectionId(1), seconds(101)).expect("as a slave");
    routes.register(read_only(0), ConnectionId(1), seconds(102)).expect("as the master");
    assert_eq!(perm_of(&routes, "T"), Some(perm::READ));
}
