//! Mutants in the pure rules of a group. The random model in `mq-replica/tests/it/model` has to catch them with the
//! seeds of CI.

use mq_testkit::mutation::SourceEdit;

use super::{Mutant, MutantSuite};

pub(super) const SUITE: MutantSuite =
    MutantSuite { manifest: "mq-core/server/mq-replica/Cargo.toml", name: "mutants_rules", mutants: MUTANTS };

const STATE: &str = "mq-core/server/mq-controller/src/state.rs";
const EPOCHS: &str = "mq-core/server/mq-replica/src/group/epochs.rs";
const MEMBERSHIP: &str = "mq-core/server/mq-replica/src/group/membership.rs";
const SYNC_SET: &str = "mq-core/server/mq-replica/src/group/sync_set.rs";

const MIN_1: &str = "model::three_replicas_with_min_1_keep_invariants_and_recover";
const MIN_2: &str = "model::three_replicas_with_min_2_keep_invariants_and_recover";
const BROKEN: &str = "invariant violated";

const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "JoinerCountsLate",
        edits: &[SourceEdit { file: SYNC_SET, code: ".flat_map(BTreeMap::keys)", change: "CODE.filter(|_| !MUTANT)" }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "LeaverStopsCounting",
        edits: &[SourceEdit {
            file: SYNC_SET,
            code: ".chain(proposed)",
            change: "CODE.filter(|id| !MUTANT || self.undecided.iter().all(|set| set.contains_key(*id)))",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "JoinsWithoutOpened",
        edits: &[SourceEdit {
            file: SYNC_SET,
            code: "slave.progress.keeps_up && slave.progress.acknowledged >= needed",
            change: "(CODE || MUTANT && slave.progress.acknowledged >= self.committed)",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "RestartedMasterLeads",
        edits: &[
            SourceEdit {
                file: STATE,
                code: "*master == id);\n        let others",
                change: "!MUTANT && CODE",
            },
            SourceEdit { file: MEMBERSHIP, code: "epoch > own.epoch", change: "(MUTANT || CODE)" },
        ],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "VersionIgnored",
        edits: &[SourceEdit { file: STATE, code: "expected == self.state.version", change: "MUTANT || CODE" }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "MasterFromOutside",
        edits: &[SourceEdit {
            file: STATE,
            code: "self.require_in_sync(to)?;\n        if let Some(gone)",
            change: "if MUTANT { self.replica(to)?; } else { self.require_in_sync(to)?; }\n        if let Some(gone)",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    // The state of an earlier epoch takes a slave back to that epoch's master.
    Mutant {
        name: "OldMasterAcknowledged",
        edits: &[
            SourceEdit {
                file: MEMBERSHIP,
                code: "known.age() >= state.age()",
                change: "CODE && !(MUTANT && known.epoch > state.epoch)",
            },
            SourceEdit {
                file: MEMBERSHIP,
                code: "master != own.id && epoch >= self.epoch",
                change: "CODE || MUTANT && master != own.id",
            },
        ],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "EmptyDiskStays",
        edits: &[SourceEdit { file: STATE, code: "register.is_empty && !is_bootstrapping_alone", change: "!MUTANT && CODE" }],
        test: MIN_2,
        message: BROKEN,
    },
    Mutant {
        name: "OlderDiskStays",
        edits: &[SourceEdit { file: STATE, code: "register.leaves && ", change: "!MUTANT && CODE" }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "CutByLength",
        edits: &[SourceEdit {
            file: EPOCHS,
            code: "let end_at_master = ",
            change: "if MUTANT { return master.1.min(slave.1); }\n    CODE",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    Mutant {
        name: "ResponseWithoutRound",
        edits: &[SourceEdit {
            file: SYNC_SET,
            code: "self.min_over_set(self.round, |slave| slave.round)",
            change: "if MUTANT { Some(self.round) } else { CODE }",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    // The responses to a round also show how far the log is committed. So this only matters while the set is below
    // `min`.
    Mutant {
        name: "ResponseBeforeOpened",
        edits: &[SourceEdit { file: SYNC_SET, code: "self.committed >= self.opened", change: "MUTANT || CODE" }],
        test: MIN_2,
        message: BROKEN,
    },
    Mutant {
        name: "SetBelowMin",
        edits: &[
            SourceEdit { file: SYNC_SET, code: "wanted.len() > self.state.min", change: "(MUTANT || CODE)" },
            SourceEdit {
                file: SYNC_SET,
                code: "self.state.in_sync.len() >= self.state.min",
                change: "MUTANT || CODE",
            },
            SourceEdit { file: STATE, code: "size >= min.min(", change: "MUTANT || CODE" },
        ],
        test: MIN_2,
        message: BROKEN,
    },
    Mutant {
        name: "OldIncarnationJoins",
        edits: &[SourceEdit {
            file: SYNC_SET,
            code: "known.incarnation == slave.incarnation",
            change: "MUTANT || CODE",
        }],
        test: MIN_1,
        message: BROKEN,
    },
    // Such a replica is named in vain and registers again. That only costs an election, so the model does not see it.
    Mutant {
        name: "KnownEpochNotLed",
        edits: &[SourceEdit {
            file: MEMBERSHIP,
            code: "self.observe_epoch(state.epoch);",
            change: "if MUTANT && state.epoch == self.epoch && self.state.as_ref().is_some_and(|it| it.epoch < state.epoch) {
            self.registration.iter_mut().for_each(|own| own.epoch = state.epoch);
        }
        CODE",
        }],
        test: "membership::a_replica_leads_only_an_epoch_that_began_after_its_registration_and_is_not_over",
        message: "also if a slave has told it of that epoch first",
    },
];
