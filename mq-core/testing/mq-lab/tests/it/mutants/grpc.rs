//! Mutants in the translation of gRPC calls, and in renewals. The tests of `mq-grpc` have to catch them.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "mq-core/server/mq-grpc/Cargo.toml", name: "mutants_grpc", mutants: MUTANTS };

const IN_FLIGHT: &str = "mq-core/server/mq-grpc/src/in_flight.rs";
const SETTLE: &str = "mq-core/server/mq-grpc/src/calls/settle.rs";
const TRANSACTION: &str = "mq-core/server/mq-grpc/src/calls/transaction.rs";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "UnknownCommits",
        edits: &[SourceEdit {
            file: TRANSACTION,
            code: "Verdict::Unknown",
            change: "if MUTANT { Verdict::Commit } else { CODE }",
        }],
        test: "transactions::first_verdict_wins_also_after_a_restart",
        message: "assertion failed: visible(",
    },
    Mutant {
        name: "SuspensionCounts",
        edits: &[SourceEdit { file: SETTLE, code: "request.suspend()", change: "!MUTANT && CODE" }],
        test: "settle::message_is_a_dead_letter_after_its_attempts_of_which_a_suspended_one_is_none",
        message: "left: \"a#2\"",
    },
    Mutant {
        name: "RenewalForgotten",
        edits: &[SourceEdit {
            file: IN_FLIGHT,
            code: "let current = message.receipt.clone();",
            change: "if MUTANT { return receipt; }\n        CODE",
        }],
        test: "settle::first_handle_of_a_message_counts_after_a_renewal",
        message: "left: InvalidReceiptHandle",
    },
];
