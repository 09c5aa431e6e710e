//! A broker and a name server in the process of your tests. Add this crate to `[dev-dependencies]`.
//!
//! ```no_run
//! # async fn example() -> anyhow::Result<()> {
//! let broker = mq_embedded::TestBroker::start().await?;
//! let name_servers = broker.name_servers(); // for producers and consumers
//! # Ok(()) }
//! ```
//!
//! It is the broker of the program `mq`, without gRPC and the console. A test that changes its settings, has users or
//! restarts it uses a [`Cluster`].

#![deny(missing_docs)]

mod cluster;
mod test_broker;

pub use cluster::{Cluster, ClusterOptions, FAST, TestNameServer};
pub use mq_auth::{Action, UserTable, UserType};
pub use test_broker::TestBroker;
