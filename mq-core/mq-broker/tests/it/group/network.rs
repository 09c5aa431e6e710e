//! The network between the machines of a group: proxies that hold back all bytes of a machine that is cut off.

use std::net::SocketAddr;

use mq_protocol::ids::ReplicaId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct Network {
    /// The machine that is cut off, and its replica.
    cut_off: watch::Sender<Option<(usize, Option<ReplicaId>)>>,
    proxies: JoinSet<()>,
}

impl Network {
    pub(super) fn cut_off(&self, machine: usize, replica: Option<ReplicaId>) {
        self.cut_off.send_replace(Some((machine, replica)));
    }

    pub(super) fn heal(&self) {
        self.cut_off.send_replace(None);
    }

    /// Returns an address that leads to `target` over the cable of this machine. If its connections come `from_slaves`, they also
    /// depend on the cable of the slave.
    pub(super) async fn cable(&mut self, machine: usize, target: SocketAddr, from_slaves: bool) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let cable = Cable { machine, slave: None, cut_off: self.cut_off.subscribe() };
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(cable.clone().carry(socket, target, from_slaves));
            }
        });
        address
    }
}

#[derive(Clone)]
struct Cable {
    machine: usize,
    slave: Option<ReplicaId>,
    cut_off: watch::Receiver<Option<(usize, Option<ReplicaId>)>>,
}

impl Cable {
    async fn carry(mut self, mut near: TcpStream, target: SocketAddr, from_slave: bool) -> std::io::Result<()> {
        let mut greeting = Vec::new();
        if from_slave {
            let (mark, length) = (near.read_i64().await?, near.read_u32().await?);
            let mut hello = vec![0; length as usize];
            near.read_exact(&mut hello).await?;
            self.slave = serde_json::from_slice::<serde_json::Value>(&hello)?["id"].as_u64().map(ReplicaId);
            greeting = [&mark.to_be_bytes()[..], &length.to_be_bytes(), &hello].concat();
        }
        let mut far = TcpStream::connect(target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
        tokio::select! {
            ended = self.clone().pump((&greeting[..]).chain(near_in), far_out) => ended,
            ended = self.pump(far_in, near_out) => ended,
        }
    }

    /// The end of a connection waits for the cable, too.
    async fn pump(
        mut self,
        mut input: impl AsyncRead + Unpin,
        mut output: impl AsyncWrite + Unpin,
    ) -> std::io::Result<()> {
        let mut bytes = vec![0; 64 << 10];
        loop {
            let read = input.read(&mut bytes).await.unwrap_or(0);
            let is_cut = |(machine, replica)| machine == self.machine || self.slave.is_some() && replica == self.slave;
            if self.cut_off.wait_for(|cut_off| !cut_off.is_some_and(is_cut)).await.is_err() || read == 0 {
                return Ok(());
            }
            output.write_all(&bytes[..read]).await?;
        }
    }
}
