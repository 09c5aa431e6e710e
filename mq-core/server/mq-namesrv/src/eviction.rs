//! Makes Apache's Java clients leave a name server that is cut off, because its routes may lack the present master.
//!
//! The client keeps its name server whatever the responses say, and GO_AWAY only makes it connect to the same one
//! again. It takes the next one only if it has no open connection at the moment of a request. It also reconnects to all
//! name servers every 3 s, without sending anything. So each connection of such a client has to be closed soon after it
//! opens.
//!
//! A client that connects in order to ask still gets its response. That keeps the routes available if no name server
//! has a majority.

use std::collections::HashSet;
use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long a connection stays open. It is a small part of the 3 s, and enough for a request that follows the
/// handshake.
const CONNECTION_LIFETIME: Duration = Duration::from_millis(20);
/// How often a silent connection is checked again if its host has not asked for a route.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The set of hosts is cleared at this size. Each client returns to it with its next request.
const MAX_HOSTS: usize = 100_000;

pub(crate) struct ConnectionEvictor {
    /// `None` on a name server without a controller.
    cut_off: Option<watch::Receiver<bool>>,
    /// The hosts that have asked for a route. Connections of other hosts, such as peers and brokers, are never closed.
    client_hosts: Mutex<HashSet<IpAddr>>,
}

impl ConnectionEvictor {
    pub(crate) fn new(cut_off: Option<watch::Receiver<bool>>) -> Self {
        Self { cut_off, client_hosts: Mutex::default() }
    }

    pub(crate) fn note_route_request(&self, host: IpAddr) {
        let mut hosts = self.client_hosts.lock();
        if hosts.len() >= MAX_HOSTS {
            hosts.clear();
        }
        hosts.insert(host);
    }

    /// Completes when a connection from `host` has to be closed, provided that it has only asked for routes.
    pub(crate) async fn due(&self, host: IpAddr) {
        let Some(mut cut_off) = self.cut_off.clone() else { return pending().await };
        while cut_off.wait_for(|is_cut_off| *is_cut_off).await.is_ok() {
            sleep(CONNECTION_LIFETIME).await;
            if self.client_hosts.lock().contains(&host) {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
        pending().await
    }
}
