//! Connections of other protocols on the ports of remoting.

use std::net::SocketAddr;
use std::time::Duration;

use mq_broker::{BrokerConfig, Listeners};
use mq_net::{Http2Handler, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{BrokerEnv, ENDLESS_HOLD, SendBuilder, TestBroker};

async fn echo(mut stream: Stream, _: SocketAddr) {
    let (mut input, mut output) = stream.split();
    let _ = tokio::io::copy(&mut input, &mut output).await;
}

async fn start(max_idle: Duration) -> TestBroker {
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = Listeners { http2: Some(Http2Handler::new(echo)), ..Listeners::from(port) };
    BrokerEnv::new().start_on(listeners, |config: &mut BrokerConfig| config.live.max_idle = max_idle)
}

#[tokio::test]
async fn one_port_serves_remoting_and_passes_http2_and_tls_on() {
    let broker = start(ENDLESS_HOLD).await;
    for first_byte in [b'P', 0x16] {
        let mut client = TcpStream::connect(broker.address).await.unwrap();
        client.write_u8(first_byte).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), first_byte);
    }
    broker.connect().await.send(SendBuilder::to("T")).await;
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn connection_without_a_first_byte_meets_the_idle_timeout() {
    let broker = start(Duration::from_millis(20)).await;
    assert!(broker.connect().await.read().await.is_none());
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn connection_without_a_first_byte_does_not_delay_a_stop() {
    let broker = start(ENDLESS_HOLD).await;
    let mut silent = broker.connect().await;
    // Connections are accepted in order.
    broker.connect().await.send(SendBuilder::to("T")).await;
    broker.stop().await.unwrap();
    assert!(silent.read().await.is_none());
}
