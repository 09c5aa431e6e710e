//! The broker of this process while it serves clients, with their sessions. Each `ServicePermit` gets a new one.
//!
//! The permit itself stays with `LocalBroker::serve`, so that no call and no stalled stream can keep it.

use std::sync::Arc;
use std::time::Duration;

use mq_broker::limits::DRAIN_TIMEOUT;
use mq_broker::{Service, ServicePermit};
use mq_protocol::cluster::ClusterView;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use crate::call::{Call, Caller};
use crate::rejection::Rejection;
use crate::routing::BrokerOutages;
use crate::session::{Session, SessionEnd, SessionTable};

/// How often sessions are checked for expiry, and their in-flight messages for renewal.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The broker that serves clients now. `None`: this node does not.
pub(crate) type CurrentBroker = watch::Sender<Option<Arc<LocalBroker>>>;

pub(crate) struct LocalBroker {
    pub(crate) service: Service,
    pub(crate) sessions: SessionTable,
    pub(crate) outages: BrokerOutages,
    /// Cancelled when the node stops or steps down. The service layer ends its long polls then.
    pub(crate) revoked: CancellationToken,
    /// The open calls and the tasks that they have spawned. The permit is kept until they end, or for `DRAIN_TIMEOUT`.
    pub(crate) tasks: TaskTracker,
}

impl LocalBroker {
    /// Publishes the permit's broker in `current` until the permit is revoked. Then it lets the open calls finish.
    pub(crate) async fn serve(permit: ServicePermit, current: &CurrentBroker) {
        let broker = Arc::new(Self {
            service: permit.service(),
            sessions: SessionTable::default(),
            outages: BrokerOutages::default(),
            revoked: permit.revoked().clone(),
            tasks: TaskTracker::new(),
        });
        let publication = Publication::new(current, broker.clone());
        while broker.revoked.run_until_cancelled(sleep(EXPIRY_INTERVAL)).await.is_some() {
            for session in broker.sessions.expired(broker.service.uptime()) {
                broker.end_session(session, SessionEnd::Expired);
            }
            for session in broker.sessions.all() {
                session.in_flight.renew(&broker.service, session.connection());
            }
        }
        drop(publication);
        broker.tasks.close();
        if timeout(DRAIN_TIMEOUT, broker.tasks.wait()).await.is_err() {
            warn!(calls = broker.tasks.len(), "gRPC calls are still open although the broker no longer serves");
        }
        // The clients go on at the next broker, so the messages that they hold stay invisible.
        for session in broker.sessions.all() {
            broker.service.disconnect(session.connection());
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.service.config().broker_name
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.service.known_cluster()
    }

    pub(crate) fn has_other_brokers(&self) -> bool {
        self.view().brokers.len() > 1
    }

    /// Returns the caller's session, and notes that the client is alive. A new client gets a new session.
    pub(crate) fn session(self: &Arc<Self>, caller: &Caller) -> Result<Arc<Session>, Rejection> {
        // The broker closes the connection of a client without heartbeats, which the next expiry would notice too late.
        if let Some(session) = self.sessions.get(&caller.key) {
            if !session.connection().is_closed() {
                session.note_call(&caller.peer, self.service.uptime());
                return Ok(session);
            }
            self.end_session(session, SessionEnd::Expired);
        }
        self.sessions.open(caller, &self.service)
    }

    /// Takes the client out of its groups, ends its long polls, and returns the messages that it holds. A later call of
    /// the client opens a new session.
    pub(crate) fn end_session(self: &Arc<Self>, session: Arc<Session>, end: SessionEnd) {
        if !self.sessions.remove(&session) {
            return;
        }
        debug!(
            client = session.client_id(),
            expired = matches!(end, SessionEnd::Expired),
            "the session of a gRPC client has ended"
        );
        session.end(end);
        let call = Call { broker: self.clone(), session, deadline: None, subscription: None, report: None };
        call.service().disconnect(call.connection());
        call.session.in_flight.release(call.service(), call.connection(), end);
    }
}

/// Withdraws the broker when it is dropped, so that an aborted server does not keep the store open.
struct Publication<'c>(&'c CurrentBroker);

impl<'c> Publication<'c> {
    fn new(current: &'c CurrentBroker, broker: Arc<LocalBroker>) -> Self {
        current.send_replace(Some(broker));
        Self(current)
    }
}

impl Drop for Publication<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}
