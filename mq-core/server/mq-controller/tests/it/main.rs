//! Tests the controller's rules. `mq-namesrv` has the tests of whole name servers with a controller.

mod script;

use mq_controller::ControllerState;
use mq_controller::state::{MAX_GROUPS, MAX_NAME_BYTES, MAX_REPLICAS};
use mq_protocol::group::{GroupCommand, GroupProposal, ReplicaAddresses, ReplicaRegistration};
use mq_protocol::ids::{DirectoryToken, Epoch};

#[test]
fn commands_change_a_group_as_the_table_says() {
    script::play(include_str!("../../src/state_cases.txt"));
}

#[test]
fn heartbeats_lead_to_the_commands_that_the_table_says() {
    script::play(include_str!("../../src/failover_cases.txt"));
}

#[test]
#[should_panic(expected = "the outcome is: nothing")]
fn a_wrong_case_is_noticed() {
    script::play("A living master is replaced\ngiven 2\nwait 2000 1 2 => elect 2 gone 1");
}

/// Returns the reason of a rejection, or nothing.
fn register(
    state: &mut ControllerState,
    group: &str,
    token: usize,
    address: usize,
    bootstrap: Option<Epoch>,
) -> String {
    let addresses = ReplicaAddresses { clients: address.to_string(), slaves: String::new() };
    let token = DirectoryToken(token as u64);
    let replaces = state.group(group).and_then(|group| group.predecessor(token, &addresses.clients));
    let register = ReplicaRegistration { token, addresses, bootstrap, replaces, ..ReplicaRegistration::default() };
    state
        .apply(&GroupProposal { group: group.into(), command: GroupCommand::Register(register) })
        .rejection
        .unwrap_or_default()
}

#[test]
fn groups_replicas_names_and_epochs_are_limited() {
    let state = &mut ControllerState::default();
    let first = Some(Epoch(0));
    assert!(register(state, &"x".repeat(MAX_NAME_BYTES + 1), 0, 0, first).contains("use a shorter one"));
    assert!(register(state, "late", 0, 0, Some(Epoch(u64::MAX))).contains("the limit is"));
    for group in 0..MAX_GROUPS {
        assert_eq!(register(state, &group.to_string(), 0, 0, first), "");
    }
    assert!(register(state, "one more", 0, 0, first).contains("groups, which is the limit"));
    for token in 1..MAX_REPLICAS {
        assert_eq!(register(state, "0", token, token, None), "");
    }
    assert!(register(state, "0", 100, 100, None).contains("replicas, which is the limit"));
    assert_eq!(register(state, "0", 100, 1, None), "", "a full group still replaces a lost disk");
}

#[test]
fn a_replica_with_an_unknown_broker_name_is_told_the_names_of_the_groups() {
    let state = &mut ControllerState::default();
    let rejection = |state: &mut ControllerState| register(state, "typo", 1, 1, None);
    assert!(rejection(state).contains("(its groups: none)"));
    for (groups, listed) in
        [("ba", "(its groups: a, b)"), ("cdefghi", "(its groups: a, b, c, d, e, f, g, h, and more)")]
    {
        for group in groups.chars() {
            assert_eq!(register(state, &group.to_string(), 0, 0, Some(Epoch(0))), "");
        }
        assert!(rejection(state).contains(listed), "{}", rejection(state));
    }
}
