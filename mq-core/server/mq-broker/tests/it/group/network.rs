//! The network between the machines of a group: proxies that hold back, delay, lose and repeat what they carry. Connections of
//! clients and of forwarding slaves do not pass through it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::ReplicaId;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Limit of the connections whose first frame is kept for [`Network::repeat`].
const MAX_FIRST_FRAMES: usize = 256;
/// A repeated frame keeps its connection open for this long at most.
const REPEAT_TIMEOUT: Duration = Duration::from_millis(200);

/// One end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProxyLinkEndpoint {
    Machine(usize),
    /// A slave is known by the id in its handshake. `None`: it has not sent one yet.
    Slave(Option<ReplicaId>),
    NameServer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CutDirection {
    Both,
    From,
    To,
}

#[derive(Clone, Copy, Default)]
pub(super) enum NetworkFault {
    #[default]
    None,
    /// Bytes from or to a machine wait. `replica` is the machine's id as a slave.
    Cut { machine: usize, replica: Option<ReplicaId>, direction: CutDirection },
    /// All bytes wait for a random time up to this one, so that connections overtake each other.
    Delay(Duration),
    /// All bytes wait for this long in each direction.
    Latency(Duration),
    /// One in so many reads is lost, which ends its connection.
    Loss(u32),
}

impl NetworkFault {
    fn holds_back(self, from: ProxyLinkEndpoint, to: ProxyLinkEndpoint) -> bool {
        let Self::Cut { machine, replica, direction } = self else { return false };
        let is_cut = |end| end == ProxyLinkEndpoint::Machine(machine) || end == ProxyLinkEndpoint::Slave(replica);
        is_cut(from) && direction != CutDirection::To || is_cut(to) && direction != CutDirection::From
    }
}

/// The first bytes of past connections, each with its destination.
type RecordedHandshakes = Arc<Mutex<Vec<(SocketAddr, Vec<u8>)>>>;

#[derive(Default)]
pub(super) struct Network {
    fault: watch::Sender<NetworkFault>,
    first_frames: RecordedHandshakes,
    proxies: JoinSet<()>,
}

impl Network {
    pub(super) fn begin(&self, fault: NetworkFault) {
        self.fault.send_replace(fault);
    }

    pub(super) fn heal(&self) {
        self.begin(NetworkFault::None);
    }

    /// Delivers the first frame of past connections once more, in a random order. These are all commands to the controller,
    /// handshakes of slaves, and some heartbeats, votes and entries of openraft.
    pub(super) async fn repeat(&self, rng: &mut fastrand::Rng) {
        let mut first_frames = self.first_frames.lock().clone();
        rng.shuffle(&mut first_frames);
        let deliver = |(target, bytes): (SocketAddr, Vec<u8>)| {
            timeout(REPEAT_TIMEOUT, async move {
                let mut socket = TcpStream::connect(target).await?;
                socket.write_all(&bytes).await?;
                socket.read_u8().await
            })
        };
        for some in first_frames.chunks(16) {
            some.iter().cloned().map(deliver).collect::<JoinSet<_>>().join_all().await;
        }
    }

    /// Returns an address over which `near` reaches `far`, which listens on `target`.
    pub(super) async fn proxy(
        &mut self,
        near: ProxyLinkEndpoint,
        far: ProxyLinkEndpoint,
        target: SocketAddr,
    ) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxy =
            ProxyLink { near, far, target, fault: self.fault.subscribe(), first_frames: self.first_frames.clone() };
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(proxy.clone().carry(socket));
            }
        });
        address
    }
}

#[derive(Clone)]
struct ProxyLink {
    near: ProxyLinkEndpoint,
    far: ProxyLinkEndpoint,
    target: SocketAddr,
    fault: watch::Receiver<NetworkFault>,
    first_frames: RecordedHandshakes,
}

impl ProxyLink {
    async fn carry(mut self, mut near: TcpStream) -> io::Result<()> {
        let first_frame = self.read_first_frame(&mut near).await?;
        self.keep(first_frame.clone());
        let mut far = TcpStream::connect(self.target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
        tokio::select! {
            ended = self.pump((self.near, (&first_frame[..]).chain(near_in)), (self.far, far_out)) => ended,
            ended = self.pump((self.far, far_in), (self.near, near_out)) => ended,
        }
    }

    /// Reads the first frame. A slave's has a mark before its length. TLS hides it, and the slave's id with it.
    async fn read_first_frame(&mut self, socket: &mut TcpStream) -> io::Result<Vec<u8>> {
        const TLS_HANDSHAKE: u8 = 0x16;
        let mut first = [0];
        socket.peek(&mut first).await?;
        if first == [TLS_HANDSHAKE] {
            return Ok(Vec::new());
        }
        let is_slave = self.near == ProxyLinkEndpoint::Slave(None);
        let mut head = vec![0; if is_slave { 12 } else { 4 }];
        socket.read_exact(&mut head).await?;
        let mut body = vec![0; u32::from_be_bytes(*head.last_chunk().unwrap()) as usize];
        socket.read_exact(&mut body).await?;
        if is_slave {
            self.near = ProxyLinkEndpoint::Slave(
                serde_json::from_slice::<serde_json::Value>(&body)?["id"].as_u64().map(ReplicaId),
            );
        }
        Ok([head, body].concat())
    }

    /// Forgets a random frame at the limit, so that some of the oldest stay.
    fn keep(&self, first_frame: Vec<u8>) {
        let mut first_frames = self.first_frames.lock();
        if first_frames.len() == MAX_FIRST_FRAMES {
            first_frames.swap_remove(fastrand::usize(..MAX_FIRST_FRAMES));
        }
        first_frames.push((self.target, first_frame));
    }

    /// The end of a connection waits for a cut to end, too.
    async fn pump(
        &self,
        (from, mut input): (ProxyLinkEndpoint, impl AsyncRead + Unpin),
        (to, mut output): (ProxyLinkEndpoint, impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let mut faults = self.fault.clone();
        let mut bytes = vec![0; 64 << 10];
        loop {
            let read = input.read(&mut bytes).await.unwrap_or(0);
            let fault = *faults.wait_for(|fault| !fault.holds_back(from, to)).await.map_err(io::Error::other)?;
            match fault {
                _ if read == 0 => return Ok(()),
                NetworkFault::Loss(one_in) if fastrand::u32(..one_in) == 0 => return Ok(()),
                NetworkFault::Delay(max_delay) => sleep(max_delay.mul_f64(fastrand::f64())).await,
                NetworkFault::Latency(one_way) => sleep(one_way).await,
                _ => {}
            }
            output.write_all(&bytes[..read]).await?;
        }
    }
}
