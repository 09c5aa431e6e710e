//! A name server with the controller and three replicas that serve gRPC, each on a runtime of its own.
//!
//! The timeouts are so long that only a test causes an election.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use mq_admin::Admin;
use mq_broker::{RequestTarget, Security};
use mq_grpc_api::Channel;
use mq_net::Http2Handler;
use mq_protocol::group::{GroupCommand, ReplicaStatus};
use mq_protocol::ids::UnixMillis;
use mq_store::ManualClock;
use mq_test_support::{ServerThread, TIMEOUT, eventually};
use mq_testkit::replica::{MemoryReplica, ReplicaOptions, ReplicaThread, start_controller};
use tokio::sync::oneshot;

use crate::fixture::{Client, START, grpc_front_end, node_options};

const NAME: &str = "broker-a";
const SETTINGS: &str = "slaveTimeout=120000\nhaMaxTimeSlaveNotCatchup=60000\n\
    transactionTimeOut=1000\ntransactionCheckInterval=1000\ntransactionCheckMax=1000";

pub(crate) struct ReplicaGroup {
    pub(crate) master: Replica,
    pub(crate) slaves: [Replica; 2],
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) admin: Admin,
    _name_server: ServerThread,
}

pub(crate) struct Replica {
    pub(crate) address: String,
    pub(crate) handler: Http2Handler,
    process: Option<MemoryReplica>,
}

impl ReplicaGroup {
    /// Returns once all replicas are in sync.
    pub(crate) async fn start() -> Self {
        Self::start_at(START, &Security::default()).await
    }

    /// The clock stands at `now`. All servers have the same `security`.
    pub(crate) async fn start_at(now: UnixMillis, security: &Security) -> Self {
        let name_server = start_controller(Duration::from_secs(3600), security.clone()).await;
        let clock = Arc::new(ManualClock::at(now));
        let options = |bootstraps| ReplicaOptions {
            configuration: format!("namesrvAddr={}\n{SETTINGS}", name_server.address()),
            bootstraps,
            security: security.clone(),
            clock: clock.clone(),
            front_end: Some(grpc_front_end),
        };
        let master = Replica::start(options(true));
        let slaves = [Replica::start(options(false)), Replica::start(options(false))];
        let admin = Admin::new(node_options(&name_server.address(), security)).unwrap();
        eventually("all replicas are in sync", async || {
            let in_sync = admin.controller().await.ok()?.group(Some(NAME)).ok()?.1.state.in_sync.len();
            (in_sync == 3 && master.leads()).then_some(())
        })
        .await;
        Self { master, slaves, clock, admin, _name_server: name_server }
    }

    /// Has the master hand over, as an operator does.
    pub(crate) async fn transfer(&self, to: &Replica) {
        self.admin.transfer(NAME, to.status().id.unwrap(), TIMEOUT).await.unwrap();
    }

    /// Replaces the master without asking it, as the controller does with one that is silent.
    pub(crate) async fn elect(&self, to: &Replica) {
        let controller = self.admin.controller().await.unwrap();
        let state = &controller.groups[NAME].state;
        let election = GroupCommand::Elect { version: state.version, to: to.status().id.unwrap(), gone: state.master };
        self.admin.change_group(NAME, election).await.unwrap();
    }
}

impl Replica {
    fn start(options: ReplicaOptions) -> Self {
        let process = MemoryReplica::start(options).unwrap();
        Self { address: process.address(), handler: process.thread().handler.clone().unwrap(), process: Some(process) }
    }

    fn thread(&self) -> &ReplicaThread {
        self.process.as_ref().expect("the replica runs").thread()
    }

    pub(crate) async fn channel(&self) -> Channel {
        Channel::connect(&self.address).await.unwrap()
    }

    pub(crate) async fn client(&self, client_id: &str) -> Client {
        Client::new(self.channel().await.with_client_id(client_id).unwrap())
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        self.thread().status().expect("the store is open")
    }

    fn leads(&self) -> bool {
        self.thread().node.target() == RequestTarget::Local
    }

    /// Ends the replica without a hand-over.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Blocks the replica's only thread until the returned value is dropped.
    pub(crate) async fn freeze(&self) -> mpsc::Sender<()> {
        let (thaw, thawed) = mpsc::channel();
        let (frozen, is_frozen) = oneshot::channel();
        self.thread().runtime.spawn(async move {
            let _ = frozen.send(());
            let _ = thawed.recv();
        });
        is_frozen.await.unwrap();
        thaw
    }
}
