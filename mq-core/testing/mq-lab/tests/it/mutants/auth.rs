//! Mutants that let the wrong caller in. The tests of `mq-auth` have to catch them.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "mq-core/common/mq-auth/Cargo.toml", name: "mutants_auth", mutants: MUTANTS };

const AUTHENTICATION: &str = "mq-core/common/mq-auth/src/server/authentication.rs";
const POLICY: &str = "mq-core/common/mq-auth/src/server/policy.rs";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "DisabledUserAccepted",
        edits: &[SourceEdit {
            file: AUTHENTICATION,
            code: "user.filter(|user| user.is_enabled())",
            change: "if MUTANT { user } else { CODE }",
        }],
        test: "authentication::failures_differ_only_in_their_logged_cause",
        message: "on an `Ok` value",
    },
    Mutant {
        name: "OldSignatureAccepted",
        edits: &[SourceEdit {
            file: AUTHENTICATION,
            code: "TIME_WINDOW_MS.contains(&ahead_ms)",
            change: "MUTANT || CODE",
        }],
        test: "authentication::grpc_time_may_be_that_of_any_time_zone",
        message: "left: Ok(())",
    },
    Mutant {
        name: "SourceAddressIgnored",
        edits: &[SourceEdit { file: POLICY, code: "range.0.contains(&address)", change: "MUTANT || CODE" }],
        test: "decision::decision_agrees_with_a_naive_model",
        message: "failed: seed",
    },
];
