//! The limit and the shutdown of the accept loop.

use std::net::SocketAddr;

use mq_net::{AcceptLoop, ConnectionLimitPolicy, Connector, Listener, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// An echo server with two ports and room for one connection.
struct EchoServer {
    addresses: [SocketAddr; 2],
    shutdown: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl EchoServer {
    async fn start(overflow: ConnectionLimitPolicy) -> Self {
        let first = Listener::bind("127.0.0.1:0").await.expect("a port");
        let second = Listener::bind("127.0.0.1:0").await.expect("a port");
        let addresses = [&first, &second].map(|listener| listener.local_addr().expect("bound"));
        let (shutdown, is_shut_down) = oneshot::channel();
        let accept = AcceptLoop { name: "echo", max_connections: 1, overflow };
        let task = tokio::spawn(accept.run([first, second], async move { _ = is_shut_down.await }, echo));
        Self { addresses, shutdown, task }
    }

    async fn connect(&self, port: usize) -> Stream {
        Connector::default().connect(self.addresses[port]).await.expect("it listens")
    }
}

async fn echo(mut stream: Stream, _: SocketAddr) {
    let (mut input, mut output) = stream.split();
    let _ = tokio::io::copy(&mut input, &mut output).await;
}

async fn is_served(stream: &mut Stream) -> bool {
    stream.write_u8(7).await.is_ok() && stream.read_u8().await.is_ok()
}

#[tokio::test]
async fn connection_is_closed_when_another_port_has_used_up_the_limit() {
    let server = EchoServer::start(ConnectionLimitPolicy::Close).await;
    let mut first = server.connect(0).await;
    assert!(is_served(&mut first).await);
    assert!(!is_served(&mut server.connect(1).await).await);
    assert!(is_served(&mut first).await);
}

#[tokio::test]
async fn waiting_connection_is_served_when_another_one_ends() {
    let server = EchoServer::start(ConnectionLimitPolicy::Wait).await;
    let mut first = server.connect(0).await;
    assert!(is_served(&mut first).await);
    let mut second = server.connect(1).await;
    assert!(is_served(&mut first).await);
    drop(first);
    assert!(is_served(&mut second).await);
}

#[tokio::test]
async fn shutdown_waits_for_open_connections() {
    let server = EchoServer::start(ConnectionLimitPolicy::Close).await;
    let mut open = server.connect(0).await;
    assert!(is_served(&mut open).await);
    server.shutdown.send(()).expect("the server runs");
    assert!(is_served(&mut open).await);
    assert!(!server.task.is_finished());
    drop(open);
    server.task.await.expect("no panic");
}

#[tokio::test]
async fn connections_end_when_the_loop_is_dropped() {
    let server = EchoServer::start(ConnectionLimitPolicy::Close).await;
    let mut open = server.connect(0).await;
    assert!(is_served(&mut open).await);
    server.task.abort();
    assert!(open.read_u8().await.is_err());
}
