//! The console's API over HTTP, against a real name server and broker.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails here")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod access;
mod apache;
mod browser;
mod dead_letters;
mod document;
mod held_messages;
mod incidents;
mod lists;
mod login;
mod messages;
mod rates;
mod search;
mod states;
mod test_console;
mod times;
