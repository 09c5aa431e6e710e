//! The gRPC server of a node. It owns no port: the node hands it the connections that begin with HTTP/2 or TLS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_auth::AuthenticationMode;
use mq_broker::{NodeHandle, RequestTarget, Security, ServicePermit};
use mq_grpc_api::v2::messaging_service_server::SERVICE_NAME;
use mq_net::{Http2Handler, NodeTls};
use mq_protocol::cluster::ClusterView;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::local_broker::{CurrentBroker, LocalBroker};
use crate::router;
use crate::routing::SuspectedMasters;
use crate::transport::{Responder, Transport};

/// A node that stops may issue revoked permits for a moment. The pause prevents a busy loop.
const REVOKED_PERMIT_PAUSE: Duration = Duration::from_millis(100);

/// Give [`GrpcServer::handler`] to the node's listeners, and await [`GrpcServer::run`] beside the node.
#[derive(Clone)]
pub struct GrpcServer {
    state: Arc<ServerState>,
    handler: Http2Handler,
}

/// What outlives every change of the node's role.
pub(crate) struct ServerState {
    pub(crate) node: NodeHandle,
    pub(crate) broker: CurrentBroker,
    pub(crate) health: HealthReporter,
    pub(crate) suspects: SuspectedMasters,
    /// Cancelled when the server stops.
    pub(crate) closing: CancellationToken,
}

impl GrpcServer {
    /// Authentication and TLS follow the node's `security`. Without a certificate, a client that uses TLS is disconnected.
    #[must_use]
    pub fn new(node: NodeHandle) -> Self {
        let security = node.config().security.clone();
        let closing = CancellationToken::new();
        let health = HealthReporter::new();
        let state = Arc::new(ServerState {
            node,
            broker: CurrentBroker::default(),
            health,
            suspects: SuspectedMasters::default(),
            closing: closing.clone(),
        });
        Self { handler: Transport::handler(router::responder(state.clone()), security, closing), state }
    }

    #[must_use]
    pub fn handler(&self) -> Http2Handler {
        self.handler.clone()
    }

    /// Serves clients from the local broker whenever the node does, until `shutdown`. Then the connections finish their
    /// calls and close. They also do if this future is dropped.
    pub fn run(&self, shutdown: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let state = &*self.state;
            let closing = async {
                let _closes_connections = state.closing.drop_guard_ref();
                shutdown.cancelled().await;
            };
            let following = async {
                while let Some(permit) = shutdown.run_until_cancelled(state.node.acquire()).await {
                    state.serve(permit).await;
                }
            };
            let reporting = async {
                shutdown.run_until_cancelled(state.report_health()).await;
                state.report(ServingStatus::NotServing).await;
            };
            tokio::join!(closing, following, reporting);
        })
    }
}

impl ServerState {
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.node.watch_cluster().borrow().clone()
    }

    /// Returns the address of the master of each other member, by name.
    pub(crate) fn other_masters(&self, view: &ClusterView) -> BTreeMap<String, String> {
        let others = view.members().filter(|record| record.name != self.node.config().broker_name);
        others.filter_map(|record| Some((record.name.clone(), view.masters.get(&record.name)?.clone()))).collect()
    }

    async fn serve(&self, permit: ServicePermit) {
        if permit.revoked().is_cancelled() {
            drop(permit);
            return sleep(REVOKED_PERMIT_PAUSE).await;
        }
        LocalBroker::serve(permit, &self.broker).await;
    }

    /// A replica that knows a master is healthy, because it forwards calls. This never completes.
    async fn report_health(&self) {
        let mut role = self.node.watch_role();
        let is_served = || self.node.target() != RequestTarget::Unavailable;
        loop {
            let reported = is_served();
            self.report(if reported { ServingStatus::Serving } else { ServingStatus::NotServing }).await;
            while is_served() == reported {
                role.changed().await;
            }
        }
    }

    /// Waits until the local broker serves clients. `None`: the server stops.
    pub(crate) async fn next_broker(&self) -> Option<Arc<LocalBroker>> {
        let mut current = self.broker.subscribe();
        loop {
            let broker = current.borrow_and_update().clone();
            if let Some(broker) = broker.filter(|broker| !broker.revoked.is_cancelled()) {
                return Some(broker);
            }
            self.closing.run_until_cancelled(current.changed()).await?.ok()?;
        }
    }

    /// The empty name stands for the whole server.
    async fn report(&self, status: ServingStatus) {
        for service in ["", SERVICE_NAME] {
            self.health.set_service_status(service, status).await;
        }
    }
}

/// Returns the handler for a name server without a broker in its process. It tells each caller where to go instead.
#[must_use]
pub fn name_server_handler(tls: Option<NodeTls>) -> Http2Handler {
    let responder: Responder = Box::new(|_, _| {
        let status = Status::unavailable("this is a name server; dial a broker's gRPC port, which is 8081 by default");
        Box::pin(std::future::ready(status.into_http()))
    });
    // No call is served, so every connection keeps the limits of one that has not authenticated.
    let security = Security { authentication: AuthenticationMode::Enforcing, tls };
    Transport::handler(responder, security, CancellationToken::new())
}
