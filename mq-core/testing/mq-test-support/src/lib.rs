//! What the tests of every crate share: waiting for a condition, seeds, frame clients, test servers, a proxy and golden files.
//!
//! It does not depend on the broker, so the crates below `mq-testkit` can use it, too.

#![allow(clippy::disallowed_types, reason = "the blocking client has no runtime, so it cannot use mq-net")]

mod blocking_client;
mod case_table;
mod client;
mod golden;
mod ledger;
mod pages;
mod proxy;
mod scripted_server;
mod seed;
mod server_thread;
mod wait;

pub use blocking_client::BlockingFrameClient;
pub use case_table::{Case, assert_cases};
pub use client::FrameClient;
pub use golden::{assert_golden_json, assert_golden_text};
pub use ledger::DeliveryLedger;
pub use pages::{markdown_pages, workspace, workspace_files};
pub use proxy::{ChunkAction, ChunkSource, Proxy, Upstream};
pub use scripted_server::ScriptedServer;
pub use seed::{CaseSampling, case_seed, test_seed};
pub use server_thread::{ServerThread, listen_on_free_port};
pub use wait::{
    ConditionOutcome, TIMEOUT, TimeoutError, equal, eventually, eventually_blocking, matching, try_eventually,
    try_eventually_blocking,
};
