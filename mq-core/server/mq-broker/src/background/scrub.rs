//! Checks and repairs the directory of a stopped broker: the store, and the broker's own files beside it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use mq_store::{
    Backend, FileBackend, OpenError, RebuildReport, RepairAdvice, Severity, StoreOptions, VerifyFinding, VerifyReport,
};

use crate::broker::settings::{store_options, timer_options};
use crate::config::BrokerConfig;
use crate::delivery::timers;
use crate::tables::config_file::damaged_tables;
use crate::tables::table_file::damaged_journals;
use crate::tables::users::{self, read_user_table};

/// A store has at least one of these, even if it is damaged.
const STORE_ENTRIES: [&str; 4] = ["commitlog", "consumequeue", "checkpoint", "checkback"];

#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    #[error("there is no store at {}; give --store the directory that has commitlog in it", .0.display())]
    NoStore(std::path::PathBuf),
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error("{path}: {error}")]
    Config { path: String, error: io::Error },
}

/// Reads everything in the directory that `config` names and reports damage. Writes nothing.
pub fn verify_store(config: &BrokerConfig) -> Result<VerifyReport, ScrubError> {
    let (backend, options) = stopped_store(config)?;
    let backend: Arc<dyn Backend> = Arc::new(backend);
    let mut report = mq_store::verify(backend.clone(), &options)?;
    let timers = timer_options(config);
    let fits = |entry: &_, stored: &_| timers::fits(entry, stored, timers.precision_ms);
    mq_store::verify_timers(backend, &options, &timers, fits, timers::is_copy, &mut report)?;
    check_tables(&config.config_directory(), &mut report)
        .map_err(|error| ScrubError::Config { path: config.config_directory().display().to_string(), error })?;
    if let Err(error) = read_user_table(&config.store_root) {
        report.add(VerifyFinding {
            severity: Severity::Lost,
            path: config.store_root.join(users::FILE).display().to_string(),
            bytes: None,
            what: error.to_string(),
            affects: Vec::new(),
            advice: RepairAdvice::RestoreTable,
        });
    }
    Ok(report)
}

/// Corrects single wrong bytes of the log, and makes the next start derive all queues, the index and the timers from
/// it. See [`mq_store::rebuild`].
pub fn rebuild_store(config: &BrokerConfig, skip_damaged: bool) -> Result<RebuildReport, ScrubError> {
    let (backend, options) = stopped_store(config)?;
    Ok(mq_store::rebuild(Arc::new(backend), &options, skip_damaged)?)
}

fn stopped_store(config: &BrokerConfig) -> Result<(FileBackend, StoreOptions), ScrubError> {
    if !STORE_ENTRIES.iter().any(|name| config.store_root.join(name).exists()) {
        return Err(ScrubError::NoStore(config.store_root.clone()));
    }
    let path = config.store_root.display().to_string();
    let backend = FileBackend::new(&config.store_root).map_err(|error| ScrubError::Config { path, error })?;
    Ok((backend, store_options(config)))
}

/// Reports damaged tables and journals. It does not check the meaning of their contents.
fn check_tables(directory: &Path, report: &mut VerifyReport) -> io::Result<()> {
    let damaged = damaged_tables(directory)?;
    for (path, what) in &damaged {
        let is_backup = path.extension().is_some_and(|extension| extension == "bak");
        let backup = mq_files::backup_of(path);
        let has_backup = backup.exists() && !damaged.iter().any(|(other, _)| *other == backup);
        let (severity, advice) = match (is_backup, has_backup) {
            (true, _) => (Severity::Derived, RepairAdvice::Remove),
            (false, true) => (Severity::Lost, RepairAdvice::RestoreTableOrStart),
            (false, false) => (Severity::Lost, RepairAdvice::RestoreTable),
        };
        let path = path.display().to_string();
        let what = what.clone();
        report.add(VerifyFinding { severity, path, bytes: None, what, affects: Vec::new(), advice });
    }
    for (path, what) in damaged_journals(directory)? {
        report.add(VerifyFinding {
            severity: Severity::Lost,
            path: path.display().to_string(),
            bytes: None,
            what,
            affects: Vec::new(),
            advice: RepairAdvice::RestoreOrRemoveJournal,
        });
    }
    Ok(())
}
