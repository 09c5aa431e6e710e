//! Mutants that break a rule for the relay's sets, but lose no message, so that the simulation would not notice. The tests of
//! `txn-sdk` have to catch them.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "txn/txn-sdk/Cargo.toml", name: "mutants_relay", mutants: MUTANTS };

const BATCH: &str = "txn/txn-sdk/src/relay/publisher/batch.rs";
const PLAN: &str = "txn/txn-sdk/src/relay/publisher/plan.rs";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "SetSpansBrokers",
        edits: &[SourceEdit { file: PLAN, code: "else if order.home.is_empty()", change: "CODE || MUTANT" }],
        test: "relay_backlog::order_keys_on_different_brokers_share_no_set",
        message: "rows in a set for two brokers",
    },
    Mutant {
        name: "SetHasLargeRow",
        edits: &[SourceEdit { file: PLAN, code: "body.len() > MAX_SET_BODY_BYTES", change: "CODE && !MUTANT" }],
        test: "relay_backlog::large_row_has_a_set_of_its_own",
        message: "the number of sets",
    },
    Mutant {
        name: "MarkerListsOneRow",
        edits: &[SourceEdit {
            file: BATCH,
            code: ".map(|stored| stored.row.keys.clone())",
            change: ".take(if MUTANT { 1 } else { usize::MAX })CODE",
        }],
        test: "relay_backlog::on_sqlx::sqlite::rows_share_markers_that_list_their_keys",
        message: "the keys in the markers",
    },
    Mutant {
        name: "WholeSetRejected",
        edits: &[SourceEdit { file: BATCH, code: "self.retried_topics.contains(topic)", change: "MUTANT || CODE" }],
        test: "relay_backlog::row_is_rejected_only_after_it_has_failed_alone",
        message: "valid rows are rejected",
    },
    Mutant {
        name: "ApacheGetsSets",
        edits: &[SourceEdit {
            file: PLAN,
            code: "is_sent_alone(&rows[0].0.stored.row.topic)",
            change: "CODE && !MUTANT",
        }],
        test: "apache::on_apaches_broker_each_set_has_one_row",
        message: "valid rows are rejected",
    },
];
