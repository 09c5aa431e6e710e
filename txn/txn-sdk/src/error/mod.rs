//! The errors of producers and relays, with the limits that their messages name.

mod build;
mod transaction;

pub use build::BuildError;
pub(crate) use build::MAX_CHECKS;
pub(crate) use transaction::MAX_PUBLICATIONS;
pub use transaction::{CommitError, InDoubtError, TxnError};
