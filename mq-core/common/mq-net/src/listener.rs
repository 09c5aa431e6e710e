//! The ports on which servers accept connections.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use tokio::net::{TcpListener, TcpSocket, ToSocketAddrs, lookup_host};

use crate::stream::Stream;

/// Connections that wait to be accepted. After a restart all clients reconnect at once.
const BACKLOG: u32 = 1024;

/// A port that accepts connections. Servers pass it to an [`AcceptLoop`](crate::AcceptLoop).
#[derive(Debug)]
pub struct Listener(TcpListener);

impl Listener {
    /// Tries each address that `address` resolves to, and listens on the first that works. Fails with the last error.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        for address in lookup_host(address).await? {
            match BoundPort::bind(address).and_then(BoundPort::listen) {
                Ok(listener) => return Ok(listener),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Waits for the next connection, and returns it with the peer's address. Cancelling the wait loses no connection.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        poll_fn(|context| self.poll_accept(context)).await
    }

    pub(crate) fn poll_accept(&self, context: &mut Context<'_>) -> Poll<io::Result<(Stream, SocketAddr)>> {
        self.0.poll_accept(context).map_ok(|(socket, peer)| (socket.into(), peer))
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self(listener)
    }
}

impl AsRef<[Listener]> for Listener {
    fn as_ref(&self) -> &[Listener] {
        std::slice::from_ref(self)
    }
}

/// A port that is bound but does not listen yet, so the system rejects connections to it.
#[derive(Debug)]
pub struct BoundPort {
    socket: TcpSocket,
    address: SocketAddr,
}

impl BoundPort {
    /// Binds with SO_REUSEADDR. Two processes can bind one port that way, but only one of them can listen.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self { address: socket.local_addr()?, socket })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn listen(self) -> io::Result<Listener> {
        self.socket.listen(BACKLOG).map(Listener)
    }
}

/// Fails if a server could not listen on `address` now. It needs no runtime.
pub fn probe_port(address: impl Into<SocketAddr>) -> io::Result<()> {
    // The probe does not listen. A child that another thread starts meanwhile would hold the port until its `exec`.
    BoundPort::bind(address.into()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bind_tries_the_next_address_when_one_is_taken() {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let first = Listener::bind(any_port).await.expect("a port");
        let taken = first.local_addr().expect("bound");
        let second = Listener::bind([taken, any_port].as_slice()).await.expect("the second address");
        assert_ne!(second.local_addr().expect("bound"), taken);
        assert_eq!(Listener::bind(taken).await.expect_err("taken").kind(), io::ErrorKind::AddrInUse);
    }
}
