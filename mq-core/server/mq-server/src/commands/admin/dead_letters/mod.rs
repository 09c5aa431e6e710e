//! The commands about dead letters. Brokers keep the states and do the work, so these only select, preview and report.

mod changes;
mod filter;
mod lists;

pub(super) use changes::{ResendOptions, SelectionOptions, dismiss, preview_dismissal, resend};
pub(super) use filter::DeadLetterFlags;
pub(super) use lists::{ListOptions, errors, groups, letters};
