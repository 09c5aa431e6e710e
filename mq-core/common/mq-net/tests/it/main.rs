//! Frames that arrive slowly, or together with many others, over real sockets.

#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod accept;
mod probes;
mod protocols;
mod rpc;
mod tls;

use std::time::Duration;

use bytes::BytesMut;
use mq_net::{FrameTimeouts, FramedStream, ReadError};
use mq_protocol::command::Command;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Bounds a failing test; nothing waits for it to pass.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;
/// The memory for unfinished frames belongs to the process, so that tests take it in turn.
static ALONE: Mutex<()> = Mutex::const_new(());

async fn connected(time: FrameTimeouts) -> (TcpStream, FramedStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
    let (server, _) = listener.accept().await.expect("a connection");
    (client, FramedStream::new(server, time))
}

fn frame(body_bytes: usize) -> BytesMut {
    let mut bytes = BytesMut::new();
    Command::request(10).with_body(vec![7; body_bytes]).encode(&mut bytes);
    bytes
}

#[tokio::test]
async fn frames_arrive_in_order_however_they_are_cut() {
    let _alone = ALONE.lock().await;
    let sizes = [0, 1, 5_000, 100, 300_000, 20_000, 3 * MIB, 10];
    for piece in [1 << 10, 4096, 70_000, 16 * MIB] {
        let (mut client, mut server) = connected(FrameTimeouts::FROM_CLIENTS).await;
        let stream: Vec<u8> = sizes.iter().flat_map(|size| frame(*size)).collect();
        let writing = tokio::spawn(async move {
            for piece in stream.chunks(piece) {
                client.write_all(piece).await.expect("it is read");
            }
        });
        for size in sizes {
            let command = timeout(TEST_TIMEOUT, server.reader.next()).await.expect("in time").expect("a frame");
            assert_eq!(command.body.len(), size, "chunks of {piece} bytes");
        }
        let end = timeout(TEST_TIMEOUT, server.reader.next()).await.expect("in time");
        assert!(matches!(end, Err(ReadError::Closed)), "{end:?}");
        writing.await.expect("no panic");
    }
}

#[tokio::test]
async fn frames_that_need_more_memory_together_than_there_is_all_arrive() {
    let _alone = ALONE.lock().await;
    let time = FrameTimeouts { usual: TEST_TIMEOUT, under_pressure: TEST_TIMEOUT };
    let mut connections = JoinSet::new();
    for _ in 0..40 {
        let (mut client, mut server) = connected(time).await;
        connections.spawn(async move {
            client.write_all(&frame(5 * MIB)).await.expect("it is read");
            // Still open: what ends the other task is its frame.
            client.readable().await.expect("closed in the end");
        });
        connections.spawn(async move {
            let command = server.reader.next().await.expect("a frame");
            assert_eq!(command.body.len(), 5 * MIB);
        });
    }
    let all = async { while connections.join_next().await.transpose().expect("no panic").is_some() {} };
    timeout(TEST_TIMEOUT, all).await.expect("no frame waits for ever");
}

#[tokio::test]
async fn a_frame_that_stops_is_ended_early_only_if_another_waits_for_its_memory() {
    let _alone = ALONE.lock().await;
    let brief = Duration::from_secs(1);
    let time = FrameTimeouts { usual: TEST_TIMEOUT, under_pressure: brief };
    let large = frame(15 * MIB);
    let (mut slow, mut slow_server) = connected(time).await;
    slow.write_all(&large[..100]).await.expect("it is read");
    let waited = timeout(brief * 3, slow_server.reader.next()).await;
    assert!(waited.is_err(), "a slow frame has its time while there is room: {waited:?}");
    let mut stopped = JoinSet::new();
    for _ in 0..8 {
        let (mut client, mut server) = connected(time).await;
        let most = large.clone();
        stopped.spawn(async move {
            let writing = client.write_all(&most[..14 * MIB]);
            // The part that nobody reads ends with the connection.
            let (_, read) = tokio::join!(writing, async {
                let read = server.reader.next().await;
                drop(server);
                read
            });
            read.map(drop)
        });
    }
    // Eight of them need more memory than there is.
    let first =
        timeout(TEST_TIMEOUT, stopped.join_next()).await.expect("in time").expect("eight tasks").expect("no panic");
    assert!(matches!(first, Err(ReadError::Unfinished(after)) if after == brief), "{first:?}");
    let (mut honest, mut honest_server) =
        connected(FrameTimeouts { usual: TEST_TIMEOUT, under_pressure: TEST_TIMEOUT }).await;
    let sending = tokio::spawn(async move { honest.write_all(&large).await });
    let command = timeout(TEST_TIMEOUT, honest_server.reader.next()).await.expect("in time").expect("a frame");
    assert_eq!(command.body.len(), 15 * MIB);
    sending.await.expect("no panic").expect("it is read");
}

#[test]
fn reader_ends_when_continuous_input_ends() {
    const FRAMES: usize = 60_000;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let outcome = runtime.block_on(async {
        let _alone = ALONE.lock().await;
        let (mut client, mut server) = connected(FrameTimeouts::FROM_CLIENTS).await;
        // More than a task may read in one turn of tokio's, in frames that take longer to decode than to send.
        let frames = frame(1000).repeat(FRAMES);
        let writing = tokio::spawn(async move { client.write_all(&frames).await });
        let reading = tokio::spawn(async move {
            for _ in 0..FRAMES {
                server.reader.next().await.expect("a frame");
            }
        });
        let read = timeout(TEST_TIMEOUT, reading).await;
        writing.abort();
        read
    });
    // A reader that never pauses would keep the runtime from ending, and this test with it.
    runtime.shutdown_background();
    outcome.expect("in time").expect("no panic");
}
