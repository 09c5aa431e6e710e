//! The role that a replica takes from the states and epochs that it receives.

use mq_protocol::group::{GroupState, Replica};
use mq_protocol::ids::{DirectoryToken, Epoch, GroupVersion, Incarnation, ReplicaId};
use mq_replica::group::{Membership, Role};

const TOKEN: DirectoryToken = DirectoryToken(7);

/// Reads a state such as `e2 v5 m1 s3`: epoch 2, version 5, replica 1 is the master, and its incarnation is 3. Without
/// `m` there is no master. Without `s` the incarnation is 1. With `s0` the controller has forgotten replica 1.
fn state(words: &str) -> GroupState {
    let number = |letter| words.split(' ').find_map(|word| word.strip_prefix(letter)?.parse().ok());
    let own = Replica { token: TOKEN, incarnation: Incarnation(number('s').unwrap_or(1)), ..Replica::default() };
    GroupState {
        epoch: Epoch(number('e').unwrap()),
        version: GroupVersion(number('v').unwrap()),
        master: number('m').map(ReplicaId),
        replicas: (own.incarnation > Incarnation(0)).then_some((ReplicaId(1), own)).into_iter().collect(),
        ..GroupState::default()
    }
}

/// Plays steps to replica 1, whose directory knows epoch 1, and returns what the replica has to do.
fn play(steps: &str) -> String {
    let mut membership = Membership::new(TOKEN, Epoch(1));
    for step in steps.split(", ") {
        match step.split_once(' ').unwrap_or((step, "")) {
            ("registered", words) => membership.registered(state(words)),
            ("state", words) => membership.on_state(state(words)),
            ("sees", epoch) => membership.observe_epoch(epoch.parse().unwrap()),
            ("resigns", _) => membership.resign(),
            _ => panic!("no step: {step}"),
        }
    }
    match membership.role() {
        Role::Lead { epoch } => format!("lead {epoch}"),
        Role::Follow { epoch, master } => format!("follow {master} in {epoch}"),
        Role::Wait if membership.registration().is_none() => "register".into(),
        Role::Wait if membership.is_stale_master() => "resign".into(),
        Role::Wait => "wait".into(),
    }
}

#[test]
fn a_replica_leads_only_an_epoch_that_began_after_its_registration_and_is_not_over() {
    for (claim, steps, expected) in [
        ("a state does not replace a registration", "state e2 v2 m1", "register"),
        ("a group without a master waits", "registered e1 v1", "wait"),
        ("a replica follows the named master", "registered e1 v1 m2", "follow 2 in 1"),
        ("it leads a new epoch", "registered e1 v1, state e2 v2 m1", "lead 2"),
        ("also if the state overtakes the response", "state e2 v2 m1, registered e1 v1", "lead 2"),
        ("also if a slave has told it of that epoch first", "registered e1 v1, sees 2, state e2 v2 m1", "lead 2"),
        ("an earlier process may have led the epoch of the response", "registered e2 v2 m1", "resign"),
        ("a higher epoch stops a master", "registered e1 v1, state e2 v2 m1, sees 3", "resign"),
        ("a higher epoch stops a slave", "registered e1 v1 m2, sees 2", "wait"),
        ("the directory's epoch counts as seen", "registered e0 v1 m2", "wait"),
        ("a slave turns to the next master", "registered e1 v1 m2, state e2 v2 m3", "follow 3 in 2"),
        ("an old state changes nothing", "registered e1 v1 m2, state e2 v2 m1, state e1 v1 m2", "lead 2"),
        ("a higher epoch is newer than a higher version", "registered e1 v9 m2, state e2 v1 m3", "follow 3 in 2"),
        ("a master that resigns registers", "registered e1 v1, state e2 v2 m1, resigns, state e2 v3 m1", "register"),
        ("another incarnation ends a registration", "registered e1 v1 m2, state e1 v2 m2 s2", "register"),
        ("so does a response that a newer state has outdated", "state e1 v2 m2 s2, registered e1 v1 m2", "register"),
        ("a forgotten replica registers", "registered e1 v1 m2, state e1 v2 m2 s0", "register"),
    ] {
        assert_eq!(play(steps), expected, "{claim}");
    }
}
