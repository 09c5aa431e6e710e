//! Tests order-service through its public interface, with its own database files and an in-process cluster.
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod analytics;
mod databases;
mod deliveries;
mod disconnects;
mod feeds;
mod flash_sale;
mod gateway_errors;
mod interfaces;
mod migrations;
mod orders;
mod payments;
mod product_stock;
mod refunds;
mod republish;
mod restores;
mod rewards;
mod secrets;
mod shop;
mod standbys;
mod startup;
mod stock;
mod strings;
mod stripe;
mod support;
mod upgrade;
mod urls;
mod variables;
mod workflows;
