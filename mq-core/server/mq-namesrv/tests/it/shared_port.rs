//! Connections of other protocols on the name server's port.

use std::net::SocketAddr;
use std::time::Duration;

use mq_namesrv::NamesrvConfig;
use mq_net::{Http2Handler, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{TestNameServer, code_of_route};

async fn echo(mut stream: Stream, _: SocketAddr) {
    let (mut input, mut output) = stream.split();
    let _ = tokio::io::copy(&mut input, &mut output).await;
}

fn with_handler() -> NamesrvConfig {
    NamesrvConfig { http2: Some(Http2Handler::new(echo)), ..NamesrvConfig::default() }
}

#[tokio::test]
async fn http2_is_passed_on_until_the_name_server_stops() {
    let server = TestNameServer::start(with_handler()).await;
    let mut http2 = TcpStream::connect(server.addr).await.expect("it listens");
    http2.write_u8(b'P').await.expect("it is open");
    assert_eq!(http2.read_u8().await.expect("an echo"), b'P');
    assert_eq!(code_of_route(&mut server.client().await, "T").await, 17);
    server.stop().await;
    assert!(http2.read_u8().await.is_err());
}

#[tokio::test]
async fn connection_without_a_first_byte_meets_the_idle_timeout() {
    let idle = NamesrvConfig { idle_timeout: Duration::from_millis(20), ..with_handler() };
    let server = TestNameServer::start(idle).await;
    assert!(server.client().await.read().await.is_none());
    server.stop().await;
}
