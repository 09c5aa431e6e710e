//! What a crash test runs, and its limits.

use std::time::Duration;

use anyhow::Result;
use txn_commands::ConfiguredDatabase;

use crate::plan::Scenario;

/// Opens the service's database. Each round calls it after its reset, which may delete the database.
pub type DatabaseOpener = Box<dyn Fn() -> Result<ConfiguredDatabase>>;

/// The commands are lines for `sh`. Errors name a field by its flag in `mq crash-test`, such as `--drive`.
pub struct CrashTest {
    /// Runs the service.
    pub run: String,
    /// Sends the service some requests.
    pub drive: String,
    /// Exits with 0 if the service's data is consistent.
    pub check: String,
    /// Empties the service's database before each round.
    pub reset: Option<String>,
    /// The database for whose outbox each round runs a relay.
    pub database: Option<DatabaseOpener>,
    /// Long timers do not fire before their time.
    pub no_early_timers: bool,
    /// The only round after the first one. `None` runs all rounds.
    pub at: Option<Scenario>,
    /// The service crashes at this many visits of each crash point.
    pub max_visits: u32,
    /// The limit for each command, and for the service to handle its messages.
    pub timeout: Duration,
}
