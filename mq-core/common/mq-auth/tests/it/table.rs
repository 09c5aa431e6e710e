use mq_auth::{UserError, UserTable, UserType};
use mq_protocol::body::{Password, UserChange, UserInfo};
use mq_protocol::ids::UnixMillis;

use crate::{NOW, SECRET, accepts, acl, users};

#[test]
fn json_round_trips_without_the_password() {
    let mut table = users();
    table.put_acl(&acl("Default Deny Pub,Sub Topic:a* 10.0.0.0/8 ::1")).unwrap();
    assert_ne!(table.version(), users().version());
    let json = String::from_utf8(table.to_json()).unwrap();
    assert!(!json.contains(SECRET) && !json.contains("null"));
    assert_eq!(UserTable::from_json(json.as_bytes()), Ok(table));
}

#[test]
fn damaged_json_is_never_an_empty_table() {
    let json = String::from_utf8(users().to_json()).unwrap();
    let misspelled = json.replace("quotas", "quota");
    for text in ["", "{}", "null", &json[..json.len() - 1], misspelled.as_str()] {
        assert!(UserTable::from_json(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn invalid_change_leaves_the_table_as_it_was() {
    let mut table = users();
    for entry in [
        "Other Allow Pub *",
        "Custom Maybe Pub *",
        "Custom Allow Any *",
        "Custom Deny Pub Topic:a*b",
        "Custom Deny Pub * 10.*",
    ] {
        assert!(matches!(table.put_acl(&acl(entry)), Err(UserError::Invalid(_))), "{entry}");
    }
    for name in ["", "a/b", "a b", "alice", "n".repeat(129).as_str()] {
        assert!(table.add_user(name, "secret", UserType::Normal).is_err(), "{name}");
    }
    assert_eq!(table, users());
}

#[test]
fn repeated_change_succeeds_and_changes_nothing() {
    let mut table = users();
    table.add_user("alice", SECRET, UserType::Normal).unwrap();
    table.delete_acl("User:alice", None, None).unwrap();
    assert_eq!(table.add_user("alice", SECRET, UserType::Super), Err(UserError::UserExists("alice".into())));
    assert_eq!(table, users());
}

#[test]
fn last_super_user_stays() {
    let mut table = users();
    let demotion = UserInfo { username: "root".into(), user_type: Some("normal".into()), ..UserInfo::default() };
    assert_eq!(table.update_user(&demotion), Err(UserError::LastSuperUser));
    assert_eq!(table.delete_user("root"), Err(UserError::LastSuperUser));
    table.add_user("second", "secret", UserType::Super).unwrap();
    assert_eq!(table.delete_user("root"), Ok(()));
}

#[test]
fn entries_are_identified_by_policy_type_and_resource() {
    let mut table = users();
    for entry in ["Custom Allow Pub Topic:a", "Default Allow Get Topic:a", "Custom Deny Sub Topic:a"] {
        table.put_acl(&acl(entry)).unwrap();
    }
    table.delete_acl("User:alice", Some("Default"), Some("Topic:a")).unwrap();
    assert_eq!(table.get_acl("User:alice"), Ok(Some(acl("Custom Deny Sub Topic:a"))));
}

#[test]
fn old_password_works_until_the_grace_period_ends() {
    let mut table = users();
    let change = UserChange {
        username: "alice".into(),
        password: Some(Password("new".into())),
        grace_period_ms: 10,
        ..UserChange::default()
    };
    // A client may repeat its request.
    for _ in 0..2 {
        table.change_user(&change, NOW).unwrap();
    }
    let accepted = |after_ms: i64| {
        [SECRET, "new"].map(|password| accepts(&table, "alice", password, UnixMillis(NOW.0 + after_ms)))
    };
    assert_eq!([accepted(9), accepted(10)], [[true, true], [false, true]]);
}
