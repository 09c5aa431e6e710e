//! A [`Cluster`] with settings for a service's tests, on a thread of its own.
//! The thread keeps it independent of the test's runtime, and lets a drop wait until everything has stopped.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};
use mq_broker::{BrokerConfig, NodeHandle};
use mq_client::ReceivedMessage;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, ClusterOptions, FAST};
use crate::published;
use crate::server::FrontEndFactory;

/// At five checks a second, the default of 15 would park a half message long before the SDK's deadline of a minute.
const MAX_CHECKS: u32 = 10_000;

/// A name server and a broker on free ports of loopback, with a store in a temporary directory.
///
/// A send creates its topic, and a consumer its group. A checkback comes every 200 ms, and the first retries of a
/// failed delivery after a second each ([`FAST`]). Dropping it stops both servers and deletes the directory.
#[must_use = "dropping it stops the broker"]
pub struct TestBroker {
    servers: RunningServers,
    _thread: ClusterThread,
}

struct RunningServers {
    name_server: SocketAddr,
    broker: SocketAddr,
    node: NodeHandle,
}

impl TestBroker {
    /// Starts both servers, and returns once clients can use them.
    ///
    /// # Errors
    ///
    /// Fails if there is no free port, or if the temporary directory cannot hold a store.
    pub async fn start() -> Result<Self> {
        Self::start_with(None, |_| {}).await
    }

    /// Starts both servers with the further options of [`Cluster::start_with`].
    ///
    /// # Errors
    ///
    /// Fails as [`TestBroker::start`] does.
    pub async fn start_with(front_end: Option<FrontEndFactory>, adjust: fn(&mut BrokerConfig)) -> Result<Self> {
        let (report, started) = oneshot::channel();
        let thread = ClusterThread::spawn(front_end, adjust, report)?;
        let servers = started.await.context("the test broker's thread ended during the start")??;
        Ok(Self { servers, _thread: thread })
    }

    /// Returns the address for producers and consumers, in the form of `NAMESRV_ADDR`.
    #[must_use]
    pub fn name_servers(&self) -> String {
        self.servers.name_server.to_string()
    }

    /// Returns the address of the broker, and of its front end.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.servers.broker
    }

    /// Returns the broker's node.
    #[must_use]
    pub fn node(&self) -> &NodeHandle {
        &self.servers.node
    }

    /// Waits until no half message is open, and returns the messages of a topic in the order of their publication. It
    /// includes those that still wait for their delay. An unknown topic has none.
    ///
    /// # Errors
    ///
    /// Fails if a half message of any topic is still open after 90 seconds.
    pub async fn published(&self, topic: &str) -> Result<Vec<ReceivedMessage>> {
        Box::pin(published::read(&self.name_servers(), topic)).await
    }
}

/// Runs a cluster until it is dropped.
struct ClusterThread {
    stop: CancellationToken,
    handle: Option<JoinHandle<()>>,
}

impl ClusterThread {
    /// `report` gets the servers, or the reason why the start failed.
    fn spawn(
        front_end: Option<FrontEndFactory>,
        adjust: fn(&mut BrokerConfig),
        report: oneshot::Sender<Result<RunningServers>>,
    ) -> Result<Self> {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let run = move || match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(Box::pin(serve(front_end, adjust, report, stopped))),
            Err(error) => drop(report.send(Err(error.into()))),
        };
        let handle = thread::Builder::new().name("test-broker".into()).spawn(run)?;
        Ok(Self { stop, handle: Some(handle) })
    }
}

impl Drop for ClusterThread {
    fn drop(&mut self) {
        self.stop.cancel();
        // If the thread has panicked, the panic hook has printed why.
        drop(self.handle.take().map(JoinHandle::join));
    }
}

async fn serve(
    front_end: Option<FrontEndFactory>,
    adjust: fn(&mut BrokerConfig),
    report: oneshot::Sender<Result<RunningServers>>,
    stop: CancellationToken,
) {
    let configuration = format!("{FAST}transactionCheckMax={MAX_CHECKS}\n");
    let options = ClusterOptions { configuration, ..ClusterOptions::default() };
    match Cluster::start_with(options, front_end, adjust).await {
        Ok(cluster) => {
            let node = cluster.node().expect("a cluster that has started has a node");
            drop(report.send(Ok(RunningServers { name_server: cluster.name_server, broker: cluster.broker, node })));
            stop.cancelled().await;
            // The store is deleted next, so it does not matter whether it closes cleanly.
            drop(cluster.stop().await);
        }
        Err(error) => drop(report.send(Err(error))),
    }
}

#[cfg(test)]
mod tests {
    use mq_net::Connector;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn drop_closes_the_connections_of_clients() {
        let broker = TestBroker::start().await.unwrap();
        let mut client = Connector::default().connect(broker.name_servers()).await.unwrap();
        drop(broker);
        // The end of the stream, or a reset if the server had not accepted the connection yet.
        assert_eq!(client.read(&mut [0]).await.unwrap_or(0), 0);
    }
}
