//! Tests signatures, the user table, the access decision and the rate limits through the public interface.

mod authentication;
mod decision;
mod import;
mod limits;
mod table;

use std::net::IpAddr;

use mq_auth::{AuthenticationRequest, UserTable, UserType};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};
use mq_protocol::ids::UnixMillis;

/// 2026-12-27T12:00:00Z.
const NOW: UnixMillis = UnixMillis(1_798_372_800_000);
const SECRET: &str = "alice-secret";

/// A table with the Normal user alice and the Super user root.
fn users() -> UserTable {
    let mut table = UserTable::default();
    table.add_user("alice", SECRET, UserType::Normal).expect("valid");
    table.add_user("root", "root-secret", UserType::Super).expect("valid");
    table
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Alice's access list with one entry, written as `TYPE DECISION ACTIONS RESOURCE [RANGE]`.
fn acl(entry: &str) -> AclInfo {
    let words: Vec<&str> = entry.split(' ').collect();
    let entry = PolicyEntryInfo {
        resource: words[3].into(),
        actions: words[2].split(',').map(str::to_owned).collect(),
        source_ips: words[4..].iter().copied().map(str::to_owned).collect(),
        decision: words[1].into(),
    };
    AclInfo {
        subject: "User:alice".into(),
        policies: vec![PolicyInfo { policy_type: Some(words[0].into()), entries: vec![entry] }],
    }
}

fn accepts(table: &UserTable, name: &str, password: &str, now: UnixMillis) -> bool {
    AuthenticationRequest::password(name, password).and_then(|request| table.authenticate(&request, || now)).is_ok()
}
