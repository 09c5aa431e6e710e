//! A TCP forwarder, which stands for a port mapping. On request it loses the broker's responses.
//! It does not read what it forwards, so TLS passes through.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::copy;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Reaches all connections that were accepted since the last cut.
#[derive(Clone, Default)]
struct FaultSignals {
    hold: CancellationToken,
    cut: CancellationToken,
}

pub(super) struct Forwarder {
    pub(super) address: SocketAddr,
    signals: Arc<Mutex<FaultSignals>>,
    _accepting: AbortOnDropHandle<()>,
}

impl Forwarder {
    pub(super) async fn start(broker: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let signals = Arc::<Mutex<FaultSignals>>::default();
        let current = signals.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let signals = current.lock().clone();
                tokio::spawn(forward(client, broker, signals));
            }
        });
        Ok(Self { address, signals, _accepting: AbortOnDropHandle::new(accepting) })
    }

    /// Stops passing on the broker's bytes. Requests still reach the broker.
    pub(super) fn hold(&self) {
        self.signals.lock().hold.cancel();
    }

    /// Closes all connections. Later ones work as usual.
    pub(super) fn cut(&self) {
        std::mem::take(&mut *self.signals.lock()).cut.cancel();
    }
}

async fn forward(mut client: TcpStream, broker: SocketAddr, signals: FaultSignals) -> io::Result<u64> {
    let mut broker = TcpStream::connect(broker).await?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_broker, mut to_broker) = broker.split();
    let responses = async {
        tokio::select! {
            biased;
            () = signals.hold.cancelled() => std::future::pending().await,
            copied = copy(&mut from_broker, &mut to_client) => copied,
        }
    };
    tokio::select! {
        copied = copy(&mut from_client, &mut to_broker) => copied,
        copied = responses => copied,
        () = signals.cut.cancelled() => Ok(0),
    }
}
