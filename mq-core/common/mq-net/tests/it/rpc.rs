//! Which frame the client for one request at a time takes as its response.

use std::time::Duration;

use mq_net::{Connector, FrameTimeouts, FramedStream, Listener, RpcClient, RpcError};
use mq_protocol::codes::response;
use mq_protocol::command::Command;

async fn connected() -> (RpcClient, FramedStream) {
    let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let client = RpcClient::connect(&Connector::default(), address).await.expect("it listens");
    let (stream, _) = listener.accept().await.expect("a connection");
    (client, FramedStream::new(stream, FrameTimeouts::FROM_CLIENTS))
}

#[tokio::test]
async fn call_ignores_late_responses_and_requests_of_the_server() {
    let (mut client, mut server) = connected().await;
    client.send(Command::request(1)).await.expect("written");
    let serve = async {
        let abandoned = server.reader.next().await.expect("a request");
        let current = server.reader.next().await.expect("a request");
        let own_request = Command { opaque: current.opaque, ..Command::request(3) };
        for frame in [abandoned.response(response::SUCCESS), own_request, current.error(response::SYSTEM_BUSY, "busy")]
        {
            server.writer.write(&frame).await.expect("written");
        }
    };
    let (called, ()) = tokio::join!(client.call(Command::request(2)), serve);
    assert!(matches!(called, Err(RpcError::Rejected { code: response::SYSTEM_BUSY, .. })), "{called:?}");
}

#[tokio::test]
async fn call_times_out_when_the_server_is_silent() {
    let (client, _server) = connected().await;
    let called = client.with_timeout(Duration::from_millis(1)).call(Command::request(1)).await;
    assert!(matches!(called, Err(RpcError::Timeout)), "{called:?}");
}
