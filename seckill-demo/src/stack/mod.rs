//! Starts, watches, checks and stops the whole shop as processes on loopback.

pub mod api_client;
pub mod command;
pub mod control;
pub mod database;
pub mod group;
mod nginx;
pub mod ports;
pub mod prepare;
pub mod process;
pub mod products;
pub mod programs;
pub mod ready;
pub(crate) mod sale;
pub mod shell_commands;
pub mod shop;
pub mod storage;
pub mod topics;
pub mod up;
pub mod walk;
