//! Mutants in the decisions about what the archive deletes. The tests of `mq-tier` that use a bucket have to catch them.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "mq-core/server/mq-tier/Cargo.toml", name: "mutants_tier", mutants: MUTANTS };

const DECISION: &str = "mq-core/server/mq-tier/src/write/decision.rs";
const EXPIRY: &str = "mq-core/server/mq-tier/src/write/expiry.rs";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "RetentionIgnored",
        edits: &[SourceEdit { file: DECISION, code: "age >= retention", change: "(MUTANT || CODE)" }],
        test: "expiry::part_stays_until_its_longest_retention_is_over",
        message: "left: Ok(Some(",
    },
    Mutant {
        name: "MissingPartExpires",
        edits: &[SourceEdit {
            file: EXPIRY,
            code: "part_index.missing(end..part.log.start).is_some()",
            change: "!MUTANT && CODE",
        }],
        test: "expiry::missing_part_stays_for_the_longest_retention_of_all_topics",
        message: "left: Ok(Some(",
    },
    Mutant {
        name: "LostBranchIgnored",
        edits: &[SourceEdit {
            file: DECISION,
            code: "self.access = Access::Missing(missing);",
            change: "if !MUTANT { CODE }",
        }],
        test: "conflicts::emptied_bucket_is_a_conflict_until_a_fork",
        message: "on an `Ok` value",
    },
];
