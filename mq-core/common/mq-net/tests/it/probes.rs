//! The responses to probes, and the limits of their reader.

use std::future::pending;
use std::net::SocketAddr;

use mq_net::{AcceptLoop, ConnectionLimitPolicy, Listener, Probe, ProbeResponder};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn unready_server() -> SocketAddr {
    let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let responder = ProbeResponder::default();
    let accept = AcceptLoop { name: "probes", max_connections: 100, overflow: ConnectionLimitPolicy::Close };
    tokio::spawn(accept.run(listener, pending::<()>(), move |stream, peer: SocketAddr| {
        let responder = responder.clone();
        async move { responder.respond(stream, peer.ip(), || Err("it is starting")).await }
    }));
    address
}

/// Returns what the server sends before it closes or resets the connection.
async fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response).await;
    response
}

#[tokio::test]
async fn unready_server_is_alive() {
    let address = unready_server().await.to_string();
    assert_eq!(Probe::Live.send(&address).await.expect("a response"), Ok(()));
    assert_eq!(Probe::Ready.send(&address).await.expect("a response"), Err("it is starting".to_owned()));
}

#[tokio::test]
async fn only_the_two_paths_exist() {
    let address = unready_server().await;
    for (path, status) in [("/livez?verbose", 200), ("/readyz", 503), ("/", 404), ("/livez/more", 404)] {
        let response = exchange(address, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
    }
}

#[tokio::test]
async fn oversized_or_unfinished_head_gets_no_response() {
    let address = unready_server().await;
    let oversized = format!("GET /livez HTTP/1.1\r\nHost: {}\r\n\r\n", "a".repeat(4096));
    assert_eq!(exchange(address, &oversized).await, "");
    assert_eq!(exchange(address, "GET /livez HTTP/1.1\r\n").await, "");
}
