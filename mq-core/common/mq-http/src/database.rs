//! Tells the faults of a database that an operator has to fix from its other errors, and turns both into problems.

use std::error::Error;
use std::iter::successors;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use axum::http::StatusCode;
use sea_orm::{DbErr, RuntimeErr, SqlxError};

use crate::Problem;

static LAST_REPORTED: Mutex<Option<Instant>> = Mutex::new(None);

/// Why a server of MySQL, MariaDB or PostgreSQL rejects a service although it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseFault {
    ReadOnly,
    LoginFailed,
    PermissionDenied,
}

impl DatabaseFault {
    /// Returns when a fault last became a [`Problem`] in this process, so that pools can discard their older connections.
    pub fn last_reported() -> Option<Instant> {
        *LAST_REPORTED.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the problem for a client, and sets [`DatabaseFault::last_reported`].
    pub fn report(self) -> Problem {
        *LAST_REPORTED.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        let (name, detail) = match self {
            Self::ReadOnly => {
                ("database_read_only", "the database is read-only, perhaps because of a failover; try again")
            }
            Self::LoginFailed => {
                ("database_login_failed", "the database rejects the user or the password of this service")
            }
            Self::PermissionDenied => {
                ("database_permission_denied", "this service lacks a right in its database; its log says where")
            }
        };
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, name, detail)
    }

    /// Finds the fault in an error or its sources.
    pub fn of(error: &(dyn Error + 'static)) -> Option<DatabaseFault> {
        successors(Some(error), |&error| error.source()).find_map(|cause| match cause.downcast_ref() {
            Some(RuntimeErr::SqlxError(error)) => DatabaseFault::of_driver_error(error),
            _ => None,
        })
    }

    fn of_driver_error(error: &SqlxError) -> Option<DatabaseFault> {
        let error = error.as_database_error()?;
        // MySQL gives many errors the same SQLSTATE.
        #[cfg(feature = "mysql")]
        if let Some(error) = error.try_downcast_ref::<sea_orm::SqlxMySqlError>() {
            return match error.number() {
                // The server is read-only by an option, the transaction is, or InnoDB is.
                1290 | 1792 | 1836 => Some(DatabaseFault::ReadOnly),
                // The password is wrong, missing or expired, or the account is locked (MySQL, MariaDB).
                1045 | 1698 | 1862 | 3118 | 4151 => Some(DatabaseFault::LoginFailed),
                // A right on the database, a table or a column is missing.
                1044 | 1142 | 1143 => Some(DatabaseFault::PermissionDenied),
                _ => None,
            };
        }
        match error.code().as_deref() {
            Some("25006") => Some(DatabaseFault::ReadOnly),
            Some("28000" | "28P01") => Some(DatabaseFault::LoginFailed),
            Some("42501") => Some(DatabaseFault::PermissionDenied),
            _ => None,
        }
    }
}

/// Only the log gets the server's own words, because they name users, hosts and tables.
impl From<DbErr> for Problem {
    fn from(error: DbErr) -> Problem {
        let problem = match DatabaseFault::of(&error) {
            Some(fault) => fault.report(),
            None => Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "database_unavailable",
                "the database did not complete the request; try again",
            ),
        };
        problem.because(error)
    }
}
