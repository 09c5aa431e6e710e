use mq_auth::{AuthenticationError, AuthenticationRequest, Credentials, Secret, UserTable};
use mq_protocol::body::UserInfo;
use mq_protocol::command::Command;

use crate::{NOW, SECRET, accepts, users};

fn signed(name: &str, secret: &str) -> Command {
    let mut command = Command::request(310).with_body(&b"body"[..]);
    command.ext.push("b", "话题");
    command.ext.push("a", "group");
    command.ext.push("c", "");
    Credentials::new(name, secret).sign(&mut command);
    command
}

fn verify(table: &UserTable, command: &Command) -> Result<(), AuthenticationError> {
    table.authenticate(&AuthenticationRequest::remoting(command)?, || NOW).map(|_| ())
}

/// The expected values come from Python's `hmac`. HMAC hashes a secret of more than 64 bytes first.
#[test]
fn signatures_match_an_independent_implementation() {
    for (secret, expected) in [
        (SECRET.to_owned(), "Bm/pqk+tD76BRfnEAzpx0kO9zRU="),
        ("k".repeat(64), "cNhs1O8BxwO0tuYT0yFBnqDjmlU="),
        ("k".repeat(65), "nQc7CdwG2aJOQ64lz2FhHBmDi+k="),
    ] {
        assert_eq!(signed("alice", &secret).ext.get("Signature").map(|text| &**text), Some(expected));
    }
    assert!(
        Credentials::new("alice", SECRET)
            .grpc_authorization("20261227T120000Z")
            .ends_with("Signature=AE016B2FB07707F5C72FF157DFEE44A592140958")
    );
}

#[test]
fn stored_key_keeps_its_format() {
    let json = r#"{"users":{"alice":{"userType":"Normal","userStatus":"enable",
        "key":"ba946e350f50473668e97714384ca8fd27fd693aef331f58a6ab0bc44168c4f40cbafe980d0262ec","entries":[]}}}"#;
    let table = UserTable::from_json(json.as_bytes()).unwrap();
    assert_eq!(table.get("alice"), users().get("alice"));
    assert_eq!(verify(&table, &signed("alice", SECRET)), Ok(()));
}

#[test]
fn change_after_signing_is_rejected_unless_real_clients_make_it() {
    type Change = fn(&mut Command);
    let cases: [(Change, Result<(), &str>); 11] = [
        (|command| command.opaque = 7, Ok(())),
        (|command| Credentials::new("alice", SECRET).sign(command), Ok(())),
        (|command| command.ext.push("__ZONE_NAME", "east"), Ok(())),
        (|command| command.ext.push("a", "group"), Ok(())),
        (|command| command.body = "bodY".into(), Err("wrong_signature")),
        (|command| command.ext.push("d", "1"), Err("wrong_signature")),
        (|command| command.ext.push("Signature", "x"), Err("malformed")),
        (|command| command.ext.push("AccessKey", "root"), Err("malformed")),
        (|command| command.ext.push("a", ""), Err("malformed")),
        (|command| command.ext.remove("Signature"), Err("malformed")),
        (|command| command.ext.remove("AccessKey"), Err("unsigned")),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let mut command = signed("alice", SECRET);
        change(&mut command);
        assert_eq!(verify(&users(), &command).map_err(AuthenticationError::cause), expected, "case {index}");
    }
}

#[test]
fn only_old_clients_may_leave_the_unique_key_flag_unsigned() {
    for (version, is_accepted) in [(399, true), (400, false)] {
        let mut command = Command { version, ..signed("alice", SECRET) };
        command.ext.push("_UNIQUE_KEY_QUERY", "true");
        assert_eq!(verify(&users(), &command).is_ok(), is_accepted);
    }
}

#[test]
fn failures_differ_only_in_their_logged_cause() {
    let mut table = users();
    table
        .update_user(&UserInfo { username: "alice".into(), user_status: Some("DISABLE".into()), ..UserInfo::default() })
        .unwrap();
    let errors = [("nobody", ""), ("alice", SECRET), ("root", "")]
        .map(|(name, secret)| verify(&table, &signed(name, secret)).unwrap_err());
    assert_eq!(errors.map(AuthenticationError::cause), ["unknown_user", "disabled_user", "wrong_signature"]);
    assert!(errors.iter().all(|error| error.to_string() == errors[0].to_string()));
}

#[test]
fn grpc_time_may_be_that_of_any_time_zone() {
    let table = users();
    for (time, expected) in [
        ("20261227T120000Z", Ok(())),
        ("2026-12-27T20:00:00.123456789+08:00", Ok(())),
        ("20261226T235500Z", Ok(())),
        ("20261228T020500Z", Ok(())),
        ("20261226T235459Z", Err("expired")),
        ("20261228T020501Z", Err("expired")),
        ("noon", Err("malformed")),
    ] {
        let header = Credentials::new("alice", SECRET).grpc_authorization(time);
        let request = AuthenticationRequest::grpc(Some(&header), Some(time)).unwrap();
        assert_eq!(
            table.authenticate(&request, || NOW).map(|_| ()).map_err(AuthenticationError::cause),
            expected,
            "{time}"
        );
    }
}

#[test]
fn grpc_header_is_read_as_the_official_clients_write_it() {
    let table = users();
    let signature = "AE016B2FB07707F5C72FF157DFEE44A592140958".to_lowercase();
    for (items, expected) in [
        ("Credential=alice//Rocketmq", Ok(())),
        ("Credential=", Err("unsigned")),
        ("Credential=root", Err("wrong_signature")),
        ("Credential=alice, Credential=root", Err("malformed")),
    ] {
        let header = format!("MQv2-HMAC-SHA1 {items},Signature={signature}");
        let request = AuthenticationRequest::grpc(Some(&header), Some("20261227T120000Z"));
        let outcome = request.and_then(|request| table.authenticate(&request, || NOW));
        assert_eq!(outcome.map(|_| ()).map_err(AuthenticationError::cause), expected, "{items}");
    }
}

#[test]
fn only_the_right_password_is_accepted() {
    assert_eq!(
        [SECRET, "root-secret", ""].map(|password| accepts(&users(), "alice", password, NOW)),
        [true, false, false]
    );
}

#[test]
fn debug_output_has_no_secret() {
    let text = format!("{:?} {:?} {:?}", Secret::from(SECRET), Credentials::new("alice", SECRET), users());
    assert!(!text.contains(SECRET) && !text.contains("ba946e35"), "{text}");
}
