//! Topics, groups and settings. In `ledger` and `billing`, the values differ from their defaults.

use std::collections::BTreeMap;

use mq_admin::{SubscriptionGroupConfig, TopicSettings};
use mq_protocol::body::{RequestMode, RequestModeSetting, RetryPolicy, perm};
use mq_protocol::throttle::{GroupThrottle, Pause};
use serde_json::json;

use crate::upgrade::clients::{Clients, retry};

const TOPICS: [&str; 8] = ["orders", "invoices", "payments", "parcels", "reminders", "letters", "jobs", "steps"];
const GROUPS: [&str; 5] = ["readers", "auditors", "packers", "workers", "machines"];
const LEDGER: TopicSettings =
    TopicSettings { read_queues: 3, write_queues: 2, perm: perm::READ, order: true, attributes: None };
const CHANGED_SETTING: &str = "defaultTopicQueueNums";

pub(super) fn write(clients: &Clients) {
    let admin = &clients.admin;
    for topic in TOPICS {
        create_topic(clients, topic, &TopicSettings::with_queues(1));
    }
    let attributes = Some("+message.type=DELAY,+reserve.time=48".to_owned());
    create_topic(clients, "ledger", &TopicSettings { attributes, ..LEDGER });

    for group in GROUPS {
        create_group(clients, group);
    }
    let billing = billing();
    retry("a group is created", || admin.put_group(&billing));
    retry("a rate is set", || admin.set_group_rate("billing", 25));
    retry("a group is paused", || admin.pause_group("billing", None));
    set_pop_mode(clients, "workers");

    let master = clients.master();
    let changes = [(CHANGED_SETTING.to_owned(), "5".to_owned())];
    retry("a setting is changed", || admin.change_settings(&master, &changes));
    retry("the name servers store a value", || admin.put_kv("shop", "region", "north"));
}

pub(super) fn check(clients: &Clients) {
    let admin = &clients.admin;
    for (_, ledger) in retry("a topic is read", || admin.topic_configs("ledger")) {
        assert_eq!(TopicSettings::from_config(&ledger), LEDGER);
        assert_eq!(TopicSettings::retention_hours(&ledger), Some(48));
        assert_eq!(ledger.attributes["message.type"], "DELAY");
    }
    for (_, group) in retry("a group is read", || admin.group("billing")) {
        let throttle = GroupThrottle { rate: Some(25), pause: Some(Pause::Indefinite) };
        assert_eq!(GroupThrottle::from_group(&group, mq_client::now()), throttle);
        let policy = RetryPolicy::Exponential { initial_ms: 700, max_ms: 9000, multiplier: 3 };
        assert_eq!(RetryPolicy::from_json(&group.group_retry_policy), Some(policy));
        assert_eq!(SubscriptionGroupConfig { attributes: BTreeMap::new(), ..group }, billing());
    }
    let master = clients.master();
    assert_eq!(retry("the settings are read", || admin.settings(&master))[CHANGED_SETTING], "5");

    // These changes go through the catalog if there is one, and make each broker save its tables again.
    create_topic(clients, "returns", &TopicSettings::with_queues(1));
    create_group(clients, "refunds");
    set_pop_mode(clients, "refunds");
}

pub(super) fn check_name_server(clients: &Clients) {
    let values = retry("the name server's values are read", || clients.admin.kv("shop"));
    assert_eq!(values, BTreeMap::from([("region".to_owned(), "north".to_owned())]));
}

pub(super) fn create_topic(clients: &Clients, topic: &str, settings: &TopicSettings) {
    retry("a topic is created", || clients.admin.create_topic(topic, settings.clone()));
}

fn create_group(clients: &Clients, group: &str) {
    let settings = SubscriptionGroupConfig { group_name: group.to_owned(), ..SubscriptionGroupConfig::default() };
    retry("a group is created", || clients.admin.put_group(&settings));
}

fn set_pop_mode(clients: &Clients, group: &str) {
    let mode = RequestModeSetting {
        consumer_group: group.to_owned(),
        mode: RequestMode::Pop,
        pop_share_queue_num: 2,
        topic: "jobs".to_owned(),
    };
    retry("a request mode is set", || clients.admin.set_request_mode(&mode));
}

fn billing() -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        attributes: BTreeMap::new(),
        broker_id: 2,
        consume_broadcast_enable: false,
        consume_enable: false,
        consume_from_min_enable: false,
        consume_message_orderly: true,
        consume_timeout_minute: 7,
        group_name: "billing".to_owned(),
        group_retry_policy: json!({
            "type": "EXPONENTIAL",
            "exponentialRetryPolicy": {"initial": 700, "max": 9000, "multiplier": 3},
        }),
        group_sys_flag: 1,
        notify_consumer_ids_changed_enable: false,
        retry_max_times: 5,
        retry_queue_nums: 2,
        which_broker_when_consume_slowly: 3,
    }
}
