//! What a fixture contains. Each file writes one kind of state, and checks that this release continues it.
//!
//! The checks run on the fixtures of all releases. So a later release may add contents with checks of their own, but
//! must keep these.
//!
//! A check proves that nothing comes twice with an offset, or with a *sentinel*: a new message that takes the same way
//! as the waiting ones, and arrives after them.

pub(super) mod archive;
mod definitions;
mod messages;
mod pops;
mod retries;
mod timers;
mod transactions;
mod users;

use std::time::Duration;

use super::clients::Clients;

/// The time of timers, of the second delay level and of pops. They wait when the servers stop, and are overdue in every check.
pub(super) const DELAY: Duration = Duration::from_secs(90);

pub(super) fn write_tables(clients: &Clients) {
    definitions::write(clients);
    users::write(clients);
}

/// The servers must stop within [`DELAY`].
pub(super) fn write_work(clients: &Clients) {
    messages::write(clients);
    transactions::write(clients);
    retries::write(clients);
    timers::write(clients);
    pops::write(clients);
}

pub(super) fn check(clients: &Clients) {
    definitions::check(clients);
    users::check(clients);
    messages::check(clients);
    transactions::check(clients);
    retries::check(clients);
    pops::check(clients);
    timers::check(clients);
}

/// Checks what a restore does not recover.
pub(super) fn check_state_outside_the_log(clients: &Clients) {
    definitions::check_name_server(clients);
    transactions::check_audit(clients);
}
