//! The binary `mq` as its users run it: started, called over its socket, signalled, restarted.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails here")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod admin;
mod advice;
mod ambiguous_values;
mod apply;
mod bad_input;
mod bench;
mod certificates;
mod configuration;
mod console;
mod control_characters;
mod dead_letters;
mod delivery_flags;
mod descriptors;
mod doctor;
mod explain;
mod file_modes;
mod grpc;
mod grpc_rollback;
mod held_messages;
mod inboxes;
mod invalid_names;
mod json_output;
mod messages;
mod metrics;
mod nodes;
mod popped;
mod probes;
mod process;
mod security;
mod separate_processes;
mod slow_peers;
mod startup_errors;
mod store;
mod sync_master;
mod text_files;
mod tier;
mod times;
mod transactions;
mod unfinished_frames;
mod up;
mod upgrade;
mod users;
mod variables_from_files;
mod wire;
