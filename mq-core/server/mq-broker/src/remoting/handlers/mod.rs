//! A handler decodes a request, makes one call of the service, and encodes its result. `request_table.rs` names them.

pub(super) mod admin;
pub(super) mod cluster;
pub(super) mod consume;
pub(super) mod dead_letters;
pub(super) mod deliveries;
pub(super) mod describe;
pub(super) mod drain;
pub(super) mod groups;
pub(super) mod lite;
pub(super) mod produce;
pub(super) mod queries;
pub(super) mod replica;
pub(super) mod settle;
pub(super) mod users;
