//! Lists the SDK's statements, and reads their SQL from `statements/`, which has one file for each database.
//!
//! * `-- name: x` begins the statement `x`. Each file names every statement once. The word `none` in place of the SQL says that
//!   this database does not need it, and the list below must agree.
//! * `$name` is a bound value, and `$schema` is the schema of the SDK's tables.
//! * PostgreSQL takes a list as an array. Elsewhere, a part in braces is repeated for each item. The copies are joined by commas,
//!   or by UNION ALL if they are queries.
//! * A text that ends with a semicolon is sent as it is, and may have several statements. All others are prepared.

use std::sync::LazyLock;

use super::{
    Engine,
    statement_file::{self, ExpectedStatement},
};

/// A statement's name in the files, and the only engines that need it. If that list is empty, all engines do.
type Definition = (Statement, &'static str, &'static [Engine]);

/// Defines [`Statement`], and a constant with the definitions of each kind of file.
macro_rules! statements {
    ($($file:ident { $($variant:ident = $name:literal $(only on $($engine:ident)|+)?,)+ })+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Statement {
            $($($variant,)+)+
        }

        $(const $file: &[Definition] = &[$((Statement::$variant, $name, &[$($(Engine::$engine),+)?])),+];)+
    };
}

statements! {
    // The inboxes of all languages share these files. The SDK runs only `status`, `begin` and `end`.
    SHARED {
        OnlySchema = "only_schema" only on Postgres,
        DefaultRole = "default_role" only on Postgres,
        DefaultPath = "default_path" only on Postgres,
        Schema = "schema" only on MySql | Postgres,
        Durable = "durable",
        Status = "status" only on MySql | Postgres,
        Begin = "begin" only on MySql,
        Insert = "insert",
        Retain = "retain",
        Horizon = "horizon",
        Guard = "guard" only on Postgres,
        Release = "release",
        End = "end" only on MySql,
        PreferIndex = "prefer_index" only on Postgres,
        Select = "select",
    }
    OWN {
        BeginUser = "begin_user",
        BeginReadCommitted = "begin_read_committed" only on MySql | Postgres,
        BeginRepeatableRead = "begin_repeatable_read" only on MySql | Postgres,
        BeginSerializable = "begin_serializable" only on MySql | Postgres,
        ReleaseGuard = "release_guard" only on Sqlite | MySql,
        ProbeTransaction = "probe_transaction",
        LimitTransaction = "limit_transaction" only on Postgres,
        BeginRead = "begin_read",
        BeginWrite = "begin_write",
        BeginBatch = "begin_batch" only on Postgres,
        BeginCleanup = "begin_cleanup" only on MySql,
        SetLockTimeout = "set_lock_timeout" only on MySql | Postgres,
        RelaxCommit = "relax_commit" only on Postgres,
        Rollback = "rollback",
        SwitchToWal = "switch_to_wal" only on Sqlite,
        Restart = "restart" only on MySql,
        SelectWritable = "select_writable" only on MySql | Postgres,
        SelectPrimary = "select_primary" only on MySql | Postgres,
        SelectInnodb = "select_innodb" only on MySql,
        SelectFeatures = "select_features" only on MySql,
        SelectDurabilityProblem = "select_durability_problem",
        SelectSubscription = "select_subscription" only on Postgres,
        SelectRowSecurity = "select_row_security" only on Postgres,
        InsertBarrierRow = "insert_barrier_row" only on MySql,
        DeleteBarrierRow = "delete_barrier_row" only on MySql,
        SelectSchema = "select_schema",
        SelectVersion = "select_version",
        LockMigrations = "lock_migrations",
        UnlockMigrations = "unlock_migrations" only on MySql,
        SelectIdentity = "select_identity",
        InsertIdentity = "insert_identity",
        DeleteIdentity = "delete_identity",
        InsertMarker = "insert_marker" only on Postgres,
        CheckWrites = "check_writes" only on Sqlite | MySql,
        InsertMarkers = "insert_markers",
        InsertOrderedMarkers = "insert_ordered_markers",
        InsertTombstone = "insert_tombstone",
        SelectMarker = "select_marker",
        SelectMarkerStates = "select_marker_states",
        ListCommittedMarkers = "list_committed_markers",
        ListNewestMarkers = "list_newest_markers",
        RaiseMarkerHorizon = "raise_marker_horizon",
        FindOldMarker = "find_old_marker",
        DeleteOldMarkers = "delete_old_markers",
        SelectOrderKeys = "select_order_keys" only on MySql,
        LockOrderKeys = "lock_order_keys",
        SelectLockedOrderKeys = "select_locked_order_keys" only on MySql,
        StageOrderKeys = "stage_order_keys" only on Sqlite | MySql,
        UpdateOrderKeys = "update_order_keys" only on Sqlite | MySql,
        AdvanceOrderKeys = "advance_order_keys" only on Postgres,
        FindOldOrderKey = "find_old_order_key",
        DeleteOldOrderKeys = "delete_old_order_keys",
        SelectTopicUse = "select_topic_use",
        InsertDirectTopic = "insert_direct_topic",
        DeleteDirectTopic = "delete_direct_topic",
        InsertOutboxRow = "insert_outbox_row",
        LockOutboxKey = "lock_outbox_key" only on MySql,
        InsertLockedOutboxRow = "insert_locked_outbox_row" only on MySql,
        FindOldOutboxKey = "find_old_outbox_key" only on MySql,
        DeleteOldOutboxKeys = "delete_old_outbox_keys" only on MySql,
        InsertTrialRow = "insert_trial_row",
        InsertOrderedTrialRow = "insert_ordered_trial_row" only on Postgres,
        SelectFirstRows = "select_first_rows" only on Postgres,
        ListRowsInState = "list_rows_in_state" only on Sqlite | MySql,
        SelectNextState = "select_next_state",
        SelectUnlockedRows = "select_unlocked_rows" only on MySql | Postgres,
        SelectOutboxRows = "select_outbox_rows" only on Sqlite | MySql,
        SelectPreviousRows = "select_previous_rows" only on Sqlite | MySql,
        ListOutboxRows = "list_outbox_rows",
        DeleteOutboxRows = "delete_outbox_rows",
        DiscardOutboxRow = "discard_outbox_row",
        SetOutboxState = "set_outbox_state",
        ClearOutboxRejection = "clear_outbox_rejection",
        SelectBacklogs = "select_backlogs",
        SelectCatalog = "select_catalog" only on MySql | Postgres,
        ListOtherSchemas = "list_other_schemas" only on MySql | Postgres,
        SelectLeases = "select_leases",
        AcquireLease = "acquire_lease",
        ReleaseLease = "release_lease",
        InsertInboxRows = "insert_inbox_rows",
        BeginInboxProbe = "begin_inbox_probe" only on Postgres,
        InsertInboxProbe = "insert_inbox_probe" only on Postgres,
        EndInboxProbe = "end_inbox_probe" only on Postgres,
        SelectNotDurable = "select_not_durable" only on MySql,
        SelectEarlierKeys = "select_earlier_keys" only on MySql,
        SelectInboxRows = "select_inbox_rows",
        RaiseInboxBorn = "raise_inbox_born",
        SelectInboxHorizon = "select_inbox_horizon",
        RaiseInboxHorizon = "raise_inbox_horizon",
        SelectLastSubscription = "select_last_subscription",
        ListNewestInboxRows = "list_newest_inbox_rows",
        FindInboxIdentity = "find_inbox_identity",
        FindOldInboxRow = "find_old_inbox_row",
        DeleteOldInboxRows = "delete_old_inbox_rows",
        ExtendInboxExemptions = "extend_inbox_exemptions",
        DeleteInboxExemptions = "delete_inbox_exemptions",
        SelectRetentions = "select_retentions",
        SetRetention = "set_retention",
    }
}

/// The SQL in the order of [`Engine`], and then in that of [`Statement`].
static SQL: LazyLock<[Vec<Option<String>>; 3]> = LazyLock::new(|| {
    [
        load(Engine::Sqlite, include_str!("../../statements/sqlite.sql"), include_str!("statements/sqlite.sql")),
        load(Engine::MySql, include_str!("../../statements/mysql.sql"), include_str!("statements/mysql.sql")),
        load(Engine::Postgres, include_str!("../../statements/postgres.sql"), include_str!("statements/postgres.sql")),
    ]
});

/// The files are compiled in, so an invalid one is a bug of this crate.
fn load(engine: Engine, shared: &str, own: &str) -> Vec<Option<String>> {
    let mut sql = Vec::new();
    for (directory, file, definitions) in [("statements", shared, SHARED), ("src/database/statements", own, OWN)] {
        let expected = Vec::from_iter(definitions.iter().map(|&(_, name, only_on)| ExpectedStatement {
            name,
            is_needed: only_on.is_empty() || only_on.contains(&engine),
        }));
        match statement_file::parse(file, &expected) {
            Ok(texts) => sql.extend(texts),
            Err(error) => panic!("txn-sdk/{directory}/{}.sql: {error}", engine.name()),
        }
    }
    if let Some(limits) = sql[Statement::LimitTransaction as usize].clone()
        && let Some(insert) = &mut sql[Statement::InsertInboxRows as usize]
    {
        *insert = insert.replace("$limit_transaction", &limits);
    }
    sql
}

impl Engine {
    /// Returns `None` if this database does not need the statement.
    pub(super) fn sql(self, statement: Statement) -> Option<&'static str> {
        SQL[self as usize][statement as usize].as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_engine_has_sql_for_exactly_the_statements_that_it_needs() {
        for engine in [Engine::Sqlite, Engine::MySql, Engine::Postgres] {
            for &(statement, name, only_on) in SHARED.iter().chain(OWN) {
                let is_needed = only_on.is_empty() || only_on.contains(&engine);
                assert_eq!(engine.sql(statement).is_some(), is_needed, "{name} on {engine:?}");
            }
        }
    }

    #[test]
    fn no_query_is_left_to_the_load_balancer_of_pgpool() {
        let is_unmarked = |text: &&String| text.starts_with("SELECT") || text.starts_with("WITH");
        assert_eq!(SQL[Engine::Postgres as usize].iter().flatten().find(is_unmarked), None);
    }

    #[test]
    fn servers_name_the_schema_of_each_table() {
        for file in [include_str!("statements/mysql.sql"), include_str!("statements/postgres.sql")] {
            for keyword in ["FROM", "JOIN", "INTO", "UPDATE"] {
                assert_eq!(file.lines().find(|line| line.contains(&format!("{keyword} checkback_"))), None);
            }
        }
    }
}
