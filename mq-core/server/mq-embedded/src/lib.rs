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
//!
//! Few tests need the following, so each is a feature. Without it, the start fails with an error that names the feature.
//!
//! - `certificates`: TLS, which a cluster with users turns on.
//! - `archive`: the archive in a directory (`tieredStoreFilePath`).

#![deny(missing_docs)]

mod cluster;
mod published;
pub mod server;
mod test_broker;

pub use cluster::{Cluster, ClusterOptions, FAST};
pub use mq_auth::{Action, UserTable, UserType};
pub use test_broker::TestBroker;

// `make test-builds` runs this. In a build of the whole workspace, the test kit enables both features.
#[cfg(test)]
#[cfg(not(any(feature = "archive", feature = "certificates")))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn start_names_the_feature_that_a_setting_needs() {
        for (options, feature) in [
            (
                ClusterOptions { configuration: "tieredStoreFilePath=/archive".into(), ..ClusterOptions::default() },
                "`archive`",
            ),
            (ClusterOptions { users: Some(UserTable::default()), ..ClusterOptions::default() }, "`certificates`"),
        ] {
            let error = Box::pin(Cluster::start(options)).await.map(drop).unwrap_err();
            assert!(format!("{error:#}").contains(feature), "{error:#}");
        }
    }
}
