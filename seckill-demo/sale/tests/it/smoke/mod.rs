//! The tests with Redis that are fast enough for the gate.

mod admission;
mod campaign;
pub(crate) mod gate;
mod nginx;
mod sale;
