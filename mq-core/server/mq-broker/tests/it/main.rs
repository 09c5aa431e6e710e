//! Tests of the broker with real sockets, frame by frame.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails here")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod access;
mod access_matrix;
mod assignment;
mod bad_input;
mod busy_peers;
mod checkers;
mod clients;
mod clocks;
mod commit_order;
mod consumer_control;
mod consumer_offsets;
mod damage;
mod delays;
mod expansion;
mod expired_queues;
mod full_disk;
mod group;
mod harness;
mod inspection;
mod lite;
mod load;
mod long_life;
mod metrics;
mod node_certificates;
mod other_languages;
mod pop;
mod pop_simulation;
mod probes;
mod pulls;
mod queries;
mod recreated_topics;
mod registration;
mod replication;
mod replies;
mod resized_topics;
mod restrictions;
mod retention;
mod retries;
mod rewinds;
mod sends;
mod service;
mod settings;
mod shared_ports;
mod slow_peers;
mod sql_filters;
mod stalled_disk;
mod statistics;
mod stops;
mod tier;
mod timers;
mod topics_and_groups;
mod transactions;
mod users;
