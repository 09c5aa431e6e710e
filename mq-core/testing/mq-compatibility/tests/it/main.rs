//! Runs Apache RocketMQ's unchanged clients, tools and servers against the real `mq`. `clients/` has the programs that use them.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test code prints its reports")]
#![allow(clippy::disallowed_types, reason = "tests probe servers with raw sockets")]

mod apache;
mod clients;
mod dashboard;
mod group_clients;
mod group_tools;
mod grpc_clients;
mod mqadmin;
mod replication;
mod secured_broker;
