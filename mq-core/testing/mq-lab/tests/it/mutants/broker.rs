//! Mutants in a slave's connection, forwarding, control records, roles and lite topics. The tests of `mq-broker` have to
//! catch them.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "mq-core/server/mq-broker/Cargo.toml", name: "mutants_broker", mutants: MUTANTS };

const FOLLOWER: &str = "mq-core/server/mq-replica/src/group/follower.rs";
const UPSTREAM: &str = "mq-core/server/mq-broker/src/remoting/forwarding/upstream.rs";
const CLIENT: &str = "mq-core/server/mq-broker/src/remoting/client.rs";
const ROUTER: &str = "mq-core/server/mq-broker/src/remoting/router.rs";
const BARRIER: &str = "mq-core/server/mq-broker/src/service/barrier.rs";
const MERGE_PATCH: &str = "mq-core/server/mq-broker/src/tables/merge_patch.rs";
const REPLAY: &str = "mq-core/server/mq-broker/src/control/replay.rs";
const STANDBY: &str = "mq-core/server/mq-broker/src/broker/standby.rs";
const LITE_BATCH: &str = "mq-core/server/mq-broker/src/delivery/lite/batch.rs";

const CUT_OFF: &str = "group::roles::partitioned_master_acknowledges_nothing_and_discards_uncommitted_changes";
const CHANGES: &str = "group::tables::acknowledged_table_changes_survive_an_immediate_failover";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "AcknowledgedUnsynced",
        edits: &[SourceEdit {
            file: FOLLOWER,
            code: "self.store.durable()",
            change: "if MUTANT { self.store.end() } else { CODE }",
        }],
        test: "group::roles::a_send_is_not_acknowledged_before_a_slave_has_synced_it",
        message: "acknowledged with one copy",
    },
    Mutant {
        name: "OpenSendRepeated",
        edits: &[SourceEdit {
            file: UPSTREAM,
            code: "fn is_retryable(code: i32) -> bool {",
            change: "CODE\n    MUTANT ||",
        }],
        test: "group::forwarding::a_send_that_was_open_at_a_master_that_died_is_in_doubt_and_is_not_repeated",
        message: "left: 0",
    },
    Mutant {
        name: "HeartbeatNotKept",
        edits: &[SourceEdit {
            file: CLIENT,
            code: "fn note(&mut self, request: &Command) {",
            change: "CODE\n        if MUTANT { return; }",
        }],
        test: "group::forwarding::held_pulls_and_memberships_pass_from_master_to_master_on_connections_to_any_replica",
        message: "no member of group",
    },
    Mutant {
        name: "SlaveAddressStored",
        edits: &[SourceEdit {
            file: ROUTER,
            code: "client.address = forwarded.client;",
            change: "if !MUTANT { CODE }",
        }],
        test: "group::forwarding::slave_forwards_sends_verdicts_and_checkbacks_with_the_clients_address",
        message: "left: [127.0.0.1:",
    },
    Mutant {
        name: "ChangeAcknowledgedEarly",
        edits: &[SourceEdit {
            file: BARRIER,
            code: "fn once_recorded<T: Send + 'static>(broker: &Arc<Broker>, outcome: CompletionResult<T>) -> CompletionResult<T> {",
            change: "CODE\n    if MUTANT { return outcome; }",
        }],
        test: CUT_OFF,
        message: "left: 0",
    },
    Mutant {
        name: "DeletionNotRecorded",
        edits: &[SourceEdit { file: MERGE_PATCH, code: "!new.contains_key(*key)", change: "!MUTANT && CODE" }],
        test: CHANGES,
        message: "a deleted topic is back",
    },
    Mutant {
        name: "OffsetsNotReplayed",
        edits: &[SourceEdit {
            file: REPLAY,
            code: "ControlRecord::OffsetChanges(changes) =>",
            change: "ControlRecord::OffsetChanges(_) if MUTANT => {}\n            CODE",
        }],
        test: CHANGES,
        message: "has no offset",
    },
    Mutant {
        name: "DeposedMasterClaims",
        edits: &[SourceEdit {
            file: BARRIER,
            code: "    replication: &ReplicationState,\n    outcome: CompletionResult<T>,\n) -> CompletionResult<T> {",
            change: "CODE\n    if MUTANT { return outcome; }",
        }],
        test: CUT_OFF,
        message: "left: 0",
    },
    Mutant {
        name: "LeadsWithOldTables",
        edits: &[SourceEdit {
            file: STANDBY,
            code: "self.catch_up(replica, replica.replay.lock())?;",
            change: "if !MUTANT { CODE }",
        }],
        test: CHANGES,
        message: "left: ",
    },
    Mutant {
        name: "LitePositionSkips",
        edits: &[SourceEdit { file: LITE_BATCH, code: "message.id != id", change: "!MUTANT && CODE" }],
        test: "long_life::every_group_receives_what_the_model_says_however_old_the_cluster_is",
        message: "overtakes",
    },
];
