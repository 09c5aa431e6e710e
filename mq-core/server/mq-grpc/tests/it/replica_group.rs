//! A name server with the controller and three replicas that serve gRPC, each on a runtime of its own.
//!
//! The timeouts are so long that only a test causes an election.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use mq_admin::Admin;
use mq_broker::{BrokerConfig, Listeners, Node, NodeHandle, NodeOptions, RequestTarget, Security, bootstrap_group_on};
use mq_grpc::GrpcServer;
use mq_grpc_api::Channel;
use mq_namesrv::{ControllerConfig, NameServer, NamesrvConfig};
use mq_net::{Http2Handler, Listener};
use mq_protocol::group::{GroupCommand, ReplicaStatus};
use mq_protocol::ids::UnixMillis;
use mq_store::{ManualClock, MemoryBackend};
use mq_test_support::{ServerThread, TIMEOUT, eventually};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Client, START, node_options};

const NAME: &str = "broker-a";
const SETTINGS: &str = "enableControllerMode=true\nslaveTimeout=120000\nhaMaxTimeSlaveNotCatchup=60000\n\
    mappedFileSizeCommitLog=262144\nminFreeDiskBytes=0\nmappedFileSizeConsumeQueue=20000\n\
    mappedFileSizeTimerLog=65536\nmessageIndexEnable=false\n\
    transactionTimeOut=1000\ntransactionCheckInterval=1000\ntransactionCheckMax=1000";

pub(crate) struct ReplicaGroup {
    pub(crate) master: Replica,
    pub(crate) slaves: [Replica; 2],
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) admin: Admin,
    _name_server: ServerThread,
    _directory: TempDir,
}

pub(crate) struct Replica {
    pub(crate) address: String,
    pub(crate) handler: Http2Handler,
    node: NodeHandle,
    runtime: Handle,
    process: Option<ServerThread>,
}

impl ReplicaGroup {
    /// Returns once all replicas are in sync.
    pub(crate) async fn start() -> Self {
        Self::start_at(START, &Security::default()).await
    }

    /// The clock stands at `now`. All servers have the same `security`.
    pub(crate) async fn start_at(now: UnixMillis, security: &Security) -> Self {
        let directory = TempDir::new().unwrap();
        let name_server = start_name_server(&directory, security.clone()).await;
        let clock = Arc::new(ManualClock::at(now));
        let config = |store: &str| {
            let mut config = BrokerConfig {
                broker_name: NAME.into(),
                store_root: directory.path().join(store),
                name_servers: vec![name_server.address()],
                security: security.clone(),
                ..BrokerConfig::default()
            };
            assert_eq!(config.apply(SETTINGS).unwrap(), []);
            std::fs::create_dir(&config.store_root).unwrap();
            config
        };
        let master = Replica::start(config("a"), true, clock.clone()).await;
        let slaves = [
            Replica::start(config("b"), false, clock.clone()).await,
            Replica::start(config("c"), false, clock.clone()).await,
        ];
        let admin = Admin::new(node_options(&name_server.address(), security)).unwrap();
        eventually("all replicas are in sync", async || {
            let in_sync = admin.controller().await.ok()?.group(Some(NAME)).ok()?.1.state.in_sync.len();
            (in_sync == 3 && master.leads()).then_some(())
        })
        .await;
        Self { master, slaves, clock, admin, _name_server: name_server, _directory: directory }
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

async fn start_name_server(directory: &TempDir, Security { authentication, tls }: Security) -> ServerThread {
    let directory = directory.path().join("controller");
    std::fs::create_dir(&directory).unwrap();
    let serving = ServerThread::start(0, move |listener, stop| async move {
        let address = listener.local_addr().unwrap().to_string();
        let controller = Some(ControllerConfig {
            directory,
            peers: vec![address.clone()],
            address,
            heartbeat_timeout: Duration::from_secs(3600),
            ..ControllerConfig::default()
        });
        let server =
            NameServer::new(NamesrvConfig { controller, authentication, tls, ..NamesrvConfig::default() }).unwrap();
        server.run(listener, stop).await.unwrap();
    });
    serving.await
}

impl Replica {
    async fn start(mut config: BrokerConfig, is_first: bool, clock: Arc<ManualClock>) -> Self {
        let (started, handles) = oneshot::channel();
        let process = ServerThread::start(0, move |clients, killed| async move {
            let slaves = Listener::bind("127.0.0.1:0").await.unwrap();
            config.listen_port = clients.local_addr().unwrap().port();
            config.replication.listen_port = Some(slaves.local_addr().unwrap().port());
            let disk = Arc::new(MemoryBackend::new());
            if is_first {
                bootstrap_group_on(disk.clone(), &config).unwrap();
            }
            let node = Node::open(NodeOptions { config, backend: Some(disk), clock }).unwrap();
            let grpc = GrpcServer::new(node.handle());
            let _ = started.send((node.handle(), grpc.handler(), Handle::current()));
            let listeners =
                Listeners { clients: vec![clients.into()], slaves: Some(slaves), http2: Some(grpc.handler()) };
            tokio::select! {
                () = killed.cancelled() => {}
                ended = Box::pin(node.run(listeners, CancellationToken::new())) => panic!("the node ended: {ended:?}"),
                () = grpc.run(CancellationToken::new()) => {}
            }
        });
        let process = process.await;
        let (node, handler, runtime) = handles.await.unwrap();
        Self { address: process.address(), handler, node, runtime, process: Some(process) }
    }

    pub(crate) async fn channel(&self) -> Channel {
        Channel::connect(&self.address).await.unwrap()
    }

    pub(crate) async fn client(&self, client_id: &str) -> Client {
        Client::new(self.channel().await.with_client_id(client_id).unwrap())
    }

    pub(crate) fn status(&self) -> ReplicaStatus {
        self.node.broker().and_then(|broker| broker.replica_status()).expect("the store is open")
    }

    fn leads(&self) -> bool {
        self.node.target() == RequestTarget::Local
    }

    /// Ends the replica without a hand-over.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Blocks the replica's only thread until the returned value is dropped.
    pub(crate) async fn freeze(&self) -> mpsc::Sender<()> {
        let (thaw, thawed) = mpsc::channel();
        let (frozen, is_frozen) = oneshot::channel();
        self.runtime.spawn(async move {
            let _ = frozen.send(());
            let _ = thawed.recv();
        });
        is_frozen.await.unwrap();
        thaw
    }
}
