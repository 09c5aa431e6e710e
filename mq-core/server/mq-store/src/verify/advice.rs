//! Advice for each finding. Each advice leads to a working start, as `mq-server/tests/it/advice.rs` checks.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairAdvice {
    /// The next start needs no help.
    Start,
    /// Remove the file; the next start writes it again.
    Remove,
    /// Apache RocketMQ may have written the file. Otherwise it is damaged.
    StartOrRebuild,
    Rebuild,
    /// The checksums can correct the bytes.
    Correct,
    /// Nothing else in the store has these bytes.
    RestoreLog,
    /// An intact `.bak` stands beside the table.
    RestoreTableOrStart,
    RestoreTable,
    RestoreOrRemoveJournal,
}

impl RepairAdvice {
    pub const ALL: [Self; 9] = [
        Self::Start,
        Self::Remove,
        Self::StartOrRebuild,
        Self::Rebuild,
        Self::Correct,
        Self::RestoreLog,
        Self::RestoreTableOrStart,
        Self::RestoreTable,
        Self::RestoreOrRemoveJournal,
    ];
}

impl fmt::Display for RepairAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "start the broker: it ignores this file and writes a new one",
            Self::Remove => "remove this file and start the broker: it writes the file again",
            Self::StartOrRebuild => {
                "if Apache RocketMQ wrote this file, start the broker; otherwise run `mq store rebuild` first"
            }
            Self::Rebuild => "run `mq store rebuild` and start the broker: it writes this file again from the log",
            Self::Correct => "run `mq store rebuild`: the checksums say what the damaged bytes were, and it corrects them",
            Self::RestoreLog => {
                "restore this file from a copy of the store; without one, `mq store rebuild --skip-damaged` loses what is \
                 damaged, so that the rest can be read"
            }
            Self::RestoreTableOrStart => {
                "restore this file from a copy, or start the broker: it takes the .bak beside the file, which may lack the \
                 last change"
            }
            Self::RestoreTable => {
                "restore this file from a copy, or remove it and its .bak: the broker then starts with an empty table"
            }
            Self::RestoreOrRemoveJournal => {
                "restore this journal and its table from one copy, or remove the journal: the broker then starts without \
                 its changes"
            }
        })
    }
}
