//! A peer that writes without a pause must not block the other connections of its thread.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use bytes::BytesMut;
use mq_broker::FlushDiskType;
use mq_net::MAX_READ_BYTES;

use crate::harness::{BrokerEnv, SendBuilder};

/// The size of one request. A turn takes hundreds, and the broker needs far longer for them than their bytes need to
/// arrive.
const BODY_BYTES: usize = 900;
const FRAMES: usize = 1024;
const TIMES: usize = 64;
/// Limit of the busy peer's turns during another peer's call: eight each way, and some for a slow kernel. Without the
/// broker's pauses a call waits for all turns.
const TURNS: usize = 48;

/// Writes one-way sends from its own thread, as fast as the broker accepts them.
fn write_without_pause(address: SocketAddr) {
    let send = SendBuilder { oneway: true, ..SendBuilder::to("T").body(vec![b'x'; BODY_BYTES]) }.command();
    let mut frames = BytesMut::new();
    (0..FRAMES).for_each(|_| send.encode(&mut frames));
    std::thread::spawn(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        // The thread ends when the broker does.
        (0..TIMES).try_for_each(|_| stream.write_all(&frames))
    });
}

/// The whole test runs on one thread. The offsets of a queue show how many messages came between two messages of the
/// other peer.
#[tokio::test]
async fn busy_peer_does_not_starve_other_connections() {
    let broker = BrokerEnv::new().start_with(|config| config.flush_disk_type = FlushDiskType::Async).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    write_without_pause(broker.address);
    let mut calls_meanwhile = 0;
    loop {
        match client.send(SendBuilder::to("T")).await.queue_offset.0 as usize {
            at if at >= FRAMES * TIMES => break,
            at if at >= FRAMES => calls_meanwhile += 1,
            _ => {}
        }
    }
    let least = FRAMES * TIMES * BODY_BYTES / (TURNS * MAX_READ_BYTES);
    assert!(calls_meanwhile >= least, "{calls_meanwhile} calls completed meanwhile, at least {least} could be");
}
