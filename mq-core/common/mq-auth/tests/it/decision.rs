use mq_auth::{Action, Resource};

use crate::{acl, address, users};

fn is_allowed(entries: &[&str], from: &str, topic: &str, actions: &[Action]) -> bool {
    let mut table = users();
    for entry in entries {
        table.put_acl(&acl(entry)).expect("valid");
    }
    table.get("alice").expect("exists").authorize(address(from), Resource::topic(topic), actions).is_allowed()
}

#[test]
fn entries_match_by_resource_action_and_address() {
    for (entry, from, topic, expected) in [
        ("Custom Allow Pub Topic:orders", "10.0.0.1", "orders", true),
        ("Custom Allow Pub Topic:orders", "10.0.0.1", "orders2", false),
        ("Custom Allow Sub Topic:orders", "10.0.0.1", "orders", false),
        ("Custom Allow All Group:*", "10.0.0.1", "orders", false),
        ("Custom Allow Pub Group:g", "10.0.0.1", "%RETRY%g", true),
        ("Custom Allow Pub Group:g", "10.0.0.1", "%RETRY%g+orders", true),
        ("Custom Allow Pub Group:g", "10.0.0.1", "%RETRY%g_other", false),
        ("Custom Allow Pub Group:g", "10.0.0.1", "%DLQ%g", false),
        ("Custom Allow Pub Topic:*", "10.0.0.1", "%RETRY%g", false),
        ("Custom Allow Pub * 10.0.0.0/8", "::ffff:10.0.0.1", "orders", true),
        ("Custom Allow Pub * ::ffff:10.0.0.1", "10.0.0.1", "orders", true),
        ("Custom Allow Pub * 10.0.0.0/8", "11.0.0.1", "orders", false),
    ] {
        assert_eq!(is_allowed(&[entry], from, topic, &[Action::Pub]), expected, "{entry} {from} {topic}");
    }
}

/// The model lists the patterns that match the topic `abc`, in the order in which they decide.
#[test]
fn decision_agrees_with_a_naive_model() {
    let matching = ["Topic:abc", "Topic:abc*", "Topic:a*", "Topic:*", "*"];
    let others = ["Topic:ab", "Topic:abcd*", "Group:abc"];
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut entries = Vec::new();
        let mut expected = None;
        for policy_type in ["Custom", "Default"] {
            for resource in matching.iter().chain(&others) {
                if random.bool() {
                    continue;
                }
                let decision = ["Allow", "Deny"][random.usize(..2)];
                let (actions, has_action) = [("All", true), ("Pub,Get", true), ("Pub", false)][random.usize(..3)];
                let (range, has_address) = [("", true), (" 10.0.0.0/8", true), (" 10.0.0.2", false)][random.usize(..3)];
                entries.push(format!("{policy_type} {decision} {actions} {resource}{range}"));
                if has_action && has_address && matching.contains(resource) {
                    expected = expected.or(Some(decision));
                }
            }
        }
        random.shuffle(&mut entries);
        let entries: Vec<&str> = entries.iter().map(String::as_str).collect();
        let allowed = is_allowed(&entries, "10.0.0.1", "abc", &[Action::Sub, Action::Get]);
        assert_eq!(allowed, expected == Some("Allow"), "seed {seed}: {entries:#?}");
    }
}
