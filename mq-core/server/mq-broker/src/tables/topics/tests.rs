//! Creation, update, deletion and persistence of topics on a real directory.

use super::*;

const NOW: UnixMillis = UnixMillis(1_000);

fn config(directory: &tempfile::TempDir) -> BrokerConfig {
    BrokerConfig {
        store_root: directory.path().into(),
        cluster_name: "C".into(),
        broker_name: "b".into(),
        ..BrokerConfig::default()
    }
}

fn open(config: &BrokerConfig) -> TopicTable {
    TopicTable::open(config, NOW).expect("opens")
}

fn request(topic: &str) -> CreateTopicRequest<'_> {
    CreateTopicRequest {
        topic,
        read_queues: 4,
        write_queues: 4,
        perm: 6,
        filter_type: None,
        sys_flag: 0,
        order: false,
        attributes: "",
    }
}

#[test]
fn send_creates_its_topic_from_the_seed_topic() {
    for (auto_create, seed, requested, queues) in [
        (true, "TBW102", 4, Some(4)),
        (true, "TBW102", 100, Some(8)),
        (true, "TBW102", 0, Some(1)),
        (true, "C", 4, Some(4)),
        (true, "SELF_TEST_TOPIC", 4, None),
        (true, "missing", 4, None),
        (false, "TBW102", 4, None),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let topics = open(&BrokerConfig {
            live: LiveConfig { auto_create_topic: auto_create, ..LiveConfig::default() },
            ..config(&directory)
        });
        let made = topics.for_send("orders", seed, requested, NOW);
        match queues {
            Some(queues) => {
                let made = made.expect("created");
                assert_eq!((made.read_queue_nums, made.write_queue_nums, made.perm), (queues, queues, 6));
            }
            None => {
                let error = made.expect_err("rejected").to_string();
                assert_eq!(error, "topic orders does not exist, and sends may not create it here");
            }
        }
    }
}

#[test]
fn topics_survive_a_restart_and_every_change_moves_the_version() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = config(&directory);
    let topics = open(&config);
    let mut changes = topics.changes();
    assert!(!directory.path().join("config/topics.json").exists(), "defaults need no file");
    topics.for_send("orders", "TBW102", 4, NOW).expect("created");
    topics.retry("g", 1, NOW).expect("created");
    topics.dead_letter("g", NOW).expect("created");
    topics.put(&[CreateTopicRequest { attributes: "+message.type=FIFO", ..request("orders") }], NOW).expect("updated");
    topics
        .put(&[CreateTopicRequest { attributes: "+message.type=FIFO", ..request("orders") }], NOW)
        .expect("the same again");
    assert!(changes.has_changed().expect("open"));
    assert_eq!(*changes.borrow_and_update(), 4);
    assert_eq!(topics.snapshot().data_version, DataVersion { counter: 4, state_version: 0, timestamp: 1_000 });

    let again = open(&config);
    assert_eq!(again.snapshot(), topics.snapshot());
    assert_eq!(again.get("orders").expect("kept").attributes["message.type"], "FIFO");
    let delete = |topic| again.delete(&[topic], NOW, || Ok::<_, TopicError>(()));
    delete("orders").expect("deleted");
    delete("orders").expect("already gone");
    assert!(open(&config).get("orders").is_none());
}

#[test]
fn journaled_changes_of_a_large_table_survive_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = config(&directory);
    let topics = open(&config);
    let names: Vec<String> = (0..500).map(|n| format!("t{n}")).collect();
    let requests: Vec<_> =
        names.iter().map(|name| CreateTopicRequest { attributes: "+reserve.time=1", ..request(name) }).collect();
    topics.put(&requests, NOW).expect("created");
    let json = || std::fs::read(directory.path().join("config/topics.json")).expect("a file");
    let before = json();
    topics.put(&[request("new")], NOW).expect("created");
    topics.put(&[CreateTopicRequest { perm: 4, attributes: "-reserve.time", ..request("t1") }], NOW).expect("updated");
    topics.delete(&["t2"], NOW, || Ok::<_, TopicError>(())).expect("deleted");
    assert!(json() == before, "the whole table was written");
    assert_eq!(open(&config).snapshot(), topics.snapshot());
}

#[test]
fn incremental_registration_has_the_topics_whose_routes_changed() {
    let directory = tempfile::tempdir().expect("a directory");
    let config = config(&directory);
    let topics = open(&config);
    let known = topics.version();
    let increment = || topics.version().registration(Some(&known)).topic_config_table;
    assert!(increment().is_empty());
    topics.put(&[request("new")], NOW).expect("created");
    assert_eq!(increment().into_keys().collect::<Vec<_>>(), ["new"]);
    topics
        .apply_settings(&config, &LiveConfig { permission: perm::READ, ..LiveConfig::default() }, NOW)
        .expect("saved");
    assert_eq!(increment().len(), topics.snapshot().topic_config_table.len());
}

#[test]
fn invalid_topic_request_is_rejected_with_its_reason() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&config(&directory));
    for (request, error) in [
        (request(""), "the topic name is empty"),
        (request("a b"), "the topic name \"a b\" may only have letters, digits and % | _ -"),
        (request("TBW102"), "the topic TBW102 belongs to the system"),
        (request("rmq_sys_mine"), "the topic rmq_sys_mine belongs to the system"),
        (CreateTopicRequest { read_queues: 0, ..request("t") }, "topic t: readQueueNums=0 is not within 1 to 16384"),
        (
            CreateTopicRequest { write_queues: 99_999, ..request("t") },
            "topic t: writeQueueNums=99999 is not within 1 to 16384",
        ),
        (CreateTopicRequest { perm: -1, ..request("t") }, "topic t: -1 is not a permission"),
        (CreateTopicRequest { perm: 16, ..request("t") }, "topic t: 16 is not a permission"),
    ] {
        assert_eq!(topics.put(&[request], NOW).expect_err(error).to_string(), error);
    }
    for bad in ["message.type=FIFO", "+message.type", "+colour=red", "-colour"] {
        let outcome = topics.put(&[CreateTopicRequest { attributes: bad, ..request("t") }], NOW);
        assert!(matches!(outcome, Err(TopicError::Attribute { .. })), "{bad}");
    }
    for (attributes, allowed) in [
        ("+message.type=Delay", "\"Delay\" on this broker, only NORMAL, FIFO, DELAY, "),
        ("+lite.topic.expiration=43201", "only minutes from -1 (never) to 43200"),
        ("+message.type=", "only NORMAL, "),
        ("+message.type=A B", "only NORMAL, "),
        ("+queue.type=BatchCQ", "only SimpleCQ"),
        ("+queue.type=simplecq", "only SimpleCQ"),
        ("+cleanup.policy=COMPACTION", "only DELETE"),
        ("+reserve.time=long", "only a number from -1 on"),
        ("+reserve.time=-2", "only a number from -1 on"),
        ("+reserve.time=9223372036854775808", "only a number from -1 on"),
    ] {
        let rejection = topics.put(&[CreateTopicRequest { attributes, ..request("t") }], NOW).expect_err("rejected");
        assert!(rejection.to_string().contains(allowed), "{rejection}");
    }
    assert!(topics.get("t").is_none());
    for bad in ["TBW102", "", "../orders"] {
        let outcome =
            topics.delete(&[bad], NOW, || -> Result<(), TopicError> { panic!("nothing goes along with {bad:?}") });
        assert!(outcome.is_err(), "{bad}");
    }
}

#[test]
fn attributes_are_set_and_removed_one_by_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&config(&directory));
    for (attributes, expected) in [
        ("+message.type=FIFO,+cleanup.policy=DELETE", &[("cleanup.policy", "DELETE"), ("message.type", "FIFO")][..]),
        ("", &[("cleanup.policy", "DELETE"), ("message.type", "FIFO")]),
        ("-cleanup.policy,+message.type=NORMAL", &[("message.type", "NORMAL")]),
    ] {
        topics.put(&[CreateTopicRequest { attributes, ..request("t") }], NOW).expect("updated");
        let held = topics.get("t").expect("there");
        assert_eq!(held.attributes.iter().map(|(key, value)| (&**key, &**value)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn system_topics_are_registered_read_only_on_a_read_only_broker() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&BrokerConfig {
        live: LiveConfig { permission: perm::READ, ..LiveConfig::default() },
        ..config(&directory)
    });
    for (name, queues, perm) in [
        ("TBW102", 8, 7),
        ("C", 16, 7),
        ("b", 1, 7),
        ("SCHEDULE_TOPIC_XXXX", 18, 6),
        ("RMQ_SYS_TRANS_HALF_TOPIC", 1, 6),
        ("TRANS_CHECK_MAX_TIME_TOPIC", 1, 6),
        ("rmq_sys_REVIVE_LOG_C", 8, 6),
        ("rmq_sys_SYNC_BROKER_MEMBER_b", 1, 1),
    ] {
        let topic = topics.get(name).expect(name);
        assert_eq!((topic.write_queue_nums, topic.perm), (queues, perm), "{name}");
        assert_eq!(topics.version().registration(None).topic_config_table[name].perm, perm & !2, "{name}");
    }
}

#[test]
fn topic_is_not_created_when_its_write_fails() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&config(&directory));
    std::fs::write(directory.path().join("config"), "a file where the directory should be").expect("written");
    let outcome = topics.for_send("orders", "TBW102", 4, NOW);
    assert!(matches!(outcome, Err(TopicError::Save(_))));
    assert!(topics.get("orders").is_none());
    assert_eq!(topics.snapshot().data_version.counter, 0);
}

#[test]
fn topic_is_rejected_when_the_table_would_exceed_a_frame() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&config(&directory));
    let half = "x".repeat(MAX_TABLE_BYTES / 2);
    let large = |topic| CreateTopicRequest { filter_type: Some(&half), ..request(topic) };
    topics.put(&[large("first")], NOW).expect("fits");
    let error = topics.put(&[large("second")], NOW).expect_err("too much");
    assert!(matches!(error, TopicError::TableTooLarge { .. }), "{error}");
    assert!(topics.get("second").is_none());
    assert!(body::to_json(&topics.version().registration(None)).len() < MAX_FRAME_BYTES);
    topics.delete(&["first"], NOW, || Ok::<_, TopicError>(())).expect("deleted");
    topics.put(&[large("second")], NOW).expect("fits now");
}

#[test]
fn copy_takes_the_topics_of_the_master_except_system_topics() {
    let directory = tempfile::tempdir().expect("a directory");
    let topics = open(&config(&directory));
    topics.put(&[request("changed"), request("deleted")], NOW).expect("created");
    let entries = ["changed", "new"].map(|name| (name.to_owned(), TopicConfig::new(name, 2, perm::READ_WRITE)));
    let master = TopicConfigTable { topic_config_table: entries.into(), ..TopicConfigTable::default() };
    assert!(topics.copy(master.clone(), NOW).expect("copied").contains(&Arc::from("deleted")));
    let queues = ["changed", "new", "deleted"].map(|name| topics.get(name).map(|topic| topic.read_queue_nums));
    assert_eq!(queues, [Some(2), Some(2), None]);
    assert!(topics.get(topic::AUTO_CREATE).is_some());
    let copied = topics.snapshot();
    assert!(topics.copy(master, NOW).expect("copied").is_empty());
    assert_eq!(topics.snapshot(), copied, "an equal table is no change");
}

#[test]
fn names_conflict_only_if_they_differ_in_nothing_but_case() {
    for (names, conflicts) in [(["PAID", "SENT"], false), (["PAID", "PAID"], false), (["PAID", "Paid"], true)] {
        assert_eq!(super::reject_case_conflicts(names.into_iter()).is_err(), conflicts, "{names:?}");
    }
}
