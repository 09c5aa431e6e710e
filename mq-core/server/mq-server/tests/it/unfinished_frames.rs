//! The broker's memory for large frames: many that are begun and not finished, and many that are complete.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use bytes::BytesMut;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;

use crate::process::{MqProcess, TIMEOUT};
use crate::wire::WireClient;

const CLIENTS: usize = 300;
const FRAME_BYTES: usize = 2 << 20;
/// What a client sends of its frame. All of them together send far more than the budget.
const SENT_BYTES: usize = 1 << 20;
/// The budget of 64 MiB, twice the 16 KiB that each connection has for itself, and 32 MiB for the rest of the broker.
const MAX_KIB: u64 = (64 << 10) + 2 * 16 * CLIENTS as u64 + (32 << 10);

fn large_send(body_bytes: usize) -> BytesMut {
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(vec![b'x'; body_bytes]);
    SendMessage::new("g".into(), "large".into()).encode_v2(&mut command.ext);
    let mut frame = BytesMut::new();
    command.encode(&mut frame);
    frame
}

/// Sends as much of the frame as the socket takes at once: the broker need not read it.
fn begin_frame(broker: SocketAddr, frame: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(broker).expect("the broker listens");
    socket.set_nonblocking(true).expect("a socket");
    if let Err(error) = socket.write(&frame[..SENT_BYTES]) {
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    socket
}

/// Sends the whole frame and reads the beginning of the response. `None`: the broker closed the connection.
fn round_trip(broker: SocketAddr, frame: &[u8]) -> Option<TcpStream> {
    let mut socket = TcpStream::connect(broker).expect("the broker listens");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    let has_response = socket.write_all(frame).is_ok() && socket.read_exact(&mut [0; 8]).is_ok();
    has_response.then_some(socket)
}

#[test]
fn unfinished_frames_take_a_bounded_amount_of_memory_and_others_are_served() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up_without_cached_pages(store.path());
    let broker = mq.broker();
    let mut small = WireClient::connect(broker);
    small.send("small", "before");
    let before = mq.anonymous_memory_kib();
    let frame = large_send(FRAME_BYTES);
    let begun = Instant::now();
    let unfinished: Vec<_> = (0..CLIENTS).map(|_| begin_frame(broker, &frame)).collect();
    // Like every client, it tries again when its connection is closed because the frame waited for too long.
    let large = std::thread::spawn(move || while round_trip(broker, &frame).is_none() {});
    let mut peak = 0;
    let mut sent: u64 = 0;
    while !large.is_finished() {
        small.send("small", "meanwhile");
        sent += 1;
        peak = peak.max(mq.anonymous_memory_kib().saturating_sub(before));
        assert!(begun.elapsed() < TIMEOUT, "the large message waits for ever");
    }
    let waited = begun.elapsed();
    println!("{} unfinished frames: {peak} KiB; {sent} small sends; a large one after {waited:?}", unfinished.len());
    large.join().expect("the large message is stored");
    assert!(peak < MAX_KIB, "{peak} KiB, more than {MAX_KIB}");
}

#[test]
fn connections_release_a_large_frame_after_the_response() {
    let store = tempfile::tempdir().expect("a directory");
    let mq = MqProcess::up(store.path(), &[]);
    let before = mq.anonymous_memory_kib();
    // The broker rejects it, because a message may have 4 MiB, and writes nothing.
    let frame = large_send(5 << 20);
    let idle: Vec<_> = (0..60).map(|_| round_trip(mq.broker(), &frame).expect("a response")).collect();
    let kept = mq.anonymous_memory_kib().saturating_sub(before);
    assert!(kept < 64 << 10, "{} idle connections keep {kept} KiB", idle.len());
}
